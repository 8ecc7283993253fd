//! The proxy's health. One state decides both whether the inbound listener serves a client, and what `/readyz` returns.
//! The registration in the catalog affects only `/readyz`.

mod check;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use axum::{Router, http::StatusCode, routing::get};
use carrack_authority::time::Timestamp;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use self::check::{HealthCheck, Schedule};
use crate::{
    agent::{RETRY_DELAY, SharedAgent},
    discovery::{Registrar, Unregistered},
    transparent::StartBlocker,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The proxy is waiting for its certificate and the trust bundles.
    Starting,
    Listening,
    Draining,
}

/// The reason why the proxy cannot serve any new client.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unavailable {
    #[error("the proxy has not received its certificate and the trust bundles from the agent yet")]
    Starting,
    #[error(transparent)]
    Blocked(StartBlocker),
    #[error("the proxy is stopping")]
    Draining,
    #[error("the proxy's certificate expired at {0}, and the agent has not sent a new one")]
    CertificateExpired(Timestamp),
    #[error("the agent cannot authorize clients; the proxy's log has the cause")]
    Agent,
    #[error("the application does not accept connections")]
    Application,
}

/// The reason why `/readyz` fails.
#[derive(Debug, thiserror::Error)]
enum NotReady {
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("the proxy is not registered in the catalog: {0}")]
    Unregistered(Unregistered),
    #[error("the proxy does not follow its registration: {0}")]
    Sidecar(String),
}

pub(super) struct Health {
    agent: SharedAgent,
    phase: watch::Sender<Phase>,
    /// The reason why a transparent proxy is still starting.
    blocker: Mutex<Option<StartBlocker>>,
    /// The two checks run only for an inbound listener.
    has_inbound_listener: AtomicBool,
    /// The reason why the listeners differ from the registration of `--sidecar-for`.
    sidecar_problem: Mutex<Option<String>>,
    registrar: Option<Arc<Registrar>>,
    /// Whether the registration reports a critical check.
    is_critical: AtomicBool,
    pub(super) authorization: HealthCheck,
    pub(super) application: HealthCheck,
}

impl Health {
    pub(super) fn new(agent: SharedAgent, has_inbound_listener: bool, registrar: Option<Arc<Registrar>>) -> Self {
        Self {
            agent,
            phase: watch::Sender::new(Phase::Starting),
            blocker: Mutex::default(),
            has_inbound_listener: AtomicBool::new(has_inbound_listener),
            sidecar_problem: Mutex::default(),
            registrar,
            is_critical: AtomicBool::new(false),
            authorization: HealthCheck::new("the agent", Schedule::Always),
            // Some applications log a connection without a request as an error, or block its source.
            application: HealthCheck::new("the application", Schedule::WhileDown),
        }
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Returns whether the reason has changed.
    pub(super) fn set_blocker(&self, blocker: Option<StartBlocker>) -> bool {
        std::mem::replace(&mut *self.blocker.lock(), blocker) != blocker
    }

    pub(super) fn set_inbound_listener(&self, is_open: bool) {
        self.has_inbound_listener.store(is_open, Relaxed);
    }

    /// Returns whether the problem has changed.
    pub(super) fn set_sidecar_problem(&self, problem: Option<String>) -> bool {
        std::mem::replace(&mut *self.sidecar_problem.lock(), problem.clone()) != problem
    }

    pub(super) fn is_draining(&self) -> bool {
        *self.phase.borrow() == Phase::Draining
    }

    pub(super) async fn wait_until_draining(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.phase.subscribe().wait_for(|phase| *phase == Phase::Draining).await;
    }

    pub(super) fn set_critical(&self, is_critical: bool) {
        self.is_critical.store(is_critical, Relaxed);
    }

    /// Returns whether new connections go to other instances, so that keep-alive clients should reconnect.
    pub(super) fn is_out_of_service(&self) -> bool {
        let is_withdrawn = self.registrar.as_ref().is_some_and(|registrar| registrar.is_withdrawn());
        self.is_draining() || is_withdrawn || self.is_critical.load(Relaxed) || self.application.is_known_down()
    }

    /// Checks that the proxy can serve a client. Waits for the next probe of a dependency that is down.
    pub(super) async fn check_dependencies(&self) -> Result<(), Unavailable> {
        self.check_certificate()?;
        if !self.authorization.is_up().await {
            return Err(Unavailable::Agent);
        }
        if self.has_inbound_listener.load(Relaxed) && !self.application.is_up().await {
            return Err(Unavailable::Application);
        }
        Ok(())
    }

    pub(super) fn check_certificate(&self) -> Result<(), Unavailable> {
        self.agent.certificate_expired_at().map_or(Ok(()), |expiry| Err(Unavailable::CertificateExpired(expiry)))
    }

    /// Waits until a probe has shown that the agent can authorize clients.
    pub(super) async fn wait_for_authorization(&self) {
        while !self.authorization.is_confirmed_up().await {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the reason why the proxy has not opened its listeners yet.
    pub(super) fn start_problem(&self) -> Option<String> {
        self.check_started().err().map(|reason| reason.to_string())
    }

    /// Returns the time at which a dependency last went down or came up.
    pub(super) fn changed_at(&self) -> Option<Instant> {
        self.authorization.changed_at().max(self.application.changed_at())
    }

    fn check_started(&self) -> Result<(), Unavailable> {
        if *self.phase.borrow() != Phase::Starting {
            return Ok(());
        }
        Err(self.blocker.lock().map_or(Unavailable::Starting, Unavailable::Blocked))
    }

    async fn check_ready(&self) -> Result<(), NotReady> {
        self.check_serving().await?;
        if let Some(problem) = self.sidecar_problem.lock().clone() {
            return Err(NotReady::Sidecar(problem));
        }

        let Some(registrar) = &self.registrar else { return Ok(()) };
        registrar.check_registered().map_err(NotReady::Unregistered)
    }

    async fn check_serving(&self) -> Result<(), Unavailable> {
        self.check_started()?;
        if self.is_draining() {
            return Err(Unavailable::Draining);
        }

        if self.has_inbound_listener.load(Relaxed) && !self.application.is_confirmed_up().await {
            return Err(Unavailable::Application);
        }
        self.check_dependencies().await
    }

    /// Returns the router for `/livez`, `/startupz` and `/readyz`.
    pub(super) fn router(self: &Arc<Self>) -> Router {
        let health = self.clone();
        let started = move || async move { respond(health.check_started().map_err(NotReady::from)) };

        let health = self.clone();
        let ready = move || async move { respond(health.check_ready().await) };

        Router::new()
            .route("/livez", get(async || respond(Ok(()))))
            .route("/startupz", get(started))
            .route("/readyz", get(ready))
    }
}

fn respond(result: Result<(), NotReady>) -> (StatusCode, String) {
    match result {
        Ok(()) => (StatusCode::OK, "ok\n".into()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}
