//! Checks the agents' trust bundles and the workloads' certificates in a run with takeovers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_agent::state_cache::CachedBundle;
use carrack_authority::{State, id::KeyId, key::Der, roots::rotation::RotationCause, x509::CertificateFacts};

use super::{Subject, has_activated};
use crate::{
    invariants::{
        rotation::every_live_leaf_verifies::{NAME, verify_twice},
        waits::harm_is_reported::{Harm, Harms},
    },
    workloads::Credential,
    world::shared::RunContext,
};

const INTERVAL_MICROS: u64 = 500_000;

#[derive(Default)]
pub(super) struct Verifiers {
    next_check_at: u64,
    agents: BTreeMap<String, Verifier>,
    /// The roots that any datacenter has tainted or revoked.
    banned_roots: BTreeSet<KeyId>,
    /// The roots that replace a root whose key is lost. Every agent must have them before they are used.
    replacement_roots: BTreeSet<KeyId>,
}

/// The trust state of one agent's host, tracked across restarts of the agent.
#[derive(Default)]
struct Verifier {
    bundle: Option<Arc<CachedBundle>>,
    former_roots: BTreeSet<KeyId>,
    /// The roots and JWT-SVID keys that a server has reported to the agent as revoked.
    revoked_keys: BTreeSet<KeyId>,
}

impl Verifiers {
    pub(super) fn observe(&mut self, state: &State) {
        self.banned_roots.extend(state.roots().tainted_roots().map(|tainted| tainted.root));
        self.banned_roots.extend(state.revoked_keys().map(|(id, _)| id));
        let replacement = state.roots().rotation().filter(|rotation| rotation.cause == RotationCause::LostKey);
        self.replacement_roots.extend(replacement.and_then(|rotation| rotation.root));
    }

    pub(super) fn check(&mut self, shared: &RunContext) {
        if shared.clock.micros() < self.next_check_at {
            return;
        }
        self.next_check_at = shared.clock.micros() + INTERVAL_MICROS;

        for (host, agent) in &shared.agents {
            let Some(bundle) = agent.caches().and_then(|caches| caches.followed.bundle()) else { continue };
            let verifier = self.agents.entry(host.clone()).or_default();
            let roots = Vec::from_iter(bundle.roots().iter().map(|root| root.material.id));

            let mut keys = roots.iter().chain(bundle.update.jwt_keys.iter().map(|key| &key.id));
            if let Some(key) = keys.find(|key| verifier.revoked_keys.contains(key)) {
                shared.violate("revoked_stays_rejected", format!("{host} trusts the revoked key {key} again"));
            }

            verifier.revoked_keys.extend(bundle.update.revoked_keys.keys());
            verifier.former_roots.extend(roots);
            verifier.bundle = Some(bundle);
        }

        if shared.scenario.has_takeover {
            let harms = self.check_certificates(shared);
            shared.workload_record().harms.replace(harms);
        }
    }

    /// Verifies every workload's certificate against the last trust bundle of every agent, including stopped agents and
    /// those of lost datacenters. Returns the rejections that carrack cannot prevent, and must therefore report.
    fn check_certificates(&self, shared: &RunContext) -> Harms {
        let record = &shared.workload_record().takeover;
        let is_attached = |host: &String| !record.detached.contains(&shared.agents[host].datacenter);
        let primary = record.states.get(&record.primary);
        let mut harms = Harms::new();

        for (holder, chain) in &record.certificates {
            let root = root_of(chain);
            if self.banned_roots.contains(&root) || record.forgotten_roots.contains(&root) {
                continue;
            }

            // A detached datacenter can use a root that the primary has not activated. The primary cannot know which
            // verifiers lack such a root, so it must report that datacenter instead.
            let is_known_root = is_attached(holder) || primary.is_some_and(|state| has_activated(state, &root));

            for (host, verifier) in &self.agents {
                let Some(bundle) = &verifier.bundle else { continue };
                if bundle.roots().iter().any(|trusted| trusted.material.id == root) {
                    continue;
                }

                // A missing root may still be reached through a cross-signed certificate.
                let Err(error) = verify(shared, chain, bundle) else { continue };
                let text = format!("{host} rejects the certificate of {holder} under {root}: {error}");

                // An agent must trust a root that it trusted before, or that replaces a root whose key is lost. It may
                // lack any other new root, because normal rotations do not wait for disconnected agents.
                let must_trust = verifier.former_roots.contains(&root) || self.replacement_roots.contains(&root);
                let is_running = shared.agents[host].caches().is_some_and(|caches| caches.followed.bundle().is_some());
                if must_trust && is_running && is_attached(host) && is_attached(holder) {
                    shared.violate(NAME, text);
                } else {
                    let party = if is_known_root { host } else { holder };
                    harms.insert((party.clone(), Harm::LacksRoot), text);
                }
            }
        }

        harms
    }
}

fn root_of(chain: &[Der]) -> KeyId {
    let issuer = chain.get(1).and_then(|issuer| CertificateFacts::read(issuer.as_bytes()).ok());
    issuer.and_then(|issuer| issuer.authority_key_id).expect("the chain has no issuer with an authority key identifier")
}

fn verify(shared: &RunContext, chain: &[Der], bundle: &CachedBundle) -> Result<(), String> {
    shared.counts().handshakes += 1;
    let anchors = Vec::from_iter(bundle.anchors().into_iter().map(Der::as_bytes));
    let chain = Vec::from_iter(chain.iter().map(Der::as_bytes));
    verify_twice(chain[0], &chain[1..], &anchors, shared.clock.now())
}

/// Checks that the agents of the `datacenters` have the primary's roots, and that their workloads have certificates
/// under the active root that all of these agents accept.
pub(crate) fn check_mesh(shared: &RunContext, datacenters: &BTreeSet<usize>, primary: &State) -> Result<(), String> {
    let agents = Vec::from_iter(shared.agents.values().filter(|agent| datacenters.contains(&agent.datacenter)));
    let roots = BTreeSet::from_iter(primary.roots().mesh().bundle().iter().map(|root| root.material.id));

    for verifier in &agents {
        let bundle = verifier.caches().and_then(|caches| caches.followed.bundle()).filter(|bundle| {
            bundle.disputed_roots.is_empty()
                && BTreeSet::from_iter(bundle.roots().iter().map(|root| root.material.id)) == roots
        });
        let bundle = bundle.ok_or_else(|| format!("{} does not have the primary's trust bundle", verifier.host))?;

        for holder in &agents {
            let chain = shared.workload_record().takeover.certificates.get(&holder.host).cloned();
            let chain = chain
                .filter(|chain| primary.roots().mesh().active().is_some_and(|root| root.material.id == root_of(chain)));
            let chain = chain.ok_or_else(|| format!("{} has no certificate under the active root", holder.host))?;
            verify(shared, &chain, &bundle)?;
        }
    }

    Ok(())
}

/// Returns whether an attacker with the key of a revoked root or issuer can forge a leaf that verifies.
pub(crate) fn has_forged_path(shared: &RunContext, subject: &Subject, anchors: &[&Der]) -> bool {
    let credential = match subject {
        Subject::Root(id) => Credential::Root(*id),
        Subject::Issuer { id, .. } => Credential::Issuer(*id),
        _ => return false,
    };
    let now = shared.clock.now();
    shared
        .workload_record()
        .presentation(credential, now)
        .is_some_and(|presentation| presentation.verifies(anchors, now))
}
