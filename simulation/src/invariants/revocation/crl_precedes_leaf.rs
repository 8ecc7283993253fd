//! Invariant: every verifier that enforces CRLs, in any datacenter, has loaded the CRLs of the issuer and the root of
//! every unexpired leaf (docs/internals/crls.md).

// There are four exemptions:
// - The issuer is revoked, or the root has left a trust bundle.
// - The manual's table of waits let the issuer sign early. This applies only until the verifier has loaded the CRL.
// - The subscription has expired, or its datacenter was lost, and the verifier has not caught up yet.
// - A recovery has lost the CRL, and the agent has not received it since it last started.
//
// The exemptions do not use `plan::waits`, so a fault in that planner cannot excuse itself.

use std::time::Duration;

use carrack_authority::{
    State,
    id::NodeId,
    issuance::issuer::{Issuer, IssuerPhase},
    plan::renew::issuer_renewal_time,
    roots::{party::PartyId, root::Root},
    spiffe::Name,
    time::Timestamp,
};

use crate::{
    coverage::CoveragePoint,
    invariants::{
        crl_model::{CrlModel, IssuerHistory, Verifier, running_server},
        observations::AppliedEntry,
        waits::emergency::{EMERGENCY_WAIT, is_emergency},
    },
    trace::Kind,
    world::{datacenter_name, shared::RunContext},
};

const NAME: &str = "crl_precedes_leaf";
const HOUR: Duration = Duration::from_secs(3600);
/// An urgent issuer waits 10 s for a disconnected agent, less the error of a server's estimate of cluster time.
const FAILOVER_GRACE: Duration = Duration::from_secs(9);
/// A leader considers a server unreachable after this long without a response, so never earlier in a run.
const UNREACHABLE_AFTER_MICROS: u64 = 60_000_000;
/// How long a leader may still consider a server unreachable after a fault has ended.
const RECONNECT_MICROS: u64 = 5_000_000;

pub(in crate::invariants) fn check(shared: &RunContext, model: &CrlModel) {
    for (host, verifier) in model.verifiers.iter().filter(|(_, verifier)| verifier.is_protected()) {
        for (issuer, signers @ [id, root]) in model.issuers_in_use() {
            let is_excused = |signer| match verifier.seen.get(signer) {
                None => issuer.is_exempt || issuer.is_lost || issuer.skipped_hosts.contains(host),
                Some(incarnation) => issuer.is_lost && *incarnation != verifier.incarnation,
            };
            if let Some(signer) =
                signers.iter().find(|signer| !verifier.crls.contains_key(*signer) && !is_excused(*signer))
            {
                let datacenter = datacenter_name(issuer.datacenter);
                let how = if verifier.seen.contains_key(signer) { "has lost" } else { "has not loaded" };
                let leaves = format!("the leaves of issuer {id} of {datacenter} under root {root}");
                shared.violate(NAME, format!("{host} {how} the CRL of {signer}, so it rejects {leaves}"));
            }

            if shared.agents.get(host).is_some_and(|agent| agent.datacenter != issuer.datacenter) {
                shared.mark(CoveragePoint::RemoteCrlChecked);
            }
        }
    }
}

/// Records which unused issuers are urgent, and which of the datacenter's subscribers they may skip. Neither is ever
/// reset, because the leader may have planned an issuer's release from an earlier state.
pub(in crate::invariants) fn record_urgency(
    shared: &RunContext,
    model: &mut CrlModel,
    datacenter: usize,
    applied: &AppliedEntry,
) {
    let state = &applied.before;
    let now = applied.after.now();
    let is_emergency = is_emergency(state, now);

    let disconnected = shared.agents_of(datacenter).filter(|agent| {
        let name = Name::parse("node name", &agent.name).expect("the agent's name is invalid");
        let party = state.roots().parties().find(&PartyId::Agent(name));
        party.and_then(|party| party.disconnected_for(now)) >= Some(FAILOVER_GRACE)
    });
    let disconnected: Vec<_> = disconnected.map(|agent| agent.host.clone()).collect();

    for (id, history) in model.issuers.iter_mut().filter(|(_, history)| history.leaves_expire_at == Timestamp::EPOCH) {
        let pending = state.issuance().issuer(id).filter(|_| state.revocation().crls().is_pending(id));
        let is_urgent =
            pending.is_some_and(|issuer| is_emergency || interrupts_issuance(shared, applied, issuer, history));

        history.is_urgent |= is_urgent;
        if is_urgent || is_emergency {
            history.skipped_hosts.extend(disconnected.iter().cloned());
        }
    }
}

