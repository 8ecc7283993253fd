//! Starts and closes the response to a compromised server.

use crate::{
    cluster::join_secret::Retirement,
    id::{KeyId, NodeId},
    outcome::{Outcome, Rejection},
    plan::compromise::{CompromiseStep, respond},
    revocation::{
        REASON_BYTES_MAX,
        exposure::{REVOKED_SERVERS_MAX, RevokedServer},
    },
    spiffe::Name,
    state::{
        ApplyContext, State, check,
        replay::{CREDENTIAL_HOLDERS, EXPOSURE, RESUMED_RESPONSES},
    },
    time::Timestamp,
};

const REVOKED_BEFORE_TAKEOVER: &str = "revoked before this datacenter took over";

impl State {
    pub(super) fn report_compromise(
        &mut self,
        change: &mut ApplyContext,
        datacenter: &Name,
        node: NodeId,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("the list of compromised servers")?;
        check::text("the reason", reason, REASON_BYTES_MAX)?;
        if self.revocation.compromised_server(datacenter, node).is_some() {
            return Ok(Outcome::Done);
        }
        self.revocation.check_compromised_capacity()?;

        self.put_compromised(change, datacenter, node, reason);
        self.issuance.distrust_jwt_keys(change, datacenter, node);

        let former =
            self.roots.former_issuers().filter(|issuer| issuer.datacenter == *datacenter && issuer.node == node);
        let unexpired = former.filter(|issuer| issuer.not_after >= change.expiry_cutoff);
        for root in Vec::from_iter(unexpired.map(|issuer| issuer.root)) {
            self.roots.mark_root_revoked(change, &root);
        }
        self.roots.report_incomplete_histories(change, &self.cluster, Timestamp(u64::MAX));

        let cluster = self.cluster_of(datacenter).filter(|_| self.cluster.supports(EXPOSURE));
        if let Some(server) = cluster.map(|cluster| RevokedServer { cluster, node }) {
            self.revocation.record_revoked_server(change, server);
        }
        Ok(Outcome::Done)
    }

    /// Responds to the revoked servers that a secondary hands back and that this primary does not know about.
    pub(super) fn merge_revoked_servers(
        &mut self,
        change: &mut ApplyContext,
        servers: &[RevokedServer],
    ) -> Result<(), Rejection> {
        check::at_most("revoked servers", servers.len(), REVOKED_SERVERS_MAX)?;

        for server in servers.iter().rev() {
            let own = self.cluster.identity().filter(|own| own.id == server.cluster).map(|own| &own.datacenter);
            let other =
                self.federation.datacenters().find(|other| other.cluster == server.cluster).map(|other| &other.name);
            let Some(datacenter) = own.or(other).cloned() else { continue };
            if self.revocation.revoked_servers().contains(server)
                || self.revocation.check_compromised_capacity().is_err()
            {
                continue;
            }

            // A lost server that joined after the backup could decrypt the keys of the inherited roots.
            let is_unknown = self.cluster.is_own_datacenter(&datacenter) && self.cluster.member(server.node).is_none();
            if let Some(takeover) = self.recovery.takeover().filter(|_| is_unknown) {
                self.cluster.record_lost_server(server.node, takeover.revision);
            }

            self.report_compromise(change, &datacenter, server.node, REVOKED_BEFORE_TAKEOVER)?;
        }
        Ok(())
    }

    /// Resumes the responses that the lost primary had not finished, for the revoked servers of one datacenter.
    ///
    /// Responses are not replicated. However, a finished one has removed or tainted the root of each of the server's
    /// issuers, and the new primary knows those issuers after the datacenter's handback.
    pub(super) fn resume_compromise_responses(
        &mut self,
        change: &mut ApplyContext,
        datacenter: &Name,
    ) -> Result<(), Rejection> {
        if !self.cluster.supports(RESUMED_RESPONSES) {
            return Ok(());
        }

        let needs_response = |root: &KeyId| {
            self.roots.mesh().find(root).is_some()
                && !self.roots.tainted(root).is_some_and(|taint| taint.is_compromised)
        };
        let mut issuers = self.trusted_issuers();
        issuers.retain(|issuer| issuer.datacenter == *datacenter && needs_response(&issuer.root));

        for node in self.revoked_servers_of(datacenter) {
            // A full table must not block the takeover.
            if issuers.iter().any(|issuer| issuer.node == node) && self.revocation.check_compromised_capacity().is_ok()
            {
                self.report_compromise(change, datacenter, node, REVOKED_BEFORE_TAKEOVER)?;
            }
        }
        Ok(())
    }

    /// Starts the response to a compromised server, unless it has already started.
    pub(super) fn put_compromised(&mut self, change: &mut ApplyContext, datacenter: &Name, node: NodeId, reason: &str) {
        if self.revocation.compromised_server(datacenter, node).is_some() {
            return;
        }

        self.revocation.add_compromised(change, &self.cluster, datacenter, node, reason);
        if self.cluster.is_own_datacenter(datacenter) {
            self.cluster.retire_join_secret(change, Retirement::Compromised);
        }
    }

    /// Stops reporting the provider credentials that the servers revoked or lost so far could read.
    pub(super) fn dismiss_provider_credentials(&mut self, change: &mut ApplyContext) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("a CA provider")?;

        let revoked = self.own_revoked_servers();
        if let Some(member) = revoked.iter().find_map(|node| self.cluster.member(*node)) {
            let reason = format!("the revoked server {} can read new credentials until it is removed", member.name);
            return Err(check::invalid("dismissing the provider credentials", reason));
        }

        self.roots.dismiss_credentials(change, revoked);
        if self.cluster.supports(CREDENTIAL_HOLDERS) {
            let holders = self.possible_credential_holders();
            self.roots.dismiss_holders(change, holders);
        }
        Ok(Outcome::Done)
    }

    /// Stores what was derived below feature level 6, so that raising the level changes no report.
    pub(in crate::state) fn start_recording_credential_holders(&mut self, change: &mut ApplyContext) {
        let inherited = self.derive_inherited_credentials();
        if inherited.is_empty() {
            return;
        }

        let mut earlier = self.possible_credential_holders();
        earlier.retain(|holder| self.was_revoked_before_takeover(holder));

        self.roots.add_inherited_credentials(change, inherited);
        self.roots.dismiss_holders(change, earlier);
    }

    pub(super) fn close_compromise(
        &mut self,
        change: &mut ApplyContext,
        datacenter: &Name,
        node: NodeId,
    ) -> Result<Outcome, Rejection> {
        let Some(server) = self.revocation.compromised_server(datacenter, node) else { return Ok(Outcome::Done) };
        if respond(self, server) != CompromiseStep::Close {
            return Err(check::invalid(
                format!("closing the compromise report for server {node} of {datacenter}"),
                "the response to the compromise is not complete yet",
            ));
        }

        self.revocation.remove_compromised(change, datacenter, node);
        Ok(Outcome::Done)
    }
}
