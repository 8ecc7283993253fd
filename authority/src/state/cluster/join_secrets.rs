//! Activates and retires the shared join secret, and admits the servers that have proved that they know it.

use std::sync::Arc;

use super::ClusterState;
use crate::{
    cluster::{
        join_secret::{JoinSecrets, RETIRED_SECRETS_MAX, Retirement},
        member::AdmitServer,
    },
    id::Digest,
    outcome::{Outcome, Rejection, WatchKey},
    state::ApplyContext,
};

impl ClusterState {
    pub fn join_secrets(&self) -> &JoinSecrets {
        &self.join_secrets
    }

    /// Checks that the join secret with this fingerprint admits servers.
    pub fn check_join_secret(&self, fingerprint: &Digest) -> Result<(), Rejection> {
        self.check_not_retired(fingerprint)?;
        if self.join_secrets.active == Some(*fingerprint) {
            return Ok(());
        }
        Err(refused("the datacenter has not activated this secret yet".into()))
    }

    fn check_not_retired(&self, fingerprint: &Digest) -> Result<(), Rejection> {
        self.join_secrets.retirement(fingerprint).map_or(Ok(()), |reason| Err(refused(reason.to_string())))
    }

    pub(in crate::state) fn activate_join_secret(
        &mut self,
        change: &mut ApplyContext,
        fingerprint: &Digest,
    ) -> Result<Outcome, Rejection> {
        self.check_not_retired(fingerprint)?;
        if self.join_secrets.active != Some(*fingerprint) {
            self.retire_join_secret(change, Retirement::Replaced);
            Arc::make_mut(&mut self.join_secrets).active = Some(*fingerprint);
            change.touch(WatchKey::JoinTokens);
        }
        Ok(Outcome::Done)
    }

    /// Retires the active secret. Below the feature level of join secrets there is none, so nothing changes.
    pub(in crate::state) fn retire_join_secret(&mut self, change: &mut ApplyContext, reason: Retirement) -> Outcome {
        if let Some(active) = self.join_secrets.active {
            let secrets = Arc::make_mut(&mut self.join_secrets);
            secrets.active = None;
            if secrets.retired.len() >= RETIRED_SECRETS_MAX {
                secrets.retired.remove(0);
            }
            secrets.retired.push((active, reason));
            change.touch(WatchKey::JoinTokens);
        }
        Outcome::Done
    }

    pub(in crate::state) fn admit_server_with_secret(
        &mut self,
        change: &mut ApplyContext,
        server: &AdmitServer,
    ) -> Result<Outcome, Rejection> {
        self.check_join_secret(&server.secret)?;

        // A server that retries after a lost response has the same store and key.
        let admitted = self.members().find(|member| {
            let certified = member.certificate.iter().map(|certificate| certificate.public_key);
            let mut keys = certified.chain(member.request.iter().map(|request| request.public_key));
            member.name == server.name && member.store == server.store && keys.any(|key| key == server.public_key)
        });

        let node = match admitted {
            Some(member) => member.node,
            None => self.add_member(change, server)?,
        };
        Ok(Outcome::Admitted { node })
    }
}

fn refused(reason: String) -> Rejection {
    Rejection::Invalid { what: "the join secret".into(), reason }
}
