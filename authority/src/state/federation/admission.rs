//! Creates federation tokens, and admits the datacenters that present them.

use std::{sync::Arc, time::Duration};

use uuid::Uuid;

use super::{FederationState, datacenters::check_facts};
use crate::{
    federation::{
        AdmitDatacenter, DATACENTERS_MAX, Datacenter, DatacenterInfo, FEDERATION_TOKEN_TTL_MAX, FEDERATION_TOKENS_MAX,
        FederationToken,
    },
    id::Digest,
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{ApplyContext, ClusterState, RecoveryState, check, one_time_tokens::shift_expiries, replay::PERMISSIONS},
    time::Timestamp,
};

impl FederationState {
    /// Returns the federation token whose secret has this digest.
    pub fn federation_token(&self, secret: &Digest) -> Option<&FederationToken> {
        self.federation_tokens.get(secret)
    }

    pub(in crate::state) fn create_federation_token(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        recovery: &RecoveryState,
        token: &FederationToken,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("a federation token")?;
        if let Some(found) = self.federation_tokens.get(&token.secret) {
            let is_duplicate = found.datacenter == token.datacenter && found.expires_at == token.expires_at;
            return if is_duplicate {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::AlreadyExists { what: "a federation token with this secret".into() })
            };
        }

        let unused = self.federation_tokens.values().filter(|token| token.consumed.is_none()).count();
        check::has_capacity("unused federation tokens", unused, FEDERATION_TOKENS_MAX)?;
        if token.expires_at <= change.now || token.expires_at > change.now.plus(FEDERATION_TOKEN_TTL_MAX) {
            let days = FEDERATION_TOKEN_TTL_MAX.as_secs() / 86_400;
            let reason = format!("the token must expire in the future, at most {days} days after {}", change.now);
            return Err(check::invalid(format!("the federation token's expiration time {}", token.expires_at), reason));
        }
        if !self.datacenter(&token.datacenter).is_some_and(|member| recovery.may_reattach(member)) {
            self.check_free_name(cluster, &token.datacenter)?;
        }

