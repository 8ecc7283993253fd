//! The CRLs that each simulated verifier has loaded, and the issuers and leaves that it must be able to check. The CRL
//! invariants share this model, in runs with and without takeovers.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Outcome, State,
    id::{KeyId, NodeId, Revision, Serial},
    revocation::crl::subscriber::SubscriberId,
    spiffe::Name,
    time::Timestamp,
    x509::CertificateFacts,
};

use super::{
    observations::AppliedEntry,
    revocation::{crl_precedes_leaf, crls_converge},
};
use crate::world::{agent::AgentHost, server::Server, shared::RunContext};

/// The name under which each agent's verifier subscribes.
pub(crate) const SUBSCRIBER: &str = "verifier";

/// The revoked serial numbers in the CRL of each signer.
pub(crate) type LoadedCrls = BTreeMap<KeyId, BTreeSet<Serial>>;

#[derive(Default)]
pub(crate) struct CrlModel {
    /// The newest state of each datacenter.
    pub(super) states: BTreeMap<usize, State>,
    /// The verifier on each agent's host. It outlives the agent's process.
    pub(super) verifiers: BTreeMap<String, Verifier>,
    pub(super) issuers: BTreeMap<KeyId, IssuerHistory>,
    /// The ID of each issuer, by its subject key identifier. The two differ under the external CA provider.
    issuer_ids: BTreeMap<KeyId, KeyId>,
    /// The issuer and the expiry of each leaf.
    pub(super) leaves: BTreeMap<Serial, (KeyId, Timestamp)>,
    /// The issuers that any datacenter has revoked, and the roots that have left any trust bundle.
    pub(super) withdrawn: BTreeSet<KeyId>,
    /// The roots that a rotation was allowed to activate without waiting for the subscribers.
    pub(super) exempt_roots: BTreeSet<KeyId>,
    /// The highest cluster time of any datacenter so far. Records expire by that time even if the clocks were wrong.
    pub(super) latest_time: Timestamp,
}

#[derive(Default)]
pub(super) struct Verifier {
    /// Empty until the verifier enforces CRLs.
    pub(super) crls: LoadedCrls,
    pub(super) revision: Revision,
    /// The incarnation of the agent that delivered `crls`.
    pub(super) incarnation: u32,
    /// Each signer whose CRL the verifier has ever loaded, with the last incarnation that delivered it.
    pub(super) seen: BTreeMap<KeyId, u32>,
    /// Whether the subscription has expired or was lost, and the delivery has not started again.
    pub(super) has_lapsed: bool,
    /// The revision that the verifier must load to catch up after a lapse.
    pub(super) resumes_at: Revision,
}

impl Verifier {
    /// Returns whether the verifier enforces CRLs, and new signers must wait for it.
    pub(super) fn is_protected(&self) -> bool {
        !self.crls.is_empty() && !self.has_lapsed && self.revision >= self.resumes_at
    }
}

pub(super) struct IssuerHistory {
    pub(super) datacenter: usize,
    pub(super) root: KeyId,
    /// The earliest cluster time since the issuer was recorded. Cluster time can be set back.
    pub(super) recorded_at: Timestamp,
    pub(super) leaves_expire_at: Timestamp,
    /// Whether the issuer was allowed to sign without waiting for the subscribers.
    pub(super) is_exempt: bool,
    /// Whether the issuer waits only briefly, because clients depend on its server or because of an emergency.
    pub(super) is_urgent: bool,
    /// The hosts that the issuer did not have to wait for, because they were disconnected while it was urgent.
    pub(super) skipped_hosts: BTreeSet<String>,
    /// Whether the issuer was released while its datacenter did not know that another one enforces CRLs. This happens
    /// after a recovery from a backup that predates the other datacenter's first subscription.
    pub(super) missed_subscribers: bool,
    /// Whether a datacenter was recovered from a backup without the issuer's CRL.
    pub(super) is_lost: bool,
}

impl IssuerHistory {
    pub(super) const fn new(datacenter: usize, root: KeyId, recorded_at: Timestamp) -> Self {
        Self {
            datacenter,
            root,
            recorded_at,
            leaves_expire_at: Timestamp::EPOCH,
            is_exempt: false,
            is_urgent: false,
            skipped_hosts: BTreeSet::new(),
            missed_subscribers: false,
            is_lost: false,
        }
    }
}

/// Updates the model with a datacenter's next log entry, and checks the verifiers against it.
pub(super) fn observe(shared: &RunContext, datacenter: usize, applied: &AppliedEntry) {
    if !shared.scenario.has_crl_subscribers {
        return;
    }

    let workload_record = &mut *shared.workload_record();
    let model = &mut workload_record.crls;
    let is_detached = workload_record.takeover.detached.contains(&datacenter);

    model.withdrawn.extend(&workload_record.takeover.forgotten_roots);
    model.track_signers(datacenter, applied);
    shared.agents_of(datacenter).for_each(|agent| model.track_subscription(agent, applied, is_detached));

    crl_precedes_leaf::record_urgency(shared, model, datacenter, applied);
    crl_precedes_leaf::record_exemptions(shared, model, applied, is_detached);
    crl_precedes_leaf::check(shared, model);
}

