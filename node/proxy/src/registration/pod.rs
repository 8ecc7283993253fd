//! `--follow-pod`: makes the health check follow the pod's readiness and its Services.

use std::{future::pending, str::FromStr, time::Duration};

use carrack_authority::catalog::CheckStatus;
use carrack_proto::catalog::PodState;
use tokio::{sync::watch, time::timeout};

use super::check::{ApplicationCheck, CheckResult};
use crate::application::Reached;

/// How long the first check waits for the pod's state. A replica would otherwise get its primary's clients briefly.
const FIRST_STATE_TIMEOUT: Duration = Duration::from_secs(2);

/// When the pod's readiness replaces the proxy's own check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowPod {
    Always,
    /// From the time at which the pod is first ready. A rollout removes an old pod as soon as the new one is ready, so
    /// clients should learn of the new one earlier.
    OnceReady,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected always or once-ready")]
pub struct InvalidFollowPod;

impl FromStr for FollowPod {
    type Err = InvalidFollowPod;

    fn from_str(text: &str) -> Result<Self, InvalidFollowPod> {
        match text {
            "always" => Ok(Self::Always),
            "once-ready" => Ok(Self::OnceReady),
            _ => Err(InvalidFollowPod),
        }
    }
}

/// The check that applies to a state of the pod.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    OwnCheck,
    /// Kubernetes would send clients to the pod, for this reason.
    CheckPort(String),
    Critical(String),
}

pub(crate) struct PodHealth {
    /// The last state, or `None` if none has ever arrived.
    states: watch::Receiver<Option<PodState>>,
    follows_readiness: bool,
    /// The last check of the port, if it has reached the application only on the pod's address.
    pod_address_check: Option<CheckResult>,
}

impl PodHealth {
    pub(crate) fn new(mode: FollowPod, states: watch::Receiver<Option<PodState>>) -> Self {
        Self { states, follows_readiness: mode == FollowPod::Always, pod_address_check: None }
    }

    pub(super) async fn wait_for_first_state(&mut self) {
        // Servers that cannot watch the pod never send one.
        let _ = timeout(FIRST_STATE_TIMEOUT, self.states.wait_for(Option::is_some)).await;
    }

    pub(super) async fn changed(&mut self) {
        if self.states.changed().await.is_err() {
            pending::<()>().await;
        }
    }

    /// `is_up` says whether the last connection of a client has reached the application.
    pub(super) async fn check(&mut self, application: &ApplicationCheck, is_up: bool) -> CheckResult {
        let earlier = self.pod_address_check.take().filter(|_| is_up);
        let reason = match self.decide() {
            Decision::OwnCheck => return application.run().await,
            Decision::Critical(output) => return CheckResult { status: CheckStatus::Critical, output },
            Decision::CheckPort(reason) => reason,
        };

        // MySQL would block the pod's address, and thus every client, after repeated empty connections from it.
        let (result, reached) = match earlier {
            Some(result) => (result, Some(Reached::PodAddress)),
            None => application.check_port().await,
        };
        if reached == Some(Reached::PodAddress) {
            self.pod_address_check = Some(result.clone());
        }

        CheckResult { output: format!("{reason}; {}", result.output), ..result }
    }

    fn decide(&mut self) -> Decision {
        let Some(state) = self.states.borrow_and_update().clone() else { return Decision::OwnCheck };
        self.follows_readiness |= state.is_ready;

        if !state.is_selected {
            let service = state.service.unwrap_or_default();
            return Decision::Critical(format!(
                "the Service `{service}` decides which pods of this service account serve, and does not select this pod"
            ));
        }
        if !self.follows_readiness {
            return Decision::OwnCheck;
        }
        if !state.is_ready {
            return Decision::Critical("the pod is not ready in Kubernetes".into());
        }

        Decision::CheckPort(match state.service {
            Some(service) => format!("the pod is ready, and the Service `{service}` selects it"),
            None => "the pod is ready".into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::ConnectionRefused;

    use super::*;
    use crate::{
        RegistrationOptions,
        application::tests::{LOOPBACK, POD_IP, network},
    };

    #[tokio::test]
    async fn the_pods_address_is_checked_again_only_after_a_client_has_failed() {
        let refused = |address| (address, Some(ConnectionRefused));
        let network = network(&[refused(LOOPBACK), (POD_IP, None), refused(LOOPBACK), refused(POD_IP)]);

        let inbound = ("0.0.0.0:1".parse().unwrap(), format!("{LOOPBACK}:3306"));
        let settings = RegistrationOptions::default().validate(Some(&inbound)).unwrap();
        let application = ApplicationCheck::new(&network, &settings, &[POD_IP.parse().unwrap()]);

        let ready = PodState { is_ready: true, is_selected: true, ..PodState::default() };
        let mut health = PodHealth::new(FollowPod::Always, watch::channel(Some(ready)).1);
        for _ in 0..3 {
            assert_eq!(health.check(&application, true).await.status, CheckStatus::Passing);
        }
        assert_eq!(health.check(&application, false).await.status, CheckStatus::Critical);
    }

    /// Returns the decision after each pair of readiness and selection, starting with the one without a state.
    fn decisions(mode: FollowPod, states: &[(bool, bool)]) -> Vec<&'static str> {
        let (sender, receiver) = watch::channel(None);
        let mut health = PodHealth::new(mode, receiver);
        let mut decide = || match health.decide() {
            Decision::OwnCheck => "own",
            Decision::CheckPort(_) => "port",
            Decision::Critical(_) => "critical",
        };

        let mut decisions = vec![decide()];
        for &(is_ready, is_selected) in states {
            sender.send_replace(Some(PodState { is_ready, is_selected, ..PodState::default() }));
            decisions.push(decide());
        }
        decisions
    }

    #[test]
    fn the_own_check_applies_without_a_state_and_optionally_until_the_pod_is_first_ready() {
        let states = [(false, true), (true, true), (false, true)];

        assert_eq!(decisions(FollowPod::Always, &states), ["own", "critical", "port", "critical"]);
        assert_eq!(decisions(FollowPod::OnceReady, &states), ["own", "own", "port", "critical"]);
    }

    #[test]
    fn a_pod_that_is_not_selected_never_serves() {
        assert_eq!(decisions(FollowPod::OnceReady, &[(false, false), (true, false)]), ["own", "critical", "critical"]);
    }
}
