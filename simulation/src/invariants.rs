//! The invariants that the simulator checks, one per file. Each invariant documents its property, and has a unit test
//! that shows that it detects a violation. It is notified of every applied entry, disk operation and simulation step,
//! and of the end of the run. Checks are incremental: no step copies or hashes a whole state or log.

pub mod decision;
pub(crate) mod raft;
pub(crate) mod state;
pub(crate) mod issuance;
pub(crate) mod rotation;
pub(crate) mod revocation;
pub(crate) mod authorization;
pub(crate) mod secrets;
pub(crate) mod federation;
pub mod observations;
mod path;
pub mod received;
mod situations;
pub mod stores;
pub mod takeover;
#[cfg(test)]
mod testing;
mod view;
mod written;

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::id::NodeId;

pub use self::observations::Observer;
use self::{
    observations::{AppliedEntry, ClientEvent, InstalledSnapshot, Observation, PeerTraffic},
    raft::state_machine_safety::AppliedDigests,
    stores::LogModels,
    view::ServerView,
};
use crate::{
    crypto::registry::KeyRegistry,
    disk::DiskEvent,
    world::{PRIMARY, shared::RunContext},
};

/// How many steps of the world may pass before every server is looked at although nothing happened on its disk.
const LOOK_EVERY: u64 = 32;

/// The simulation state that is passed to every invariant hook.
pub struct InvariantContext<'a> {
    /// The world.
    pub shared: &'a RunContext,
    /// The number of the datacenter in which something happened.
    pub datacenter: usize,
    /// Every log of that datacenter.
    pub stores: &'a LogModels,
    /// Every running server, as it was looked at last: of that datacenter, or of all to what must hold between
    /// datacenters.
    pub views: &'a BTreeMap<String, ServerView>,
}

