//! An independent record of the leaves and server IDs that a datacenter has handed out.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, Proposal, State,
    access::login::KUBERNETES,
    id::{Digest, NodeId},
    issuance::{BACKDATING, EMPTY_HEAD, Grant, Issuance, issuer::IssuerPhase, link},
    roots::root::RootPhase,
    spiffe::{Identity, SpiffePath},
    x509::leaf_name::LeafName,
};

use super::invariants::check_name_reservations;

#[derive(Clone)]
pub(super) struct History {
    /// The head of the issuance log's hash chain.
    head: Digest,
    length: u64,
    /// The names in each leaf, by sequence number.
    names: BTreeMap<u64, BTreeSet<LeafName>>,
    /// The length of the issuance log when the datacenter was last a secondary.
    length_as_secondary: Option<u64>,
    /// Every server ID that has been assigned.
    nodes: BTreeSet<NodeId>,
}

impl Default for History {
    fn default() -> Self {
        Self { head: EMPTY_HEAD, length: 0, length_as_secondary: None, names: BTreeMap::new(), nodes: BTreeSet::new() }
    }
}

impl History {
    /// Checks and records the outcome of a proposal that was applied to `before`.
    pub(super) fn record(&mut self, before: &State, proposal: &Proposal, outcome: &Outcome) {
        match (outcome, &proposal.command) {
            (Outcome::Recorded { sequence }, _) => self.record_leaf(before, proposal, *sequence),
            (Outcome::Admitted { node }, Command::AdmitServer(_) | Command::AdmitServerWithSecret(_)) => {
                if before.cluster().member(*node).is_none() {
                    self.record_server(*node);
                }
            }
            (Outcome::Admitted { .. }, command) => panic!("{command:?} resulted in {outcome:?}"),
            (Outcome::Done, Command::Bootstrap(bootstrap) | Command::BootstrapSecondary { bootstrap, .. })
                if before.cluster().identity().is_none() =>
            {
                self.record_server(bootstrap.member.node)
            }
            (Outcome::Done | Outcome::InstancesUpdated(_) | Outcome::Rejected(_), _) => {}
        }
    }

    pub(super) fn record_server(&mut self, node: NodeId) {
        assert!(self.nodes.insert(node), "the server ID {node} was assigned twice");
    }

    fn record_leaf(&mut self, before: &State, proposal: &Proposal, sequence: u64) {
        let (issuance, names) = proposal.command.leaf().expect("only a leaf can be recorded");
        if let Some(found) = before.issuance().log().find(&issuance.serial) {
            assert_eq!((found.sequence, found.issuance.certificate), (sequence, issuance.certificate));
            return;
        }

        self.length += 1;
        self.head = link(&self.head, sequence, before.index(), before.now(), issuance, &names);
        assert_eq!(sequence, self.length, "the sequence has a gap");

        let issuer = before.issuance().issuer(&issuance.issuer).unwrap();
        assert_eq!((issuer.node, issuer.phase), (proposal.proposer, IssuerPhase::Live));
        assert!(!before.cluster().is_halted());
        check_dates(before, issuance);
        check_grant(before, issuance, &names);

        self.names.insert(sequence, names);
    }

    /// Checks that the state agrees with this history.
    pub(super) fn check(&mut self, state: &State) {
        let log = state.issuance().log();
        assert_eq!((log.length(), log.head()), (self.length, self.head));
        for record in log.after(0) {
            assert_eq!(log.names_of(record.sequence).unwrap_or(&BTreeSet::new()), &self.names[&record.sequence]);
        }

        assert!(state.cluster().members().all(|member| self.nodes.contains(&member.node)));

        // Known fault: a recovered or promoted primary may lack recent name assignments, and a handback does not return
        // them. Replication then deletes them in the secondaries, although leaves with those names are still valid.
        if state.cluster().primary().is_some() {
            self.length_as_secondary = Some(self.length);
        }
        check_name_reservations(state, self.length_as_secondary.unwrap_or_default());

        // A secondary below level 4 receives an empty record for a service that has only a common name.
        if self.length_as_secondary.is_none() {
            assert!(
                state
                    .issuance()
                    .named_services()
                    .all()
                    .all(|record| !record.names.is_empty() || !record.released.is_empty())
            );
        }
    }
}

fn check_dates(before: &State, issuance: &Issuance) {
    let issuer = before.issuance().issuer(&issuance.issuer).unwrap();
    let root = before.roots().mesh().find(&issuer.root).unwrap();
    assert_eq!(root.phase, RootPhase::Active);
    assert!(root.material.not_before <= issuer.not_before && issuer.not_before <= issuance.not_before);
    assert!(issuance.not_after <= issuer.not_after && issuer.not_after <= root.material.not_after);
    assert!(issuance.not_before <= before.now() && before.now() < issuance.not_after);

    // While cluster time is ahead of the clocks, a leaf is valid for one TTL of cluster time.
    let signed_at = if before.cluster().clock().ahead.is_zero() { issuance.not_before } else { before.now() };
    let ttl = before.roots().ca_config().config.leaf_ttl + BACKDATING;
    assert!(issuance.not_after <= signed_at.plus(ttl));
    assert!(before.now() <= issuance.deadline);
}

/// Checks that the leaf's credential authorizes its identity and its names.
fn check_grant(before: &State, issuance: &Issuance, names: &BTreeSet<LeafName>) {
    let cluster = before.cluster().identity().unwrap();
    let path = match &*issuance.identity {
        Identity::Spiffe(id) => {
            assert_eq!(id.trust_domain, cluster.trust_domain);
            assert!(id.datacenter().is_none_or(|datacenter| *datacenter == cluster.datacenter));
            Some(&id.path)
        }
        Identity::LinkerdDns(_) => None,
    };

    let is_authorized = match (&*issuance.grant, path) {
        (Grant::Token(accessor), Some(SpiffePath::Service { service, .. })) => {
            let token = before.access().acl().token(*accessor, before.now());
            token.is_some_and(|token| before.authorizer(token).service_write(service))
        }
        (Grant::ServiceAccount(account), Some(SpiffePath::Service { .. })) => {
            before.access().pod_bundle_has_active_root(before.roots(), &account.method)
        }
        (Grant::Agent(grantee), Some(SpiffePath::Agent { node, .. })) => {
            grantee == node && before.cluster().agent(node).is_some_and(|agent| agent.public_key == issuance.public_key)
        }
        (Grant::Review(review), None | Some(SpiffePath::Account { .. })) => {
            before.access().logins().method(&review.method).is_some_and(|method| method.kind == KUBERNETES)
        }
        _ => false,
    };
    assert!(is_authorized, "{} does not authorize {}", issuance.grant, issuance.identity);

    for name in names {
        let Some(SpiffePath::Service { service, .. }) = path else { panic!("{} has names", issuance.identity) };
        let record = before.issuance().named_services().for_service(service);
        assert!(record.is_some_and(|record| record.names.contains(name)), "a leaf has an unassigned name");
    }
}
