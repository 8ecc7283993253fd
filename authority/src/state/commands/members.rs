//! Removes servers, agents and unused one-time tokens.

use crate::{
    cluster::member::Member,
    id::{Digest, NodeId, Revision},
    issuance::Grant,
    outcome::{Outcome, Rejection},
    roots::{partners::BundleHost, party::PartyId},
    spiffe::Name,
    state::{ApplyContext, State, check},
    time::Timestamp,
};

impl State {
    pub(super) fn admit_agent(
        &mut self,
        change: &mut ApplyContext,
        secret: &Digest,
        node: &Name,
        public_key: Digest,
    ) -> Result<Outcome, Rejection> {
        let outcome = self.cluster.admit_agent(change, secret, node, public_key)?;
        self.roots.add_party(change, &self.cluster, PartyId::Agent(node.clone()), Timestamp::EPOCH);
        Ok(outcome)
    }

    pub(super) fn remove_agent(
        &mut self,
        change: &mut ApplyContext,
        node: &Name,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        self.retire_agent(change, node, expected)?;
        self.catalog.withdraw_node(change, &self.cluster, node);
        self.catalog.withdraw_expired(change, &self.cluster, node);
        Ok(Outcome::Done)
    }

    /// Removes an agent. Unless it is a pod agent, its instances are kept for the next agent with this node name.
    pub(super) fn retire_agent(
        &mut self,
        change: &mut ApplyContext,
        node: &Name,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        let Some(agent) = self.cluster.agent(node).cloned() else { return Ok(Outcome::Done) };
        check::unchanged(format!("the agent `{node}`"), expected, agent.modified)?;

        if self.cluster.pod_of_agent(node).is_some() {
            self.release_pod_agent(change, node)?;
            self.catalog.withdraw_node(change, &self.cluster, node);
            self.roots.remove_party(change, &PartyId::Agent(node.clone()));
        } else {
            self.catalog.disconnect_node(change, node);
            self.retire_party_of_agent(change, node);
        }

        self.revocation.remove_crl_subscribers_of(change, node);
        self.cluster.delete_agent(change, &agent);
        Ok(Outcome::Done)
    }

    /// An operator's removal ends the reports about an agent's programs. An agent that leaves by itself first releases
    /// its own certificate, and the pods that it served may outlive it.
    fn retire_party_of_agent(&mut self, change: &mut ApplyContext, node: &Name) {
        let id = PartyId::Agent(node.clone());
        let log = self.issuance.log();
        let has_left = log.for_grant(&Grant::Agent(node.clone())).last().is_some_and(|own| own.is_released());
        let last_expiry = log.last_expiry_of_agent(node);

        if has_left && last_expiry >= change.now {
            self.roots.record_agent_left(change, &id, last_expiry);
        } else {
            self.roots.remove_party(change, &id);
        }
    }

    pub(super) fn remove_lost_server(&mut self, change: &mut ApplyContext, node: NodeId) -> Result<Outcome, Rejection> {
        self.cluster.request_removal(change, node)?;
        self.roots.record_lost_server(change, &self.cluster, node);
        Ok(Outcome::Done)
    }

    pub(super) fn remove_server(
        &mut self,
        change: &mut ApplyContext,
        node: NodeId,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        if self.cluster.removed_member(node).is_some() {
            return Ok(Outcome::Done);
        }

        let member = self.cluster.require_member(node)?;
        check::unchanged(format!("server {}", member.name), expected, member.modified)?;
        if !member.is_leaving {
            return Err(check::invalid(
                format!("the removal of server {}", member.name),
                "the server is not marked as leaving, because its removal has not been requested",
            ));
        }

        let member = member.clone();
        self.drop_member(change, &member);
        Ok(Outcome::Done)
    }

    /// Deletes an unused one-time token. Succeeds if the token does not exist.
    pub(super) fn delete_unused_token(
        &mut self,
        change: &mut ApplyContext,
        secret: &Digest,
    ) -> Result<Outcome, Rejection> {
        let used = [
            self.cluster.join_token(secret).is_some_and(|token| token.consumed.is_some()),
            self.federation.federation_token(secret).is_some_and(|token| token.consumed.is_some()),
            self.cluster.agent_token(secret).is_some_and(|token| token.consumed.is_some()),
        ];
        if used.contains(&true) {
            return Err(check::invalid(
                "the deletion of a one-time token",
                "the token has already been used; remove the server, datacenter or agent that joined with it instead",
            ));
        }

        self.cluster.delete_one_time_token(change, secret);
        self.federation.delete_federation_token(change, secret);
        Ok(Outcome::Done)
    }

    /// Removes a server, retires its keys, and stops waiting for it.
    pub(super) fn drop_member(&mut self, change: &mut ApplyContext, member: &Member) {
        self.cluster.delete_member(change, member);

        self.issuance.retire_issuers_of(change, member.node);
        self.issuance.retire_own_jwt_keys(change, &self.cluster, member.node);

        self.roots.remove_acknowledgement(change, member.node);
        self.roots.remove_party(change, &PartyId::Server(member.name.clone()));
        self.roots.remove_refresh_hint(&BundleHost::Server(member.node));
    }
}
