//! The proxy's health. One state decides both whether the inbound listener serves a client, and what `/readyz` returns.

mod check;

use std::sync::Arc;

use axum::{Router, http::StatusCode, routing::get};
use carrack_authority::time::Timestamp;
use tokio::sync::watch;

use self::check::{HealthCheck, Schedule};
use crate::agent::SharedAgent;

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
    #[error("the proxy is stopping")]
    Draining,
    #[error("the proxy's certificate expired at {0}, and the agent has not sent a new one")]
    CertificateExpired(Timestamp),
    #[error("the agent cannot authorize clients; the proxy's log has the cause")]
    Agent,
    #[error("the application does not accept connections")]
    Application,
}

pub(super) struct Health {
    agent: SharedAgent,
    phase: watch::Sender<Phase>,
    /// The two checks run only for an inbound listener.
    has_inbound_listener: bool,
    pub(super) authorization: HealthCheck,
    pub(super) application: HealthCheck,
}

impl Health {
    pub(super) fn new(agent: SharedAgent, has_inbound_listener: bool) -> Self {
        Self {
            agent,
            phase: watch::Sender::new(Phase::Starting),
            has_inbound_listener,
            authorization: HealthCheck::new("the agent", Schedule::Always),
            // Some applications log a connection without a request as an error, or block its source.
            application: HealthCheck::new("the application", Schedule::WhileDown),
        }
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Checks that the proxy can serve a client. Waits for the next probe of a dependency that is down.
    pub(super) async fn check_dependencies(&self) -> Result<(), Unavailable> {
        if let Some(expiry) = self.agent.certificate_expired_at() {
            return Err(Unavailable::CertificateExpired(expiry));
        }
        if !self.authorization.is_up().await {
            return Err(Unavailable::Agent);
        }
        if !self.application.is_up().await {
            return Err(Unavailable::Application);
        }
        Ok(())
    }

    fn check_started(&self) -> Result<(), Unavailable> {
        if *self.phase.borrow() == Phase::Starting { Err(Unavailable::Starting) } else { Ok(()) }
    }

    async fn check_ready(&self) -> Result<(), Unavailable> {
        self.check_started()?;
        if *self.phase.borrow() == Phase::Draining {
            return Err(Unavailable::Draining);
        }

        if self.has_inbound_listener && !self.application.is_confirmed_up().await {
            return Err(Unavailable::Application);
        }
        self.check_dependencies().await
    }

    /// Returns the router for `/livez`, `/startupz` and `/readyz`.
    pub(super) fn router(self: &Arc<Self>) -> Router {
        let health = self.clone();
        let started = move || async move { respond(health.check_started()) };

        let health = self.clone();
        let ready = move || async move { respond(health.check_ready().await) };

        Router::new()
            .route("/livez", get(async || respond(Ok(()))))
            .route("/startupz", get(started))
            .route("/readyz", get(ready))
    }
}

fn respond(result: Result<(), Unavailable>) -> (StatusCode, String) {
    match result {
        Ok(()) => (StatusCode::OK, "ok\n".into()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}