/// Returns the running member of a datacenter that has this node ID.
pub(super) fn running_server(shared: &RunContext, datacenter: usize, node: NodeId) -> Option<&Server> {
    let mut members = shared.servers_of(datacenter).filter(|server| server.belongs());
    members.find(|server| server.context().is_some_and(|context| context.identity.node == node)).map(|server| &**server)
}

impl CrlModel {
    pub(crate) fn is_enforcing(&self, host: &str) -> bool {
        self.verifiers.get(host).is_some_and(|verifier| !verifier.crls.is_empty())
    }

    /// Replaces the CRLs of the verifier on an agent's host, and checks them.
    pub(crate) fn load(&mut self, shared: &RunContext, agent: &AgentHost, revision: Revision, crls: LoadedCrls) {
        let crls = LoadedCrls::from_iter(
            crls.into_iter().map(|(key, serials)| (self.issuer_ids.get(&key).copied().unwrap_or(key), serials)),
        );
        crls_converge::check_reload(shared, self, &agent.host, agent.datacenter, &crls);

        let verifier = self.verifiers.entry(agent.host.clone()).or_default();
        verifier.seen.extend(crls.keys().map(|signer| (*signer, agent.starts())));
        (verifier.crls, verifier.revision, verifier.incarnation) = (crls, revision, agent.starts());

        crl_precedes_leaf::check(shared, self);
    }

    /// Records the loss of a datacenter, which is recovered from `backup` if there is one.
    pub(crate) fn lose(&mut self, shared: &RunContext, datacenter: usize, backup: Option<&State>) {
        self.states.remove(&datacenter);
        for agent in shared.agents_of(datacenter) {
            self.verifiers.entry(agent.host.clone()).or_default().has_lapsed = true;
        }
        for (id, issuer) in &mut self.issuers {
            issuer.is_lost |= backup.is_some_and(|backup| backup.revocation().crls().find(id).is_none());
        }
    }

    /// Returns the issuers that have unexpired leaves and are not withdrawn, each with its root.
    pub(super) fn issuers_in_use(&self) -> impl Iterator<Item = (&IssuerHistory, [KeyId; 2])> {
        let used = self.issuers.iter().filter(|(_, issuer)| issuer.leaves_expire_at > self.latest_time);
        let chains = used.map(|(id, issuer)| (issuer, [*id, issuer.root]));
        chains.filter(|(_, signers)| signers.iter().all(|signer| !self.withdrawn.contains(signer)))
    }

    fn track_signers(&mut self, datacenter: usize, applied: &AppliedEntry) {
        let before = &applied.before;
        let after = &applied.after;
        let now = applied.after.now();

        self.states.insert(datacenter, after.clone());
        self.latest_time = self.latest_time.max(now);

        let roots = before.roots().mesh().bundle().into_iter().map(|root| root.material.id);
        self.withdrawn.extend(roots.filter(|root| after.roots().mesh().find(root).is_none()));
        self.withdrawn.extend(after.revocation().revoked_issuers().all().map(|revoked| revoked.issuer));
        self.withdrawn.extend(after.revocation().withdrawn_issuers().map(|(issuer, _)| issuer.id));

        for issuer in after.issuance().issuers() {
            let history = self.issuers.entry(issuer.id).or_insert_with(|| {
                let facts = CertificateFacts::read(issuer.certificate.as_bytes()).expect("an issuer is unreadable");
                self.issuer_ids.extend(facts.key_id.map(|key_id| (key_id, issuer.id)));
                IssuerHistory::new(datacenter, issuer.root, now)
            });
            history.recorded_at = history.recorded_at.min(now);
        }

        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if let Some(issuance) = proposal.command.issuance()
                && matches!(outcome, Outcome::Recorded { .. })
                && let Some(issuer) = self.issuers.get_mut(&issuance.issuer)
            {
                issuer.leaves_expire_at = issuer.leaves_expire_at.max(issuance.not_after);
                self.leaves.insert(issuance.serial, (issuance.issuer, issuance.not_after));
            }
        }
    }

    fn track_subscription(&mut self, agent: &AgentHost, applied: &AppliedEntry, is_detached: bool) {
        let node = Name::parse("node name", &agent.name).expect("the agent's name is invalid");
        let id = SubscriberId::for_agent(&node, SUBSCRIBER);
        let after = &applied.after;
        let [old, new] = [&applied.before, after].map(|state| state.revocation().crls().subscribers().find(&id));

        let verifier = self.verifiers.entry(agent.host.clone()).or_default();
        if is_detached || (new.is_none() && old.is_some_and(|old| old.expires_at <= after.now())) {
            verifier.has_lapsed = true;
        } else if verifier.has_lapsed && new.is_some() && after.revocation().crls().is_started() {
            (verifier.has_lapsed, verifier.resumes_at) = (false, after.revisions().crl_revision());
        }
    }
}
