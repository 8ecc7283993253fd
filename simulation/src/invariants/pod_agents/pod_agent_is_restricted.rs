//! Invariant: a pod agent never obtains an identity through `LogIn` or `LogInPod`. This also holds after it has joined
//! with a new key, after its server has loaded a snapshot, and after it was removed.

use tonic::{Code, Status};

use crate::{
    coverage::CoveragePoint,
    world::{injected_pod::InjectedPod, shared::RunContext},
};

const NAME: &str = "pod_agent_is_restricted";

/// Checks a server's response to one of the two RPCs.
pub(crate) fn check(shared: &RunContext, pod: InjectedPod, rpc: &str, response: Result<(), Status>) {
    match response {
        Ok(()) => shared.violate(NAME, format!("the agent of the pod {} obtained a token through {rpc}", pod.name())),
        Err(status) if status.code() == Code::PermissionDenied => shared.mark(CoveragePoint::PodAgentLoginRefused),
        Err(_) => shared.count_operation("login through a pod agent", false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_successful_login() {
        let fixture = InvariantFixture::new();
        check(&fixture.shared, InjectedPod(0), "LogIn", Err(Status::permission_denied("")));
        fixture.assert_holds();

        check(&fixture.shared, InjectedPod(0), "LogIn", Ok(()));
        fixture.assert_violated(NAME);
    }
}
