//! The socket's `Deregister` call, with which one process withdraws another's registration.
//!
//! Both must share a login, so the call needs no permission check and works while the servers are down. The registrant
//! remembers the withdrawal, which therefore survives a restart of the agent.

use std::time::Duration;

use carrack_base::local_sockets::Caller;
use carrack_proto::catalog::{DeregisterRequest, Deregistered, Registration};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::oneshot, time::timeout};
use tonic::Status;

const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The request to a `Register` stream to withdraw its registration.
pub(super) struct Withdrawal(oneshot::Sender<()>);

impl Withdrawal {
    pub(super) fn confirm(self) {
        // The caller of `Deregister` may have stopped waiting.
        let _ = self.0.send(());
    }
}

struct Registrant {
    login: Caller,
    service: String,
    address: Option<String>,
    port: u32,
    withdrawal: oneshot::Sender<Withdrawal>,
}

impl Registrant {
    fn matches(&self, login: &Caller, request: &DeregisterRequest) -> bool {
        self.login == *login
            && request.service.as_ref().is_none_or(|service| *service == self.service)
            && (request.address.is_none() || request.address == self.address)
            && request.port.is_none_or(|port| port == self.port)
    }
}

/// The open `Register` streams. Each holds an instance, so `INSTANCES_PER_AGENT_MAX` bounds the list.
#[derive(Default)]
pub(super) struct Registrants(Mutex<Vec<Registrant>>);

impl Registrants {
    /// Lists a registration until the returned receiver is dropped.
    pub(super) fn add(&self, login: Caller, registration: &Registration) -> oneshot::Receiver<Withdrawal> {
        let Registration { service, address, port, .. } = registration.clone();
        let (withdrawal, receiver) = oneshot::channel();

        self.lock_open().push(Registrant { login, service, address, port, withdrawal });
        receiver
    }

    pub(super) async fn withdraw(&self, login: &Caller, request: &DeregisterRequest) -> Result<Deregistered, Status> {
        let Registrant { service, withdrawal, .. } = self.take_only_match(login, request)?;
        let closed = || Status::unavailable("the registration's stream closed before the proxy confirmed");

        let (confirmation, confirmed) = oneshot::channel();
        withdrawal.send(Withdrawal(confirmation)).map_err(|_| closed())?;

        match timeout(CONFIRMATION_TIMEOUT, confirmed).await {
            Ok(Ok(())) => Ok(Deregistered { service }),
            Ok(Err(_)) => Err(closed()),
            Err(_) => Err(Status::aborted(format!(
                "the proxy of {service} did not confirm the withdrawal, so it may register again; stop the proxy"
            ))),
        }
    }

    fn take_only_match(&self, login: &Caller, request: &DeregisterRequest) -> Result<Registrant, Status> {
        let mut registrants = self.lock_open();
        let mut positions = (0..registrants.len()).filter(|position| registrants[*position].matches(login, request));

        match (positions.next(), positions.next()) {
            (Some(position), None) => Ok(registrants.swap_remove(position)),
            (Some(_), Some(_)) => Err(Status::failed_precondition(
                "the caller has several registrations; select one with --service or --listen",
            )),
            (None, _) => Err(Status::not_found("the caller has no matching registration")),
        }
    }

    fn lock_open(&self) -> MutexGuard<'_, Vec<Registrant>> {
        let mut registrants = self.0.lock();
        registrants.retain(|registrant| !registrant.withdrawal.is_closed());
        registrants
    }
}

#[cfg(test)]
mod tests {
    use carrack_base::cgroup::Workload;
    use tonic::Code;

    use super::*;

    fn user(uid: u32) -> Caller {
        Caller { uid, ..Caller::default() }
    }

    fn pod(uid: &str) -> Caller {
        Caller { workload: Workload::Pod { uid: uid.into(), container: String::new() }, ..Caller::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_withdraws_only_the_registrations_of_its_own_login() {
        let registrants = Registrants::default();
        let request = DeregisterRequest::default();
        let _of_user = registrants.add(user(1000), &Registration::default());
        let of_pod = registrants.add(pod("a"), &Registration::default());

        for stranger in [user(0), user(1001), pod("b")] {
            assert_eq!(registrants.withdraw(&stranger, &request).await.unwrap_err().code(), Code::NotFound);
        }

        tokio::spawn(async { of_pod.await.unwrap().confirm() });
        registrants.withdraw(&pod("a"), &request).await.unwrap();

        // This registrant never confirms.
        assert_eq!(registrants.withdraw(&user(1000), &request).await.unwrap_err().code(), Code::Aborted);
    }
}