/// Returns whether the server of a pending issuer cannot sign, and is not a follower that has just joined.
fn interrupts_issuance(shared: &RunContext, applied: &AppliedEntry, new: &Issuer, history: &IssuerHistory) -> bool {
    let state = &applied.before;
    let Some(root) = state.roots().mesh().active().filter(|root| root.material.id == new.root) else { return false };

    let is_leader =
        running_server(shared, history.datacenter, new.node).is_some_and(|server| *server.host == *applied.host);
    let had_issuer = state.issuance().issuers().any(|old| old.node == new.node && old.id != new.id);

    (is_leader || had_issuer || history.recorded_at < root.phase_since)
        && !servers_that_sign(shared, applied, new, history).contains(&new.node)
}

/// Records whether the root and the issuers that may sign from this entry on had to wait for the subscribers.
pub(in crate::invariants) fn record_exemptions(
    shared: &RunContext,
    model: &mut CrlModel,
    applied: &AppliedEntry,
    is_detached: bool,
) {
    let before = &applied.before;
    let after = &applied.after;
    let [was_active, active] = [before, after].map(|state| state.roots().mesh().active().map(|root| root.material.id));
    let is_enforced = model.verifiers.values().any(Verifier::is_protected);

    let activated = active.filter(|_| active != was_active && after.cluster().primary().is_none());
    if let Some(root) = activated.and_then(|id| before.roots().mesh().find(&id)) {
        let must_wait = must_rotation_wait(before, root, after.now());
        if is_enforced && must_wait {
            shared.mark(CoveragePoint::RotationWaitedForCrls);
        } else {
            model.exempt_roots.insert(root.material.id);
        }

        // An issuer that was released early signs only from this activation on, so it shares the root's exemption.
        for issuer in model.issuers.values_mut().filter(|issuer| issuer.root == root.material.id) {
            issuer.is_exempt |= issuer.missed_subscribers && !must_wait;
        }
    }

    let has_subscribers = before.revocation().has_crl_subscribers(before.cluster())
        || model.states.values().any(|state| state.revocation().has_crl_subscribers(state.cluster()));
    let could_sign = |issuer: &Issuer| before.issuance().issuer(&issuer.id).is_some_and(|old| may_sign(before, old));
    for issuer in after.issuance().issuers().filter(|issuer| may_sign(after, issuer) && !could_sign(issuer)) {
        let history = model.issuers.get_mut(&issuer.id).expect("the model has every issuer of the entry");
        let is_under_active_root = was_active == Some(issuer.root);
        let is_exempt = if is_under_active_root {
            !must_issuer_wait(shared, applied, issuer, history)
        } else {
            // A recovered secondary gets its first issuer before it replicates an activation that its backup lacks.
            let mut active_roots = model.states.values().filter_map(|state| state.roots().mesh().active());
            let is_first = !before.issuance().issuers().any(|old| may_sign(before, old));
            (is_first && active_roots.any(|root| root.material.id == issuer.root))
                || (active == Some(issuer.root) && model.exempt_roots.contains(&issuer.root))
        };
        // A verifier that subscribes later must start with a complete set.
        history.is_exempt = is_detached || (is_exempt && has_subscribers);

        let is_known = |other| {
            before
                .revocation()
                .subscribed_datacenters(before.cluster())
                .any(|(name, _)| name.as_str() == datacenter_name(other))
        };
        let mut others = model.states.iter().filter(|(other, _)| **other != history.datacenter);
        history.missed_subscribers =
            others.any(|(other, state)| state.revocation().crls().is_started() && !is_known(*other));

        let text = format!("issuer {} under {} may sign; exempt: {}", issuer.id, issuer.root, history.is_exempt);
        shared.note(&applied.host, Kind::State, text);
        if is_enforced && is_under_active_root && !history.is_exempt {
            shared.mark(CoveragePoint::IssuerWaitedForCrls);
        }
    }
}

