//! Invariant: after the faults are healed, every verifier's CRLs list the revoked leaves and omit the revoked issuers
//! and removed roots (docs/internals/crls.md). A revoked leaf is exempt if its issuer's server is down or has lost its
//! disk. At no time does a verifier load a withdrawn CRL again after it has dropped it. A root's CRL lists its
//! withdrawn issuers.

use carrack_authority::{State, id::KeyId};

use crate::{
    coverage::CoveragePoint,
    invariants::crl_model::{CrlModel, LoadedCrls, Verifier, running_server},
    world::shared::RunContext,
};

pub(crate) const NAME: &str = "crls_converge";

/// Checks that the `new` CRLs of the verifier on `host` bring back no withdrawn CRL.
pub(in crate::invariants) fn check_reload(
    shared: &RunContext,
    model: &CrlModel,
    host: &str,
    datacenter: usize,
    new: &LoadedCrls,
) {
    let Some((verifier, state)) = model.verifiers.get(host).zip(model.states.get(&datacenter)) else { return };
    for signer in verifier.seen.keys().filter(|signer| is_withdrawn(model, state, signer)) {
        match (verifier.crls.contains_key(signer), new.contains_key(signer)) {
            (true, false) => shared.mark(CoveragePoint::CrlWithdrawn),
            (false, true) => shared.violate(NAME, format!("{host} has loaded the withdrawn CRL of {signer} again")),
            _ => {}
        }
    }
}

/// Returns an error that describes the first verifier that has not converged yet.
pub(crate) fn check(shared: &RunContext) -> Result<(), String> {
    let workload_record = shared.workload_record();
    for (host, verifier) in &workload_record.crls.verifiers {
        let datacenter = shared.agents[host].datacenter;
        let state = workload_record
            .crls
            .states
            .get(&datacenter)
            .filter(|_| !workload_record.takeover.detached.contains(&datacenter));
        // A datacenter refuses its first subscriber while an unreachable server's issuer has no CRL.
        if let Some(state) = state.filter(|state| state.revocation().crls().is_started() || !verifier.crls.is_empty()) {
            check_verifier(shared, &workload_record.crls, verifier, state).map_err(|text| format!("{host} {text}"))?;
        }
    }
    Ok(())
}

fn check_verifier(shared: &RunContext, model: &CrlModel, verifier: &Verifier, state: &State) -> Result<(), String> {
    if let Some(signer) = verifier.crls.keys().find(|signer| is_withdrawn(model, state, signer)) {
        return Err(format!("still has the withdrawn CRL of {signer}"));
    }

    for (issuer, _) in state.revocation().withdrawn_issuers() {
        if verifier.crls.get(&issuer.root).is_some_and(|listed| !listed.contains(&issuer.serial)) {
            return Err(format!("has a CRL of root {} that omits the withdrawn issuer {}", issuer.root, issuer.id));
        }
    }

    for (history, [id, root]) in model.issuers_in_use() {
        let issuer = model.states.get(&history.datacenter).and_then(|home| home.issuance().issuer(&id));
        let server = issuer.and_then(|issuer| running_server(shared, history.datacenter, issuer.node));
        if !server.is_some_and(|server| server.is_core() || shared.scenario.has_takeover) {
            continue;
        }

        verifier.crls.get(&root).ok_or_else(|| format!("has no CRL of root {root}"))?;
        let listed = verifier.crls.get(&id).ok_or_else(|| format!("has no CRL of issuer {id}"))?;

        let is_due = |(issuer, not_after): &(KeyId, _)| *issuer == id && model.latest_time < *not_after;
        let revocations = state.revocation().revoked_leaves().all();
        for revoked in revocations.filter(|revoked| model.leaves.get(&revoked.serial).is_some_and(is_due)) {
            if !listed.contains(&revoked.serial) {
                return Err(format!("has a CRL of issuer {id} that omits the revoked leaf {}", revoked.serial));
            }
            shared.mark(CoveragePoint::CrlListedLeaf);
        }
    }

    Ok(())
}

/// Returns whether `signer` is a revoked issuer, a removed root, or an issuer under a removed root.
fn is_withdrawn(model: &CrlModel, state: &State, signer: &KeyId) -> bool {
    let root = model.issuers.get(signer).map_or(signer, |issuer| &issuer.root);
    state.revocation().rejects_issuer(signer)
        || (model.withdrawn.contains(root) && state.roots().mesh().find(root).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_removed_roots_crl_that_stays_or_returns() {
        let fixture = InvariantFixture::new();
        let mut model = CrlModel::default();
        let root = KeyId([1; 20]);
        let shared = fixture.context().shared;
        let crls = LoadedCrls::from([(root, [].into())]);

        let outdated = Verifier { crls: crls.clone(), ..Verifier::default() };
        assert!(check_verifier(shared, &model, &outdated, &State::default()).is_ok());

        model.withdrawn.insert(root);
        assert!(check_verifier(shared, &model, &outdated, &State::default()).is_err());

        model.states.insert(0, State::default());
        model.verifiers.entry("agent".into()).or_default().seen.insert(root, 0);
        check_reload(shared, &model, "agent", 0, &LoadedCrls::new());
        fixture.assert_holds();

        check_reload(shared, &model, "agent", 0, &crls);
        fixture.assert_violated(NAME);
    }
}