        self.evict_used_federation_token();
        let mut token = token.clone();
        token.consumed = None;
        token.created = change.revision();
        self.federation_tokens.insert(token.secret, token);
        change.touch(WatchKey::FederationTokens);
        Ok(Outcome::Done)
    }

    /// Evicts the used token that expires first if the table is full, at twice the limit for unused tokens. Used tokens
    /// are kept so that a datacenter can retry its join after a lost response.
    fn evict_used_federation_token(&mut self) {
        if self.federation_tokens.len() < 2 * FEDERATION_TOKENS_MAX {
            return;
        }

        let used = self.federation_tokens.values().filter(|token| token.consumed.is_some());
        if let Some(first) = used.min_by_key(|token| (token.expires_at, token.secret)).map(|token| token.secret) {
            self.federation_tokens.remove(&first);
        }
    }

    fn check_free_name(&self, cluster: &ClusterState, name: &Name) -> Result<(), Rejection> {
        let is_own = cluster.identity().is_some_and(|identity| identity.datacenter == *name);
        if is_own || self.datacenters.contains_key(name) {
            return Err(Rejection::AlreadyExists { what: format!("a datacenter named `{name}`") });
        }
        Ok(())
    }

    pub(in crate::state) fn redeem_federation_token(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        admit: &AdmitDatacenter,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("a datacenter")?;

        let refused = |reason: String| Rejection::FederationTokenRefused { reason };
        let facts = &admit.facts;
        let token = self.federation_tokens.get(&admit.secret).filter(|token| token.expires_at >= change.now);
        let token = token.ok_or_else(|| refused("the token is unknown or has expired".into()))?;
        if token.datacenter != facts.name {
            let reason =
                format!("the token was created for datacenter `{}`, not for `{}`", token.datacenter, facts.name);
            return Err(refused(reason));
        }

        match token.consumed {
            Some(cluster_id) if cluster_id == facts.cluster && !cluster.supports(PERMISSIONS) => {
                return self.announce_datacenter(change, cluster, facts);
            }
            Some(cluster_id) if cluster_id == facts.cluster => return self.readmit_datacenter(facts),
            // Do not reveal which cluster used the token to a caller that may only have obtained a copy of it.
            Some(_) => return Err(refused("the token was already used by another cluster".into())),
            None => {}
        }

        check_facts(facts)?;
        check::has_capacity("datacenters", self.datacenters.len(), DATACENTERS_MAX)?;
        self.check_free_name(cluster, &facts.name)?;
        self.check_free_cluster(cluster, &facts.cluster)?;

        let mut token = token.clone();
        token.consumed = Some(facts.cluster);
        self.federation_tokens.insert(admit.secret, token);

        let datacenter = Datacenter {
            name: facts.name.clone(),
            cluster: facts.cluster,
            server_roots: facts.server_roots.clone(),
            wan_addresses: facts.wan_addresses.clone(),
            is_primary: false,
            joined_at: change.now,
            created: change.revision(),
            modified: change.revision(),
        };
        self.datacenters.insert(facts.name.clone(), Arc::new(datacenter));
        change.touch(WatchKey::Datacenters);
        change.touch(WatchKey::FederationTokens);
        Ok(Outcome::Done)
    }

    /// Handles a datacenter that retries its join after a lost response. The datacenter is identified by its server CA
    /// roots, just as servers and agents are identified by their keys. A caller that presents other roots only has a
    /// copy of the token.
    fn readmit_datacenter(&self, facts: &DatacenterInfo) -> Result<Outcome, Rejection> {
        let found = self.datacenters.get(&facts.name).filter(|found| found.cluster == facts.cluster);
        if found.is_some_and(|found| found.server_roots == facts.server_roots) {
            return Ok(Outcome::Done);
        }
        let reason = "it was already used by servers with different keys".into();
        Err(Rejection::FederationTokenRefused { reason })
    }

    fn check_free_cluster(&self, cluster: &ClusterState, cluster_id: &Uuid) -> Result<(), Rejection> {
        let is_own = cluster.identity().is_some_and(|own| own.id == *cluster_id);
        if is_own || self.datacenters.values().any(|other| other.cluster == *cluster_id) {
            return Err(Rejection::AlreadyExists { what: format!("a datacenter with cluster ID {cluster_id}") });
        }
        Ok(())
    }

    pub(in crate::state) fn expire_federation_tokens(&mut self, change: &mut ApplyContext) {
        let expired = self.federation_tokens.iter().filter(|(_, token)| token.expires_at < change.expiry_cutoff);

        for secret in Vec::from_iter(expired.map(|(secret, _)| *secret)) {
            self.delete_federation_token(change, &secret);
        }
    }

    /// Deletes the tokens that a rollback may have made usable again.
    pub(in crate::state) fn delete_unused_federation_tokens(&mut self, change: &mut ApplyContext) {
        let unused = self.federation_tokens.values().filter(|token| token.consumed.is_none());

        for secret in Vec::from_iter(unused.map(|token| token.secret)) {
            self.delete_federation_token(change, &secret);
        }
    }

    pub(in crate::state) fn federation_tokens(&self) -> impl Iterator<Item = &FederationToken> {
        self.federation_tokens.values()
    }

    pub(in crate::state) fn delete_federation_token(&mut self, change: &mut ApplyContext, secret: &Digest) {
        if self.federation_tokens.remove(secret).is_some() {
            change.touch(WatchKey::FederationTokens);
        }
    }

    /// Keeps the remaining lifetime of each token when cluster time is set back by `gap` to undo a jump to `jumped_to`.
    pub(in crate::state) fn shift_federation_token_expiries(
        &mut self,
        change: &mut ApplyContext,
        jumped_to: Timestamp,
        gap: Duration,
    ) {
        if shift_expiries(&mut self.federation_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::FederationTokens);
        }
    }
}
