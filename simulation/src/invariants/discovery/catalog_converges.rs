//! Invariant: after the faults end, every server's catalog has exactly the live registrations and their health, and
//! every proxy uses exactly the healthy ones.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{State, catalog::CheckStatus};
use tokio::time::{Instant, sleep};

use super::catalog_model::{CatalogModel, Registration};
use crate::{
    coverage::CoveragePoint,
    world::{
        PRIMARY,
        shared::{RunContext, Violation},
    },
};

const NAME: &str = "catalog_converges";

/// The time for an election, for the agents to reconnect, and for a restarted agent's 30 s wait for its programs.
const CONVERGES_WITHIN: Duration = Duration::from_secs(90);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the catalog has converged. Call this when the last fault ends.
pub(crate) async fn check(shared: &RunContext) -> Result<(), Violation> {
    let deadline = Instant::now() + CONVERGES_WITHIN;

    while let Err(difference) = check_once(shared) {
        if Instant::now() > deadline {
            let text = format!("{} s after the last fault, {difference}", CONVERGES_WITHIN.as_secs());
            return Err(Violation { invariant: NAME.into(), text });
        }
        sleep(CHECK_INTERVAL).await;
    }

    shared.mark(CoveragePoint::CatalogConverged);
    Ok(())
}

fn check_once(shared: &RunContext) -> Result<(), String> {
    let model = &shared.workload_record().discovery;

    for server in shared.members(PRIMARY) {
        let context = server.context().ok_or_else(|| format!("{} is down", server.host))?;
        let comparison = compare_catalog(model, &context.replica.state().state);
        comparison.map_err(|difference| format!("the catalog of {} {difference}", server.host))?;
    }

    for agent in shared.agents.values() {
        if !model.lists.keys().any(|(node, _)| *node == agent.name) {
            return Err(format!("the proxy on {} has not started", agent.name));
        }
    }

    compare_lists(model)
}

fn compare_catalog(model: &CatalogModel, state: &State) -> Result<(), String> {
    if let Some(node) = state.catalog().nodes().find(|node| node.disconnected_at.is_some()) {
        return Err(format!("marks {} as disconnected", node.name));
    }

    let mut missing: BTreeMap<_, _> = model.live.iter().collect();
    for stored in state.catalog().instances() {
        let registration = Registration::from_definition(stored.node.as_str(), &stored.instance.definition);
        let status = stored.instance.status();

        let is_healthy = missing.remove(&registration).ok_or_else(|| format!("still has {registration:?}"))?;
        if *is_healthy != (status == CheckStatus::Passing) {
            return Err(format!("has the outdated status {} for {registration:?}", status.as_str()));
        }
    }

    missing.keys().next().map_or(Ok(()), |registration| Err(format!("lacks {registration:?}")))
}

pub(super) fn compare_lists(model: &CatalogModel) -> Result<(), String> {
    for ((node, service), ports) in &model.lists {
        let expected = model.healthy_ports(service);
        if *ports != expected {
            return Err(format!("the proxy on {node} uses the ports {ports:?} for {service}, instead of {expected:?}"));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_missing_instance_and_a_critical_one_in_use() {
        let web = Registration { node: "a".into(), service: "web".into(), port: 1, mesh_service: Some("web".into()) };
        let mut model = CatalogModel::default();
        assert_eq!(compare_catalog(&model, &State::default()), Ok(()));

        model.live.insert(web.clone(), true);
        model.lists.insert(("b".into(), "web".into()), [1].into());
        assert!(compare_catalog(&model, &State::default()).is_err());
        assert_eq!(compare_lists(&model), Ok(()));

        model.live.insert(web, false);
        assert!(compare_lists(&model).is_err());
    }
}