/// A property that must always hold. After each simulation step, the hooks are called in the order of their
/// declaration. Most invariants implement only one or two hooks.
pub trait Invariant {
    /// Something happened on a server's disk; the stores have followed it.
    fn disk(&mut self, _scene: &InvariantContext<'_>, _host: &str, _event: &DiskEvent) {}
    /// An entry was applied by some server for the first time: in the log's order, each once.
    fn decided(&mut self, _scene: &InvariantContext<'_>, _applied: &AppliedEntry) {}
    /// A server applied an entry, perhaps after others have.
    fn applied(&mut self, _scene: &InvariantContext<'_>, _applied: &AppliedEntry) {}
    /// A server took a state from a snapshot.
    fn installed(&mut self, _scene: &InvariantContext<'_>, _installed: &InstalledSnapshot) {}
    /// A server said something to another one inside of TLS that may hold a key.
    fn said(&mut self, _scene: &InvariantContext<'_>, _said: &PeerTraffic) {}
    /// A client did or learnt something.
    fn told(&mut self, _scene: &InvariantContext<'_>, _told: &ClientEvent) {}
    /// A running server was looked at, because something may have changed.
    fn looked(&mut self, _scene: &InvariantContext<'_>, _host: &str, _view: &ServerView) {}
    /// The step ends.
    fn stepped(&mut self, _scene: &InvariantContext<'_>) {}
    /// The run ends.
    fn finished(&mut self, _scene: &InvariantContext<'_>) {}
}

/// All invariants of a simulation run.
pub struct Invariants {
    shared: Arc<RunContext>,
    /// In the order of their numbers.
    datacenters: Vec<DatacenterInvariants>,
    /// What must hold of all datacenters together.
    federation: Vec<Box<dyn Invariant>>,
    views: BTreeMap<String, ServerView>,
    steps: u64,
}

/// The observed state of one datacenter, and the invariants that are checked within it.
struct DatacenterInvariants {
    number: usize,
    stores: LogModels,
    views: BTreeMap<String, ServerView>,
    ledger: AppliedDigests,
    all: Vec<Box<dyn Invariant>>,
}

impl DatacenterInvariants {
    fn new(shared: &RunContext, number: usize) -> Self {
        let all: Vec<Box<dyn Invariant>> = vec![
            Box::new(raft::election_safety::ElectionSafety::default()),
            Box::new(raft::log_matching::LogMatching::default()),
            Box::new(raft::leader_completeness::LeaderCompleteness::default()),
            Box::new(raft::committed_on_quorum::CommittedOnQuorum::default()),
            Box::new(raft::committed_immutable::CommittedImmutable::default()),
            Box::new(raft::index_order::IndexOrder),
            Box::new(raft::progress_monotonic::ProgressMonotonic::default()),
            Box::new(raft::vote_monotonic::VoteMonotonic::default()),
            Box::new(raft::stale_copy_is_fenced::StaleCopyIsFenced),
            Box::new(state::state_revisions_consistent::StateRevisionsConsistent),
            Box::new(rotation::exactly_one_active_root::ExactlyOneActiveRoot),
            Box::new(rotation::rotation_resumes::RotationResumes),
            Box::new(raft::stale_leader_harmless::StaleLeaderHarmless),
            Box::new(rotation::published_before_used::PublishedBeforeUsed),
            Box::new(rotation::partner_wait_observed::PartnerWaitObserved::default()),
            Box::new(revocation::revoked_root_stays_revoked::RevokedRootStaysRevoked::default()),
            Box::new(issuance::issuance_log_complete::IssuanceLogComplete::default()),
            Box::new(state::same_index_same_state::SameIndexSameState::new(shared.seed)),
            Box::new(state::rejected_changes_nothing::RejectedChangesNothing::default()),
            Box::new(state::cluster_time_monotonic::ClusterTimeMonotonic::default()),
            Box::new(state::no_premature_expiry::NoPrematureExpiry),
            Box::new(secrets::every_voter_can_unseal::EveryVoterCanUnseal::default()),
            Box::new(revocation::compromised_keys_retired::CompromisedKeysRetired::default()),
            Box::new(authorization::login_is_reviewed::LoginIsReviewed),
            Box::new(authorization::namespace_is_contained::NamespaceIsContained),
            Box::new(issuance::dns_names_exclusive::DnsNamesExclusive::default()),
            Box::new(issuance::no_reissue_storm::NoReissueStorm::default()),
            Box::new(authorization::deny_takes_effect::DenyTakesEffect::default()),
            Box::new(state::no_spurious_wakeup::NoSpuriousWakeup::default()),
            Box::new(state::audit_log_complete::AuditLogComplete::default()),
            Box::new(state::queues_bounded::QueuesBounded),
            Box::new(raft::connected_majority_elects::ConnectedMajorityElects::default()),
            Box::new(situations::CoverageObserver::default()),
        ];
        let (stores, views, ledger) = Default::default();
        Self { number, stores, views, ledger, all }
    }

    fn each(&mut self, shared: &RunContext, mut call: impl FnMut(&mut dyn Invariant, &InvariantContext<'_>)) {
        let scene = InvariantContext { shared, datacenter: self.number, stores: &self.stores, views: &self.views };
        self.all.iter_mut().for_each(|invariant| call(&mut **invariant, &scene));
    }

    fn follow_membership(&self, shared: &RunContext) {
        if let Some(newest) = self.views.values().max_by_key(|view| view.applied) {
            shared.set_voters(self.number, newest.voters.iter().map(|voter| NodeId(*voter)).collect());
        }
    }
}

impl Invariants {
    /// The invariants of a world that has not begun.
    pub fn new(shared: Arc<RunContext>, keys: KeyRegistry) -> Self {
        let federation: Vec<Box<dyn Invariant>> = vec![
            Box::new(issuance::trust_domain_constant::TrustDomainConstant::default()),
            Box::new(issuance::serials_unique::SerialsUnique::default()),
            Box::new(authorization::no_issue_after_delete::NoIssueAfterDelete::default()),
            Box::new(issuance::no_issuance_while_halted::NoIssuanceWhileHalted::default()),
            Box::new(federation::secondary_mirrors_primary::SecondaryMirrorsPrimary::default()),
            Box::new(issuance::certificates_match_profile::CertificatesMatchProfile::default()),
            Box::new(rotation::prune_after_dependants::PruneAfterDependants::default()),
            Box::new(rotation::every_live_leaf_verifies::EveryLiveLeafVerifies::default()),
            Box::new(secrets::private_keys_confined::PrivateKeysConfined::new(keys.clone())),
            Box::new(issuance::jwt_key_is_published::JwtKeyIsPublished::default()),
            Box::new(secrets::secrets_hashed::SecretsHashed::default()),
            Box::new(secrets::secrets_stay_in_primary::SecretsStayInPrimary(keys)),
            Box::new(issuance::renewals_jittered::RenewalsJittered::default()),
            Box::new(revocation::revoked_stays_rejected::RevokedStaysRejected::default()),
            Box::new(revocation::status_reports_revoked_trust::StatusReportsRevokedTrust),
        ];
        let datacenters =
            (0..shared.scenario.datacenters()).map(|number| DatacenterInvariants::new(&shared, number)).collect();
        Self { shared, datacenters, federation, views: BTreeMap::new(), steps: 0 }
    }

    /// Looks at the world after a step.
    pub fn step(&mut self) {
        self.steps += 1;
        let busy = self.follow_disks();
        self.follow_entries();
        self.look(&busy);
        self.everywhere(|invariant, scene| invariant.stepped(scene));
    }

    /// Looks at the world at its end.
    pub fn finish(&mut self) {
        self.steps = 0;
        self.step();
        self.everywhere(|invariant, scene| invariant.finished(scene));
    }

    /// Lets every invariant see what happened on the disks; answers the hosts where something did.
    fn follow_disks(&mut self) -> Vec<String> {
        let shared = self.shared.clone();
        let mut busy = Vec::new();
        for (host, agent) in &shared.agents {
            for event in agent.disk.journal() {
                self.between(agent.datacenter, |invariant, scene| invariant.disk(scene, host, &event));
            }
        }
        for (host, server) in &shared.servers {
            let events = server.disk.journal();
            for event in &events {
                self.datacenters[server.datacenter].stores.follow(host, event, Some(&server.disk));
                self.each(server.datacenter, |invariant, scene| invariant.disk(scene, host, event));
            }
            if !events.is_empty() {
                busy.push(host.clone());
            }
        }
        busy
    }

    fn follow_entries(&mut self) {
        for seen in self.shared.take_seen() {
            match seen {
                Observation::Applied(applied) => {
                    let at = self.shared.servers[&*applied.host].datacenter;
                    if self.datacenters[at].ledger.judge(&self.shared, &applied) {
                        self.each(at, |invariant, scene| invariant.decided(scene, &applied));
                    }
                    self.each(at, |invariant, scene| invariant.applied(scene, &applied));
                }
                Observation::Installed(installed) => {
                    let at = self.shared.servers[&*installed.host].datacenter;
                    self.each(at, |invariant, scene| invariant.installed(scene, &installed));
                }
                Observation::Said(said) => {
                    let at = self.shared.servers[&*said.host].datacenter;
                    self.each(at, |invariant, scene| invariant.said(scene, &said));
                }
                Observation::Told(told) => match told.datacenter() {
                    Some(at) => self.each(at, |invariant, scene| invariant.told(scene, &told)),
                    None => self.everywhere(|invariant, scene| invariant.told(scene, &told)),
                },
            }
        }
    }

    /// Looks at the servers on whose disks something happened, now and then at all.
    fn look(&mut self, busy: &[String]) {
        let shared = self.shared.clone();
        let is_round = self.steps.is_multiple_of(LOOK_EVERY);
        for (host, server) in &shared.servers {
            let at = server.datacenter;
            let Some(context) = server.context() else {
                self.views.remove(host);
                self.datacenters[at].views.remove(host);
                continue;
            };
            if is_round || busy.contains(host) || !self.views.contains_key(host) {
                let view = ServerView::capture(&context.replica, server.starts());
                self.views.insert(host.clone(), view.clone());
                self.datacenters[at].views.insert(host.clone(), view.clone());
                self.each(at, |invariant, scene| invariant.looked(scene, host, &view));
            }
        }
        if is_round || !busy.is_empty() {
            self.datacenters.iter().for_each(|datacenter| datacenter.follow_membership(&self.shared));
        }
    }

    /// What happened in one datacenter, for what must hold there and between all of them.
    fn each(&mut self, at: usize, mut call: impl FnMut(&mut dyn Invariant, &InvariantContext<'_>)) {
        let datacenter = &mut self.datacenters[at];
        datacenter.each(&self.shared, &mut call);
        let scene =
            InvariantContext { shared: &self.shared, datacenter: at, stores: &datacenter.stores, views: &self.views };
        self.federation.iter_mut().for_each(|invariant| call(&mut **invariant, &scene));
    }

    /// What happened in one datacenter, and is the concern of what must hold between all of them alone.
    fn between(&mut self, at: usize, mut call: impl FnMut(&mut dyn Invariant, &InvariantContext<'_>)) {
        let stores = &self.datacenters[at].stores;
        let scene = InvariantContext { shared: &self.shared, datacenter: at, stores, views: &self.views };
        self.federation.iter_mut().for_each(|invariant| call(&mut **invariant, &scene));
    }

    /// What is about all datacenters. What must hold between them is asked once.
    fn everywhere(&mut self, mut call: impl FnMut(&mut dyn Invariant, &InvariantContext<'_>)) {
        for datacenter in &mut self.datacenters {
            datacenter.each(&self.shared, &mut call);
        }
        let stores = &self.datacenters[PRIMARY].stores;
        let scene = InvariantContext { shared: &self.shared, datacenter: PRIMARY, stores, views: &self.views };
        self.federation.iter_mut().for_each(|invariant| call(&mut **invariant, &scene));
    }
}
