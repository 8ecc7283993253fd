//! The invariants that the simulator checks, one per file. Each invariant documents its property, and has a unit test
//! that shows that it detects a violation. It is notified of every applied entry, disk operation and simulation step,
//! and of the end of the run. Checks are incremental: no step copies or hashes a whole state or log.

mod audit_is_complete;
mod committed_immutable;
mod committed_on_quorum;
mod connected_majority_elects;
mod constraints_hold;
pub mod decision;
mod deny_takes_effect;
mod dns_names_are_own;
mod election_safety;
pub mod every_live_leaf_verifies;
mod every_voter_can_unseal;
mod exactly_one_active_root;
mod halt_halts;
mod healthy_status_means_no_path;
mod index_order;
mod jwt_key_is_published;
mod keys_stay_home;
mod leader_completeness;
mod log_is_complete;
mod log_matching;
mod log_time_monotonic;
mod login_is_reviewed;
mod monotonic;
pub mod namespace_is_contained;
mod no_issue_after_delete;
mod no_queue_grows;
mod no_reissue_storm;
mod nothing_ends_early;
pub mod observations;
mod old_copy_takes_no_part;
mod partners_get_time;
mod path;
pub(crate) mod proxies_verify_each_other;
mod prune_after_dependants;
mod published_before_used;
pub mod received;
mod rejected_changes_nothing;
mod renewals_part;
mod revoked_root_stays_revoked;
mod revoked_stays_rejected;
mod rotation_resumes;
mod same_index_same_state;
mod secondary_is_honest;
mod secrets_hashed;
mod secrets_stay_in_primary;
mod serials_unique;
mod situations;
mod stale_leader_harmless;
mod state_machine_keys;
mod state_machine_safety;
mod stolen_keys_are_given_up;
pub mod stores;
pub mod takeover;
#[cfg(test)]
mod testing;
mod trust_domain_constant;
mod view;
mod vote_monotonic;
mod wakes_its_own;
mod written;

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::id::NodeId;

pub use self::observations::Observer;
use self::{
    observations::{AppliedEntry, ClientEvent, InstalledSnapshot, Observation, PeerTraffic},
    state_machine_safety::AppliedDigests,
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
            Box::new(election_safety::ElectionSafety::default()),
            Box::new(log_matching::LogMatching::default()),
            Box::new(leader_completeness::LeaderCompleteness::default()),
            Box::new(committed_on_quorum::CommittedOnQuorum::default()),
            Box::new(committed_immutable::CommittedImmutable::default()),
            Box::new(index_order::IndexOrder),
            Box::new(monotonic::Monotonic::default()),
            Box::new(vote_monotonic::VoteMonotonic::default()),
            Box::new(old_copy_takes_no_part::OldCopyTakesNoPart),
            Box::new(state_machine_keys::StateMachineKeys),
            Box::new(exactly_one_active_root::ExactlyOneActiveRoot),
            Box::new(rotation_resumes::RotationResumes),
            Box::new(stale_leader_harmless::StaleLeaderHarmless),
            Box::new(published_before_used::PublishedBeforeUsed),
            Box::new(partners_get_time::PartnersGetTime::default()),
            Box::new(revoked_root_stays_revoked::RevokedRootStaysRevoked::default()),
            Box::new(log_is_complete::LogIsComplete::default()),
            Box::new(same_index_same_state::SameIndexSameState::new(shared.seed)),
            Box::new(rejected_changes_nothing::RejectedChangesNothing::default()),
            Box::new(log_time_monotonic::LogTimeMonotonic::default()),
            Box::new(nothing_ends_early::NothingEndsEarly),
            Box::new(every_voter_can_unseal::EveryVoterCanUnseal::default()),
            Box::new(stolen_keys_are_given_up::StolenKeysAreGivenUp::default()),
            Box::new(login_is_reviewed::LoginIsReviewed),
            Box::new(namespace_is_contained::NamespaceIsContained),
            Box::new(dns_names_are_own::DnsNamesAreOwn::default()),
            Box::new(no_reissue_storm::NoReissueStorm::default()),
            Box::new(deny_takes_effect::DenyTakesEffect::default()),
            Box::new(wakes_its_own::WakesItsOwn::default()),
            Box::new(audit_is_complete::AuditIsComplete::default()),
            Box::new(no_queue_grows::NoQueueGrows),
            Box::new(connected_majority_elects::ConnectedMajorityElects::default()),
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
            Box::new(trust_domain_constant::TrustDomainConstant::default()),
            Box::new(serials_unique::SerialsUnique::default()),
            Box::new(no_issue_after_delete::NoIssueAfterDelete::default()),
            Box::new(halt_halts::HaltHalts::default()),
            Box::new(secondary_is_honest::SecondaryIsHonest::default()),
            Box::new(constraints_hold::ConstraintsHold::default()),
            Box::new(prune_after_dependants::PruneAfterDependants::default()),
            Box::new(every_live_leaf_verifies::EveryLiveLeafVerifies::default()),
            Box::new(keys_stay_home::KeysStayHome::new(keys.clone())),
            Box::new(jwt_key_is_published::JwtKeyIsPublished::default()),
            Box::new(secrets_hashed::SecretsHashed::default()),
            Box::new(secrets_stay_in_primary::SecretsStayInPrimary(keys)),
            Box::new(renewals_part::RenewalsPart::default()),
            Box::new(revoked_stays_rejected::RevokedStaysRejected::default()),
            Box::new(healthy_status_means_no_path::HealthyStatusMeansNoPath),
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
