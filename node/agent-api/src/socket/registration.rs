//! The socket's `Register` stream, which keeps a proxy or a gateway in the catalog until the caller closes it.
//!
//! The agent checks permissions only when the stream opens. An instance outlives its token, and an outage of the
//! servers never closes the stream.

use std::{
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use async_stream::{stream, try_stream};
use carrack_agent::catalog::{
    Lease, LeaseState, LocalInstance, RegisterError, ReportError, maintenance::validate_with_maintenance,
};
use carrack_authority::{
    catalog::{
        Check, CheckKind, CheckStatus, Definition, GATEWAY_SERVICE, Instance, InstanceKind, ProxyTarget, SIDECAR_SUFFIX,
    },
    spiffe::Name,
};
use carrack_base::{
    local_sockets::{Caller, REGISTERED_ADDRESS_KEY},
    log,
};
use carrack_http::rpcs::RpcStream;
use carrack_proto::catalog::{Registration, RegistrationState};
use futures::{FutureExt, Stream, StreamExt};
use tokio::{
    sync::{oneshot, watch},
    time::{sleep, timeout},
};
use tonic::{Request, Response, Status, Streaming};
use uuid::Uuid;

use super::{
    callers::IdentityError,
    deregistration::{Registrants, Withdrawal},
    identities::Identities,
    peer_caller,
};

const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between lookups of the caller's token. It paces the retries of a failed login.
const TOKEN_LOOKUP_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// How long the stream waits for a change of its token before it checks whether the token has expired.
const TOKEN_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// A check's output is truncated to this size, as in Consul.
const OUTPUT_BYTES_MAX: usize = 4 * 1024;

pub(super) async fn register(
    identities: Arc<Identities>,
    registrants: &Registrants,
    request: Request<Streaming<Registration>>,
) -> Result<Response<RpcStream<RegistrationState>>, Status> {
    let caller = peer_caller(&request)?;
    let mut messages = request.into_inner();
    let first = timeout(FIRST_MESSAGE_TIMEOUT, messages.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("the caller sent no registration in time"))??;
    let latest = first.ok_or_else(|| Status::invalid_argument("the stream closed before its first registration"))?;
    let instances = build_instances(&latest)?;

    let (secret, permissions) = identities.permissions(&caller).await?;
    for local in &instances {
        validate_with_maintenance(&local.instance).map_err(|error| map_register_error(error.into()))?;
        local.instance.definition.check_permission(&permissions.authorizer).map_err(|service| {
            Status::permission_denied(format!(
                "the calling program ({caller}) cannot register, because it lacks service:write on {service}; grant \
                 that permission with a binding rule"
            ))
        })?;
    }

    let lease = identities.api_state.registry.lease();
    let may_replace = |existing: &Definition| existing.check_permission(&permissions.authorizer).is_ok();
    lease.set(instances, secret, may_replace).map_err(map_register_error)?;

    let withdrawal = registrants.add(identities.callers.login_key(&caller), &latest);
    let announced_address = parse_address(&latest)?.or_else(|| identities.api_state.services.node_address());
    let login_refusals = identities.api_state.state_cache.own_pod().login_refusals();
    let secrets = replacement_secrets(identities, caller, secret);
    let registration =
        OpenRegistration { lease, latest, secret, announced_address, unusable_address: None, login_refusals };

    let mut response = Response::new(registration.serve(messages, secrets, withdrawal));
    if let Some(address) = announced_address {
        let value = address.to_string().parse().expect("an IP address is valid metadata");
        response.metadata_mut().insert(REGISTERED_ADDRESS_KEY, value);
    }
    Ok(response)
}

/// An authorized registration. Dropping it deregisters its instances.
struct OpenRegistration {
    lease: Lease,
    latest: Registration,
    secret: Uuid,
    /// The registered address that the caller received when the stream opened.
    announced_address: Option<IpAddr>,
    /// Set while the caller does not accept connections on its registered address.
    unusable_address: Option<SocketAddr>,
    /// Has a reason while the agent's pod cannot log in, so that its proxy rejects every client.
    login_refusals: watch::Receiver<Option<String>>,
}

impl OpenRegistration {
    /// Applies the caller's messages and new tokens, and streams each change of state.
    fn serve(
        mut self,
        messages: impl Stream<Item = Result<Registration, Status>> + Send + 'static,
        secrets: impl Stream<Item = Uuid> + Send + 'static,
        withdrawal: oneshot::Receiver<Withdrawal>,
    ) -> RpcStream<RegistrationState> {
        Box::pin(try_stream! {
            let mut messages = pin!(messages);
            let mut secrets = pin!(secrets);
            let mut withdrawal = withdrawal.fuse();
            let mut sent = None;

            let withdrawal = loop {
                let state = self.lease.state();
                if sent.as_ref() != Some(&state) {
                    self.apply_address_state(&state)?;
                    yield state_to_wire(sent.insert(state.clone()))?;
                }

                let applied = tokio::select! {
                    biased;
                    Ok(withdrawal) = &mut withdrawal => break withdrawal,
                    message = messages.next() => match message {
                        Some(message) => message.and_then(|message| self.update_health(message)),
                        None => return,
                    },
                    Some(secret) = secrets.next() => self.replace_secret(secret),
                    Ok(()) = self.login_refusals.changed() => self.update_lease(),
                    () = self.lease.wait_for_change(&state) => Ok(()),
                };
                applied?;
            };

            drop(self);
            yield RegistrationState { is_withdrawn: true, ..RegistrationState::default() };

            // The caller may have sent health updates before it received the withdrawal.
            while messages.next().await.transpose()?.is_some() {}
            withdrawal.confirm();
        })
    }

    fn update_health(&mut self, message: Registration) -> Result<(), Status> {
        self.latest.status = message.status;
        self.latest.output.clone_from(&message.output);
        if self.latest != message {
            return Err(Status::invalid_argument(
                "only `status` and `output` may change in an open registration; open a new stream",
            ));
        }

        self.update_lease()
    }

    fn replace_secret(&mut self, secret: Uuid) -> Result<(), Status> {
        self.secret = secret;
        self.update_lease()
    }

    /// Makes both instances critical while their address is unusable. The servers refuse only the sidecar.
    fn apply_address_state(&mut self, state: &LeaseState) -> Result<(), Status> {
        let unusable_address = match state {
            LeaseState::Retrying(ReportError::UnusableAddress(address)) => Some(*address),
            _ => None,
        };
        if unusable_address == self.unusable_address {
            return Ok(());
        }

        // The caller registers again, and can then listen on the new address.
        if unusable_address.is_some_and(|address| Some(address.ip()) != self.announced_address) {
            return Err(Status::unavailable("the node's address has changed; register again"));
        }

        self.unusable_address = unusable_address;
        self.update_lease()
    }

    fn update_lease(&self) -> Result<(), Status> {
        let mut registration = self.latest.clone();
        if let Some(reason) = &*self.login_refusals.borrow() {
            registration.set_status(CheckStatus::Critical.into());
            registration.output = format!("the pod's login is refused, so restart the pod: {reason}");
        }
        if let Some(address) = self.unusable_address {
            registration.set_status(CheckStatus::Critical.into());
            registration.output = ReportError::UnusableAddress(address).to_string();
        }

        // The IDs are unchanged, so the update replaces no other instance.
        self.lease.set(build_instances(&registration)?, self.secret, |_| false).map_err(map_register_error)
    }
}

/// Yields the secret of each token that replaces the caller's. The agent needs a valid token to register the instances
/// again if the servers lose them.
fn replacement_secrets(identities: Arc<Identities>, caller: Caller, mut secret: Uuid) -> impl Stream<Item = Uuid> {
    stream! {
        loop {
            // The lookup follows both a change and a timeout.
            let change = identities.api_state.state_cache.wait_for_permission_change(secret);
            let _ = timeout(TOKEN_CHANGE_TIMEOUT, change).await;

            match identities.permissions(&caller).await {
                Ok((current, _)) if current == secret => {}
                Ok((current, _)) => {
                    secret = current;
                    yield current;
                }
                Err(IdentityError::Denied(reason) | IdentityError::Unavailable(reason)) => {
                    log::debug!(%caller, reason, "cannot refresh the token of a registration; retrying");
                }
            }

            sleep(TOKEN_LOOKUP_INTERVAL_MIN).await;
        }
    }
}

/// Returns a gateway's instance, or the instances of an application and its sidecar.
fn build_instances(registration: &Registration) -> Result<Vec<LocalInstance>, Status> {
    let listener = listener_definition(registration)?;
    let check_kind = registration.check().into();

    if registration.is_gateway {
        if listener.service.as_str() != GATEWAY_SERVICE {
            return Err(Status::invalid_argument(format!("the `service` of a gateway must be {GATEWAY_SERVICE}")));
        }

        let gateway = Definition { kind: InstanceKind::Gateway, ..listener };
        return Ok(vec![with_check(gateway, check_kind, registration)]);
    }

    let port = parse_port("application_port", registration.application_port)?;
    let application = Definition { port, ..listener.clone() };
    let sidecar = Definition {
        id: format!("{}{SIDECAR_SUFFIX}", listener.id).into(),
        service: parse_service("sidecar service", &format!("{}{SIDECAR_SUFFIX}", listener.service))?,
        kind: InstanceKind::Proxy(ProxyTarget { service: listener.service, instance: Some(listener.id) }),
        ..listener
    };

    Ok(vec![with_check(application, check_kind, registration), with_check(sidecar, CheckKind::Alias, registration)])
}

/// Returns a plain instance with the address and port of the caller's mTLS listener.
fn listener_definition(registration: &Registration) -> Result<Definition, Status> {
    let service = parse_service("service", &registration.service)?;
    let port = parse_port("port", registration.port)?;
    let address = parse_address(registration)?;

    // A service name has no colon, so two services never derive the same ID.
    let id = match address {
        Some(address) => format!("{}:{address}:{port}", service.local()),
        None => format!("{}:{port}", service.local()),
    };

    Ok(Definition {
        id: id.into(),
        service,
        kind: InstanceKind::Plain,
        address: address.map(|address| address.to_string()),
        port,
        tags: registration.tags.clone(),
        meta: registration.meta.clone().into_iter().collect(),
    })
}

fn with_check(definition: Definition, kind: CheckKind, registration: &Registration) -> LocalInstance {
    let check = Check {
        id: format!("service:{}", definition.id),
        name: format!("Service '{}' check", definition.service.local()),
        kind,
        status: registration.status().into(),
    };

    let output = &registration.output[..registration.output.floor_char_boundary(OUTPUT_BYTES_MAX)];
    let outputs = [(check.id.clone(), output.to_owned())].into();
    LocalInstance { instance: Instance { definition, checks: vec![check] }, outputs }
}

fn parse_address(registration: &Registration) -> Result<Option<IpAddr>, Status> {
    let address = registration.address.as_deref().map(str::parse).transpose();
    address.map_err(|_| Status::invalid_argument("`address` must be an IP address"))
}

fn parse_service(what: &str, text: &str) -> Result<Name, Status> {
    Name::parse_service(what, text).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn parse_port(field: &str, port: u32) -> Result<u16, Status> {
    u16::try_from(port).map_err(|_| Status::invalid_argument(format!("`{field}` must be at most 65535, but is {port}")))
}

fn state_to_wire(state: &LeaseState) -> Result<RegistrationState, Status> {
    let error = match state {
        LeaseState::Pending | LeaseState::Stored => None,
        // An error makes the caller unready, which an outage of the servers must not do. The agent logs the cause.
        LeaseState::Retrying(ReportError::Disconnected | ReportError::Failed(_)) => None,
        LeaseState::Retrying(error) => Some(error.to_string()),
        LeaseState::Superseded(key) => Some(format!(
            "a newer registration on this agent has replaced the instance {key}; if both programs keep running, give \
             each its own port or --register-address"
        )),
        LeaseState::Closed => return Err(map_register_error(RegisterError::Closed)),
    };
    Ok(RegistrationState { is_stored: *state == LeaseState::Stored, error, is_withdrawn: false })
}

fn map_register_error(error: RegisterError) -> Status {
    let message = error.to_string();
    match error {
        RegisterError::Invalid(_) => Status::invalid_argument(message),
        RegisterError::IdInUse(_) => Status::permission_denied(message),
        RegisterError::AgentFull | RegisterError::NamespaceFull(_) | RegisterError::ServiceFull(_) => {
            Status::resource_exhausted(message)
        }
        RegisterError::Closed => Status::unavailable(message),
    }
}

#[cfg(test)]
mod tests {
    use carrack_agent::catalog::Registry;
    use carrack_proto::catalog as wire;
    use futures::{FutureExt, channel::mpsc, stream::pending};
    use tonic::Code;

    use super::*;

    fn web() -> Registration {
        Registration { service: "team/web".into(), port: 8443, application_port: 8080, ..Registration::default() }
    }

    async fn open(registry: &Registry) -> (mpsc::Sender<Registration>, RpcStream<RegistrationState>) {
        let registration = OpenRegistration {
            lease: registry.lease(),
            latest: web(),
            secret: Uuid::nil(),
            announced_address: None,
            unusable_address: None,
            login_refusals: watch::channel(None).1,
        };
        registration.update_lease().unwrap();

        let (sender, messages) = mpsc::channel(1);
        let mut states = registration.serve(messages.map(Ok), pending(), oneshot::channel().1);
        assert_eq!(states.next().await.unwrap().unwrap(), RegistrationState::default());
        (sender, states)
    }

    #[test]
    fn a_proxy_has_two_instances_and_a_gateway_one() {
        let describe = |local: &LocalInstance| {
            local.instance.validate().unwrap();
            let Definition { id, service, port, .. } = &local.instance.definition;
            format!("{id} {service} {port}")
        };

        let proxy: Vec<_> = build_instances(&web()).unwrap().iter().map(describe).collect();
        assert_eq!(proxy, ["web:8443 team/web 8080", "web:8443-sidecar-proxy team/web-sidecar-proxy 8443"]);

        let address = Some("fd00::1".into());
        let gateway = Registration { service: GATEWAY_SERVICE.into(), is_gateway: true, address, ..web() };
        let gateway: Vec<_> = build_instances(&gateway).unwrap().iter().map(describe).collect();
        assert_eq!(gateway, ["mesh-gateway:fd00::1:8443 mesh-gateway 8443"]);
    }

    #[tokio::test]
    async fn a_stream_updates_health_and_deregisters_when_it_closes() {
        let registry = Registry::default();
        let (mut sender, mut states) = open(&registry).await;

        sender.try_send(Registration { status: wire::CheckStatus::Passing.into(), ..web() }).unwrap();
        assert!(states.next().now_or_never().is_none());
        let statuses: Vec<_> = registry.instances().iter().map(|local| local.instance.status()).collect();
        assert_eq!(statuses, [CheckStatus::Passing; 2]);

        drop(sender);
        assert!(states.next().await.is_none());
        assert!(registry.instances().is_empty());
    }

    #[tokio::test]
    async fn a_stream_cannot_change_its_service() {
        let (mut sender, mut states) = open(&Registry::default()).await;

        sender.try_send(Registration { service: "db".into(), ..web() }).unwrap();
        assert_eq!(states.next().await.unwrap().unwrap_err().code(), Code::InvalidArgument);
    }

    #[tokio::test]
    async fn a_shutdown_closes_the_stream_without_deregistering() {
        let registry = Registry::default();
        let (_sender, mut states) = open(&registry).await;

        registry.close();
        assert_eq!(states.next().await.unwrap().unwrap_err().code(), Code::Unavailable);

        drop(states);
        assert_eq!(registry.instances().len(), 2);
    }
}
