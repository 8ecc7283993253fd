//! The calls with which the proxy has its clients authorized, and reports its own decisions.

use std::{io, num::NonZeroU16, time::Duration};

use bytes::Bytes;
use carrack_authority::{
    access::intention::{ClientId, RequestRules, ServicePort},
    spiffe::Name,
};
use carrack_base::grpc_client::{call_with_timeout, failure_reason};
use carrack_proto::{
    convert::socket::rules_from_wire,
    envoy_auth::{
        AttributeContext, CheckRequest, RECHECK_EXTENSION, SERVICE_EXTENSION, authorization_client::AuthorizationClient,
    },
    socket::{
        AuthorizeRequest, ReportRequestsRequest, RequestCounts,
        authorize_response::{Decision, HttpRules},
        connections_client::ConnectionsClient,
    },
};
use tonic::Status;

use super::AgentClient;
use crate::tls::mesh::MeshPeer;

/// Timeout of an authorization request. It is longer than the agent's own timeout for querying its server.
const AUTHORIZATION_TIMEOUT: Duration = Duration::from_secs(8);

/// The service and port that a client connects to.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) service: Name,
    pub(crate) port: Option<NonZeroU16>,
    /// Whether the port is declared with `--http-port`.
    pub(crate) is_http: bool,
    /// Whether the connection was intercepted, so that the namespace's mode applies.
    pub(crate) is_transparent: bool,
}

/// The agent's authorization decision for a client.
pub(crate) enum Verdict {
    Allowed,
    /// The proxy must check each request. Only an HTTP port gets this decision.
    HttpRules(RequestRules),
    Denied(String),
}

impl AgentClient {
    /// Requests a decision on whether a client may connect. `is_recheck` marks the recheck of an open connection.
    pub(crate) async fn authorize(
        &self,
        destination: &Destination,
        peer: &MeshPeer,
        is_recheck: bool,
        is_permissive: bool,
    ) -> Result<Verdict, Status> {
        let request = AuthorizeRequest {
            service: destination.service.to_string(),
            client_id: peer.id.to_string(),
            chain: peer.chain.iter().map(|certificate| Bytes::copy_from_slice(certificate.as_bytes())).collect(),
            is_recheck,
            is_permissive,
            enforces_http_rules: destination.is_http,
            port: destination.port.map_or(0, NonZeroU16::get).into(),
        };

        let mut client = ConnectionsClient::new(self.current_channel()?);
        let response = call_with_timeout(AUTHORIZATION_TIMEOUT, request, |request| client.authorize(request)).await?;

        match (response.decision, destination.port) {
            (Some(Decision::Allowed(_)), _) => Ok(Verdict::Allowed),
            (Some(Decision::Denial(reason)), _) => Ok(Verdict::Denied(reason)),
            (Some(Decision::HttpRules(rules)), Some(port)) if destination.is_http => self
                .read_rules(rules, &ServicePort::new(&destination.service, port), peer)
                .await
                .map(Verdict::HttpRules),
            (Some(Decision::HttpRules(_)) | None, _) => Err(Status::internal("the agent sent an unexpected decision")),
        }
    }

    async fn read_rules(&self, rules: HttpRules, port: &ServicePort, peer: &MeshPeer) -> Result<RequestRules, Status> {
        let client = ClientId::parse(peer.id.as_str(), &self.identity().await.trust_domain);
        let client = client.map_err(|error| Status::internal(error.to_string()))?;

        rules_from_wire(rules, &client, port).map_err(|error| Status::internal(error.to_string()))
    }

    /// Checks that the agent can make decisions. It denies a request without a client, but only after it has checked
    /// its own state and the proxy's permissions. That denial appears in no metric or traffic report.
    pub(crate) async fn probe_authorization(&self, service: &Name) -> io::Result<()> {
        self.request_denials(service).await.map_err(|status| io::Error::other(failure_reason(&status)))
    }

    async fn request_denials(&self, service: &Name) -> Result<(), Status> {
        // Only Envoy's call checks the agent's state before it denies such a request.
        let mut attributes = AttributeContext::default();
        attributes.context_extensions.insert(SERVICE_EXTENSION.to_owned(), service.to_string());
        attributes.context_extensions.insert(RECHECK_EXTENSION.to_owned(), String::new());

        let request = CheckRequest { attributes: Some(attributes) };
        let mut client = AuthorizationClient::new(self.current_channel()?);
        call_with_timeout(AUTHORIZATION_TIMEOUT, request, |request| client.check(request)).await?;

        // The proxy must not be ready if its agent lacks the call that admits clients.
        let request = AuthorizeRequest { service: service.to_string(), is_recheck: true, ..Default::default() };
        let mut client = ConnectionsClient::new(self.current_channel()?);
        call_with_timeout(AUTHORIZATION_TIMEOUT, request, |request| client.authorize(request)).await.map(drop)
    }

    pub(crate) async fn report_requests(
        &self,
        service: &Name,
        port: u16,
        clients: Vec<RequestCounts>,
        has_dropped_clients: bool,
    ) -> Result<(), Status> {
        let request =
            ReportRequestsRequest { service: service.to_string(), port: port.into(), clients, has_dropped_clients };
        let mut client = ConnectionsClient::new(self.current_channel()?);

        call_with_timeout(AUTHORIZATION_TIMEOUT, request, |request| client.report_requests(request)).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{ProxyPorts, discovery::tests::MockAgent};

    #[tokio::test(start_paused = true)]
    async fn the_probe_advises_an_upgrade_if_the_agent_has_only_envoys_call() {
        let ports = ProxyPorts { sockets: Arc::new(MockAgent::default()), ..ProxyPorts::for_host() };
        let agent = AgentClient::new("/mock".into(), None, None, ports);
        agent.channel.send_replace(Some(agent.socket.connect().await.unwrap()));

        let error = agent.probe_authorization(&Name::parse_service("service", "web").unwrap()).await.unwrap_err();

        assert!(error.to_string().ends_with("upgrade it"), "{error}");
    }
}
