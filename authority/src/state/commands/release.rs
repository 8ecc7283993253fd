//! Ends the use of logins and leaves when an agent leaves, a pod ends, or another agent serves the pod.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    access::acl::AccessorId,
    id::{NodeId, Serial},
    issuance::{Grant, Issuance, RELEASE_BATCH_MAX, ServedPod},
    outcome::{Outcome, Rejection},
    spiffe::Name,
    state::{ApplyContext, State, check, issuance::leaves::OBJECT_NAME_BYTES_MAX},
    time::Timestamp,
    x509::leaf_name::LeafName,
};

impl State {
    pub(super) fn record_pod_leaf(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        issuance: &Issuance,
        names: &BTreeSet<LeafName>,
        pod: &Arc<ServedPod>,
    ) -> Result<Outcome, Rejection> {
        for field in [&pod.node, &pod.namespace, &pod.name, &pod.uid] {
            check::text("pod", field, OBJECT_NAME_BYTES_MAX)?;
        }

        let outcome = self.record_issuance(change, proposer, issuance, names)?;
        if let Outcome::Recorded { sequence } = outcome {
            self.issuance.assign_pod(change, sequence, pod);
        }
        Ok(outcome)
    }

    pub(super) fn release(
        &mut self,
        change: &mut ApplyContext,
        logins: &[AccessorId],
        leaves: &[Serial],
    ) -> Result<Outcome, Rejection> {
        check::at_most("logins or certificates in one release", logins.len().max(leaves.len()), RELEASE_BATCH_MAX)?;
        self.release_all(change, logins, leaves)
    }

    /// Deletes a pod's login tokens and releases its leaves, including those from before its agent's latest join.
    pub(super) fn release_pod_agent(&mut self, change: &mut ApplyContext, agent: &Name) -> Result<Outcome, Rejection> {
        let logins = self.access.acl().logins_of_agent(agent);

        let log = self.issuance.log();
        let of_logins = logins.iter().flat_map(|accessor| log.for_grant(&Grant::Token(*accessor)));
        let leaves: Vec<_> =
            log.current_of_agent(agent).chain(of_logins).map(|record| record.issuance.serial).collect();

        self.release_all(change, &logins, &leaves)
    }

    fn release_all(
        &mut self,
        change: &mut ApplyContext,
        logins: &[AccessorId],
        leaves: &[Serial],
    ) -> Result<Outcome, Rejection> {
        for accessor in logins {
            if self.is_own_login(*accessor) {
                self.access.delete_token(change, &self.cluster, *accessor)?;
            }
        }
        for serial in leaves {
            self.issuance.release_leaf(change, serial);
        }
        Ok(Outcome::Done)
    }

    /// Returns whether a login in this datacenter created the token. Deleting such a token cannot fail.
    fn is_own_login(&self, accessor: AccessorId) -> bool {
        let Some(token) = self.access.acl().token(accessor, Timestamp::EPOCH) else { return false };
        let method = token.auth_method.as_ref().and_then(|name| self.access.logins().method(name));

        !accessor.is_reserved() && method.is_some_and(|method| method.owns_token(&self.cluster, token))
    }
}