fn may_sign(state: &State, issuer: &Issuer) -> bool {
    issuer.phase == IssuerPhase::Live && !state.revocation().crls().is_pending(&issuer.id)
}

fn must_rotation_wait(state: &State, new: &Root, now: Timestamp) -> bool {
    let Some((rotation, old)) = state.roots().rotation().zip(state.roots().mesh().active()) else { return false };
    let wait = if is_emergency(state, now) { EMERGENCY_WAIT } else { rotation.ack_timeout };
    !state.overrides_meshes(rotation) && now < old.material.not_after && now < new.phase_since.plus(wait)
}

fn must_issuer_wait(shared: &RunContext, applied: &AppliedEntry, new: &Issuer, history: &IssuerHistory) -> bool {
    let signers = servers_that_sign(shared, applied, new, history);
    let wait = if signers.contains(&new.node) {
        HOUR * 24
    } else if history.is_urgent {
        EMERGENCY_WAIT
    } else {
        HOUR
    };

    !signers.is_empty() && applied.after.now() < history.recorded_at.plus(wait)
}

/// Returns the reachable servers that can sign under the root of `new` without it.
fn servers_that_sign(
    shared: &RunContext,
    applied: &AppliedEntry,
    new: &Issuer,
    history: &IssuerHistory,
) -> Vec<NodeId> {
    let state = &applied.before;
    let now = applied.after.now();
    let siblings = || state.issuance().issuers().filter(|issuer| issuer.root == new.root);

    let is_usable = |old: &Issuer| {
        // A server replaces an issuer before its renewal time only if it is drained or unusable.
        let is_replaced = siblings().any(|sibling| sibling.node == old.node && sibling.created > old.created);
        may_sign(state, old)
            && old.not_after >= now.plus(state.roots().ca_config().config.leaf_ttl)
            && !(is_replaced && now < issuer_renewal_time(old) && !state.revocation().is_issuer_drained(&old.id))
            && (shared.clock.micros() < UNREACHABLE_AFTER_MICROS
                || is_reachable(shared, history.datacenter, old.node, &applied.host))
    };

    siblings().filter(|old| is_usable(old)).map(|old| old.node).collect()
}

fn is_reachable(shared: &RunContext, datacenter: usize, node: NodeId, leader: &str) -> bool {
    running_server(shared, datacenter, node).is_some_and(|server| {
        let is_linked = shared.is_open(leader, &server.host) && shared.is_open(&server.host, leader);
        server.host == leader
            || (is_linked && shared.disturbed_at(&server.host) + RECONNECT_MICROS < shared.clock.micros())
    })
}

#[cfg(test)]
mod tests {
    use carrack_authority::id::KeyId;

    use super::*;
    use crate::invariants::testing::InvariantFixture;

    const ISSUER: KeyId = KeyId([1; 20]);
    const ROOT: KeyId = KeyId([2; 20]);

    fn checked(loaded: &[KeyId], loaded_earlier: &[KeyId], is_exempt: bool) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut model = CrlModel::default();
        let issuer = IssuerHistory::new(0, ROOT, Timestamp(0));
        model.issuers.insert(ISSUER, IssuerHistory { leaves_expire_at: Timestamp(1), is_exempt, ..issuer });

        let verifier = model.verifiers.entry("agent".into()).or_default();
        verifier.crls.extend(loaded.iter().map(|signer| (*signer, [].into())));
        verifier.seen.extend(loaded_earlier.iter().map(|signer| (*signer, 0)));

        check(fixture.context().shared, &model);
        fixture
    }

    #[test]
    fn detects_a_missing_crl_of_the_issuer_or_the_root() {
        checked(&[ISSUER, ROOT], &[], false).assert_holds();
        checked(&[ISSUER], &[], false).assert_violated(NAME);
        checked(&[ROOT], &[], false).assert_violated(NAME);
    }

    #[test]
    fn an_exemption_ends_once_the_crl_is_loaded() {
        checked(&[ROOT], &[], true).assert_holds();
        checked(&[ROOT], &[ISSUER], true).assert_violated(NAME);
    }
}
