//! A gateway's use of the catalog: its own registration, and the subscriptions of its catalog routes.

use std::{path::PathBuf, sync::Arc, time::Duration};

use carrack_base::{local_sockets::LocalSockets, log, log_limiter::LogLimiter};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::watch, time::sleep};

use super::{GatewayRegistration, catalog_routes::CatalogRoutes};
use crate::{
    agent::AgentSocket,
    discovery::{Registrar, Unregistered},
    network::{RelayListener, RelayNetwork},
    registration::RegisteredListener,
};

/// Interval between checks for expired lookups and subscriptions.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How a gateway reaches the catalog.
pub struct CatalogOptions {
    /// The path of the agent's socket.
    pub socket: PathBuf,
    pub sockets: Arc<dyn LocalSockets>,
    pub registration: Option<GatewayRegistration>,
    /// Random bytes, so that gateways do not all send their first connection to the same instance.
    pub shuffle_seed: [u8; 32],
}

/// A gateway's client for the catalog. It connects to the agent only to register or to look up a name.
pub(super) struct CatalogClient {
    routes: Mutex<CatalogRoutes>,
    registration: Option<GatewayRegistration>,
    registrar: Registrar,
    is_deregistered: watch::Sender<bool>,
}

impl CatalogClient {
    pub(super) fn new(network: Arc<dyn RelayNetwork>, options: CatalogOptions) -> Self {
        let socket = AgentSocket { path: options.socket, sockets: options.sockets };

        Self {
            routes: Mutex::new(CatalogRoutes::new(network, socket.clone(), options.shuffle_seed)),
            registration: options.registration,
            registrar: Registrar::new(socket),
            is_deregistered: watch::Sender::new(false),
        }
    }

    /// Maintains the registration and the subscriptions until the future is dropped.
    pub(super) async fn run(&self) {
        tokio::join!(self.register(), self.sweep_periodically());
    }

    /// Returns a listener that also covers the gateway's registered address.
    pub(super) fn extend_listener(
        &self,
        listener: Box<dyn RelayListener>,
        network: Arc<dyn RelayNetwork>,
    ) -> Box<dyn RelayListener> {
        let Some(registration) = self.registration else { return listener };
        RegisteredListener::wrap(listener, registration.listen, network, self.registrar.registered_address())
    }

    /// Deregisters the gateway, and waits for the change to reach its clients. Returns the duration of that wait.
    pub(super) async fn deregister(&self, drain_timeout: Duration) -> Duration {
        if self.registration.is_none() {
            return Duration::ZERO;
        }

        log::info!("deregistering from the catalog before closing the listener");
        self.is_deregistered.send_replace(true);

        let delay = self.registrar.deregistration_delay(drain_timeout);
        sleep(delay).await;
        delay
    }

    pub(super) fn is_deregistered(&self) -> bool {
        *self.is_deregistered.borrow()
    }

    /// Succeeds if the gateway does not register.
    pub(super) fn check_registered(&self) -> Result<(), Unregistered> {
        if self.registration.is_some() { self.registrar.check_registered() } else { Ok(()) }
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, CatalogRoutes> {
        self.routes.lock()
    }

    async fn register(&self) {
        let Some(registration) = self.registration else { return };
        let (_sender, registrations) = watch::channel(registration.to_wire());
        let mut is_deregistered = self.is_deregistered.subscribe();

        tokio::select! {
            biased;
            _ = is_deregistered.wait_for(|is_deregistered| *is_deregistered) => {}
            () = self.registrar.run(registrations) => {}
        }
    }

    async fn sweep_periodically(&self) {
        let log_limiter = LogLimiter::default();

        loop {
            sleep(SWEEP_INTERVAL).await;
            self.routes().sweep();

            let failure = self.routes().first_error();
            if let Some((service, error)) = failure
                && log_limiter.admit("subscription").is_some()
            {
                log::warn!(%service, %error, "cannot watch the instances of one or more services; retrying");
            }
        }
    }
}
