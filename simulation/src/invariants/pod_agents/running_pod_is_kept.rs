//! Invariant: a running pod never loses its agent or a token, even if that agent is disconnected and the Kubernetes API
//! server fails. Only an agent whose pod's token was refused may delete its own login.

use super::pod_model::PodRecords;
use crate::{
    coverage::CoveragePoint,
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::{PRIMARY, injected_pod::InjectedPod, kubernetes::PodState, shared::RunContext},
};

const NAME: &str = "running_pod_is_kept";

pub(crate) struct RunningPodIsKept;

impl Invariant for RunningPodIsKept {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for pod in InjectedPod::all().filter(|_| context.shared.scenario.has_pod_agents) {
            let before = PodRecords::count(&applied.before, pod);
            let after = PodRecords::count(&applied.after, pod);
            check_change(context.shared, pod, before, after);
        }
    }
}

fn check_change(shared: &RunContext, pod: InjectedPod, before: PodRecords, after: PodRecords) {
    let is_removed = after.agents < before.agents;
    let may_log_out = shared.kubernetes.pod(PRIMARY, &pod.name()).is_some_and(|scheduled| scheduled.was_token_revoked);

    match pod.state(shared) {
        Some(PodState::Running) if is_removed || (after.tokens < before.tokens && !may_log_out) => {
            shared.violate(NAME, format!("the running pod {} had {before:?}, and now has {after:?}", pod.name()));
        }
        Some(PodState::Stopping) if is_removed => shared.mark(CoveragePoint::PodAgentLeft),
        _ if is_removed => shared.mark(CoveragePoint::PodAgentRemoved),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    fn remove_agent(state: PodState) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let pod = InjectedPod(0);
        fixture.shared.kubernetes.schedule_pod(PRIMARY, &pod.name(), "web", "node");
        fixture.shared.kubernetes.set_pod_state(PRIMARY, &pod.name(), state);

        let empty = PodRecords::default();
        check_change(&fixture.shared, pod, PodRecords { agents: 1, ..empty }, empty);
        fixture
    }

    #[test]
    fn detects_the_removal_of_a_running_pods_agent() {
        remove_agent(PodState::Finished).assert_holds();
        remove_agent(PodState::Running).assert_violated(NAME);
    }
}
