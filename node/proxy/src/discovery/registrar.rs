//! Keeps a proxy or a gateway registered. The registration lasts as long as its stream to the agent is open.

use std::{net::IpAddr, time::Duration};

use carrack_base::{local_sockets::REGISTERED_ADDRESS_KEY, log};
use carrack_proto::catalog::{Registration, RegistrationState, discovery_client::DiscoveryClient};
use futures::{Stream, StreamExt, stream};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, timeout},
};

use super::DiscoveryError;
use crate::agent::AgentSocket;

/// Time for a deregistration to reach the clients. The agent's report and the servers' update each wait up to 1 s.
const DEREGISTRATION_DELAY: Duration = Duration::from_secs(3);
/// How long a withdrawn registration keeps its stream, so that its confirmation reaches the agent.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why clients cannot find this instance in the catalog.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unregistered {
    #[error("the servers have not stored the registration yet")]
    Pending,
    #[error("the registration was withdrawn with `carrack proxy --deregister`; a restart registers again")]
    Withdrawn,
    #[error(transparent)]
    Failed(DiscoveryError),
}

#[derive(Default)]
struct Progress {
    /// Whether an agent has ever accepted the stream, so that clients may know the address.
    was_accepted: bool,
    /// Whether the servers have stored the registration since the last refusal. An outage does not reset this.
    is_stored: bool,
    last_error: Option<DiscoveryError>,
    withdrawn_at: Option<Instant>,
}

/// The client for one registration.
pub(crate) struct Registrar {
    socket: AgentSocket,
    progress: watch::Sender<Progress>,
    /// `None` until an agent has sent the address.
    registered_address: watch::Sender<Option<IpAddr>>,
}

impl Registrar {
    pub(crate) fn new(socket: AgentSocket) -> Self {
        Self { socket, progress: watch::Sender::default(), registered_address: watch::Sender::default() }
    }

    /// Subscribes to the IP address under which the catalog lists the listener.
    pub(crate) fn registered_address(&self) -> watch::Receiver<Option<IpAddr>> {
        self.registered_address.subscribe()
    }

    /// Reports the latest of `registrations`, also to a restarted agent. Dropping the future deregisters the instance.
    /// Returns once the registration is withdrawn.
    pub(crate) async fn run(&self, registrations: watch::Receiver<Registration>) {
        while let Err(error) = self.register_once(registrations.clone()).await {
            let delay = error.retry_delay();

            self.record_error(error);
            sleep(delay).await;
        }
    }

    pub(crate) fn check_registered(&self) -> Result<(), Unregistered> {
        let progress = self.progress.borrow();
        if progress.withdrawn_at.is_some() {
            return Err(Unregistered::Withdrawn);
        }
        if progress.is_stored {
            return Ok(());
        }
        Err(progress.last_error.clone().map_or(Unregistered::Pending, Unregistered::Failed))
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.progress.borrow().withdrawn_at.is_some()
    }

    /// Returns how long the listener stays open after deregistering. At least half of the drain timeout remains for the
    /// last connections.
    pub(crate) fn deregistration_delay(&self, drain_timeout: Duration) -> Duration {
        let progress = self.progress.borrow();
        if !progress.was_accepted {
            return Duration::ZERO;
        }

        let elapsed = progress.withdrawn_at.map_or(Duration::ZERO, |time| time.elapsed());
        DEREGISTRATION_DELAY.saturating_sub(elapsed).min(drain_timeout / 2)
    }

    /// Runs one stream. Succeeds only if the registration is withdrawn.
    async fn register_once(&self, registrations: watch::Receiver<Registration>) -> Result<(), DiscoveryError> {
        // The connection's task owns the request stream. Without the guard, the stream would outlive this future.
        let (guard, dropped) = oneshot::channel::<()>();
        let has_tags = !registrations.borrow().tags.is_empty() || !registrations.borrow().meta.is_empty();
        let requests = current_and_later(registrations).take_until(dropped);

        let mut client = DiscoveryClient::new(self.socket.connect().await?);
        let response =
            if has_tags { client.register_with_tags(requests).await } else { client.register(requests).await };
        let (metadata, mut states, _) = response?.into_parts();
        self.progress.send_modify(|progress| progress.was_accepted = true);

        if let Some(address) = metadata.get(REGISTERED_ADDRESS_KEY).and_then(|value| value.to_str().ok()?.parse().ok())
        {
            self.registered_address.send_if_modified(|current| current.replace(address) != Some(address));
        }

        loop {
            match states.message().await?.ok_or(DiscoveryError::Closed)? {
                RegistrationState { is_withdrawn: true, .. } => break,
                RegistrationState { error: Some(reason), .. } => self.record_error(DiscoveryError::Refused(reason)),
                RegistrationState { is_stored: true, .. } => self.record_stored(),
                RegistrationState { .. } => {}
            }
        }

        self.progress.send_modify(|progress| progress.withdrawn_at = Some(Instant::now()));
        log::info!("the registration was withdrawn; the listeners stay open");

        // Closing the request stream confirms the withdrawal. The agent reports a missing confirmation to its caller.
        drop(guard);
        let _ = timeout(CONFIRMATION_TIMEOUT, states.message()).await;
        Ok(())
    }

    fn record_stored(&self) {
        let previous =
            self.progress.send_replace(Progress { was_accepted: true, is_stored: true, ..Progress::default() });
        if !previous.is_stored || previous.last_error.is_some() {
            log::info!("registered in the catalog");
        }
    }

    fn record_error(&self, error: DiscoveryError) {
        if self.progress.borrow().last_error.as_ref() != Some(&error) {
            log::warn!(%error, "cannot register in the catalog; retrying");
        }

        self.progress.send_modify(|progress| {
            progress.is_stored &= !error.is_refusal();
            progress.last_error = Some(error);
        });
    }
}

fn current_and_later(mut registrations: watch::Receiver<Registration>) -> impl Stream<Item = Registration> {
    registrations.mark_changed();

    stream::unfold(registrations, |mut registrations| async move {
        if registrations.changed().await.is_err() {
            // A registration that can no longer change stays in effect.
            std::future::pending::<()>().await;
        }

        let registration = registrations.borrow_and_update().clone();
        Some((registration, registrations))
    })
}
