//! The sign-in in which the person enters a code in a browser on another machine (RFC 8628).

use carrack_authority::spiffe::Name;
use carrack_client::{
    oidc::{DeviceAuthorization, DevicePending, DevicePollRequest, DeviceRequest},
    value::Secret,
};
use carrack_integrations::auth::oidc::{DevicePoll, SLOW_DOWN_STEP};
use serde::{Deserialize, Serialize};

use super::{
    CompletedSignIn, admit, complete,
    state::{Flow, STATE_TTL, SignInRequest, SignInState},
};
use crate::service::{ServiceError, Session, login::parse_method_name};

#[derive(Serialize, Deserialize)]
struct DeviceFlow {
    device_code: Secret,
    /// The PKCE verifier.
    verifier: Secret,
    interval_seconds: u64,
}

impl Flow for DeviceFlow {
    const KIND: &'static [u8] = b"device";
    /// A device code alone can have 2 KiB.
    const STATE_BYTES_MAX: usize = 4096;
}

/// The result of one poll.
pub enum PollOutcome {
    Pending(DevicePending),
    Complete(Box<CompletedSignIn>),
}

/// Returns the code that the person enters. `namespace` chooses among the namespaces of the person's grants.
pub async fn start(
    session: &dyn Session,
    body: DeviceRequest,
    namespace: Option<Name>,
) -> Result<DeviceAuthorization, ServiceError> {
    admit(session)?;
    let name = parse_method_name(body.auth_method.as_deref())?;
    let (mut request, method) = SignInRequest::start(session, &name, namespace, body.meta).await?;

    let server = session.server();
    let authorization = server.login.sign_in.providers.start_device_flow(&name, &method.settings).await;
    let authorization = authorization.map_err(|error| method.record_failure(server, &error))?;

    let lifetime = authorization.expires_in.min(STATE_TTL);
    request.expires_at = session.now().plus(lifetime);
    let interval_seconds = authorization.interval.as_secs();
    let verifier = Secret::from(authorization.verifier);
    let flow = DeviceFlow { device_code: authorization.device_code.into(), verifier, interval_seconds };

    Ok(DeviceAuthorization {
        state: SignInState { request, flow }.seal(server)?.into(),
        user_code: authorization.user_code,
        verification_uri: authorization.verification_uri,
        interval: interval_seconds,
        expires_in: lifetime.as_secs(),
    })
}

/// Queries the provider once, and creates the token if the person has approved the sign-in.
pub async fn poll(session: &dyn Session, body: &DevicePollRequest) -> Result<PollOutcome, ServiceError> {
    admit(session)?;
    let server = session.server();
    let mut state = SignInState::<DeviceFlow>::open(server, body.state.as_ref())?;
    let method = state.request.resume(session).await?;

    let name = &state.request.method;
    let device_code = state.flow.device_code.expose();
    let verifier = state.flow.verifier.expose();
    let providers = &server.login.sign_in.providers;
    let polled = providers.poll_device_flow(name, &method.settings, device_code, verifier, || server.now()).await;

    match polled.map_err(|error| method.record_failure(server, &error))? {
        DevicePoll::Approved(person) => {
            method.record_success(server);
            let sign_in = complete(session, state.request, person).await?;
            return Ok(PollOutcome::Complete(Box::new(sign_in)));
        }
        DevicePoll::SlowDown => state.flow.interval_seconds += SLOW_DOWN_STEP.as_secs(),
        DevicePoll::Pending => {}
    }

    session.trail().set_pending();
    Ok(PollOutcome::Pending(DevicePending { state: state.seal(server)?.into(), interval: state.flow.interval_seconds }))
}
