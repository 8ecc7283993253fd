//! Invariant: a pod agent that restarts during an outage of the API server resumes its login. It gives the login up if
//! the pod's token is refused afterward, and never resumes one after a refusal.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::world::{
    injected_pod::InjectedPod,
    shared::{RunContext, Violation},
};

pub(crate) const NAME: &str = "login_resumes_only_in_outage";

/// Long enough for several logins to time out.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Checks that the pod's proxy has registered with the running agent, which needs a login.
pub(crate) fn check_logged_in(shared: &RunContext, pod: InjectedPod) -> Result<(), String> {
    let caches = pod.agent(shared).caches().ok_or("the agent does not run")?;
    if caches.registry.instances().is_empty() {
        return Err(format!("the proxy of {} has no login", pod.name()));
    }
    Ok(())
}

/// Checks that the agent has no login left, and reports the refusal.
pub(crate) fn check_refused(shared: &RunContext, pod: InjectedPod) -> Result<(), String> {
    let caches = pod.agent(shared).caches().ok_or("the agent does not run")?;
    if caches.followed.own_pod().login_refusals().borrow().is_none() {
        return Err(format!("the token of {} is refused, but its agent does not report that", pod.name()));
    }
    Ok(())
}

pub(crate) async fn check_stays_logged_out(shared: &RunContext, pod: InjectedPod) -> Result<(), Violation> {
    let end = Instant::now() + OBSERVATION_PERIOD;

    while Instant::now() < end {
        if check_logged_in(shared, pod).is_ok() {
            let text = format!("the agent of {} resumed its login after a refusal", pod.name());
            return Err(Violation { invariant: NAME.into(), text });
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
