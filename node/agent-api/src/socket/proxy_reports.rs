//! The stream on which `carrack proxy` reports its state and its traffic.

use std::{sync::Arc, time::Duration};

use carrack_agent::live_traffic::ProxyLogin;
use carrack_authority::spiffe::Name;
use carrack_base::{live_traffic::time_of_age, local_sockets::Caller};
use carrack_http::implement_rpcs;
use carrack_proto::traffic::{ProxyReport, ProxyReportResponse, proxy_reports_server};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::{callers::IdentityError, identities::Identities, peer_caller, proxy_decisions::parse_service};

/// The interval at which the login of a silent proxy is checked.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct ProxyReports(Arc<Identities>);

impl proxy_reports_server::ProxyReports for ProxyReports {
    implement_rpcs! {
        ProxyReports:
        report(Streaming<ProxyReport>) -> ProxyReportResponse;
    }
}

impl ProxyReports {
    pub(super) const fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
    }

    /// Accepts a proxy whose login is refused too, because that is the fault which a diagnosis must name.
    async fn report(&self, request: Request<Streaming<ProxyReport>>) -> Result<Response<ProxyReportResponse>, Status> {
        let caller = peer_caller(&request)?;
        let mut messages = request.into_inner();

        let mut report = messages.message().await?.unwrap_or_default();
        let mut status = report.status.clone().unwrap_or_default();
        let service = parse_service(&status.service)?;
        let mut changed_at = time_of_age(status.change_age_ms);

        let mut login = self.check_login(&caller, &service).await?;
        let proxy = self.0.api_state.state_cache.live_traffic().register_proxy();
        let mut has_changed = false;

        loop {
            if let Some(next) = report.status.take() {
                changed_at = time_of_age(next.change_age_ms);
                status = next;
                has_changed = true;
            }
            if has_changed && !proxy.update(&service, &status, changed_at, &login) {
                return Err(Status::resource_exhausted("too many proxies report to this agent"));
            }
            report.samples.iter().for_each(|sample| proxy.record(sample));

            report = match timeout(LOGIN_CHECK_INTERVAL, messages.message()).await {
                Ok(Ok(Some(next))) => next,
                Ok(ended) => return ended.map(|_| Response::new(ProxyReportResponse {})),
                Err(_) => ProxyReport::default(),
            };

            // The last result stays while the servers are unreachable.
            let current = self.check_login(&caller, &service).await.unwrap_or_else(|_| login.clone());
            has_changed = current != login;
            login = current;
        }
    }

    async fn check_login(&self, caller: &Caller, service: &Name) -> Result<ProxyLogin, IdentityError> {
        match self.0.permissions(caller).await {
            Ok((_, permissions)) if permissions.authorizer.service_write(service) => Ok(ProxyLogin::Accepted),
            Ok(_) => Ok(ProxyLogin::Refused(format!(
                "the program ({caller}) has logged in, but its token has no identity of this service"
            ))),
            Err(IdentityError::Denied(reason)) => Ok(ProxyLogin::Refused(reason)),
            Err(unavailable) => Err(unavailable),
        }
    }
}
