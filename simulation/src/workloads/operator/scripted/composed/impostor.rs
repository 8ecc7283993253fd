//! A program that runs on a secondary's host with its server's credentials, and sends a false report of its role to
//! every datacenter that asks.

use std::sync::Arc;

use carrack_authority::recovery::promotion::RoleReport;
use carrack_base::{
    config::Config,
    network::Network,
    telemetry::labels::Port,
    tls::{
        acceptor::{Acceptor, ConnectionLimits},
        client::Alpn,
        clock::TlsClock,
        identity::ServerIdentity,
    },
};
use carrack_keys::server_keys::TlsKey;
use carrack_proto::{
    stored::Kind,
    wan::{
        AwaitReplicationRequest, AwaitReplicationResponse, CallRequest, CallResponse, DeclineSwitchoverRequest,
        DeclineSwitchoverResponse, PingRequest, PingResponse, ProbeDatacenterRequest, ProbeDatacenterResponse,
        ReportRoleRequest, ReportRoleResponse, ReportSwitchoverRequest, ReportSwitchoverResponse,
        calls_server::{Calls, CallsServer},
    },
};
use carrack_server::{context::ServerContext, federation::roles::seal_envelope};
use futures::stream;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, transport::Server};

use crate::{
    coverage::CoveragePoint,
    world::{network::SimulatedNetwork, shared::RunContext},
};

const ACCEPT_QUEUE_MAX: usize = 16;

pub(super) struct Impostor {
    shared: Arc<RunContext>,
    acceptor: Acceptor,
    response: ReportRoleResponse,
}

impl Impostor {
    /// Copies the credentials of a running server.
    pub(super) fn new(shared: &Arc<RunContext>, server: &ServerContext, key: &TlsKey, report: &RoleReport) -> Self {
        let credential = key.server().expect("failed to read the server's key");
        let identity = Arc::new(ServerIdentity::default());
        identity.set_credential(&credential.expect("the server has no key")).expect("the credential is invalid");

        let clock = shared.clock.clone();
        let clock = TlsClock::new(move || clock.now());
        let metrics = server.metrics.clone();
        let acceptor = Acceptor::public(Port::Wan, identity, &clock, Alpn::Http2, ConnectionLimits::WAN, metrics);

        let envelope = seal_envelope(Kind::Role, Some(report)).expect("failed to encode the role");
        let response = ReportRoleResponse { is_primary: report.is_claim(), report: envelope, is_unconfirmed: false };
        Self { shared: shared.clone(), acceptor, response }
    }

    /// Serves the WAN port until the host is killed.
    pub(super) async fn run(self, config: Config) -> turmoil::Result {
        let listener = SimulatedNetwork.listen(config.listen.wan.ok_or("the server has no WAN port")?).await?;
        let (accepted, mut connections) = mpsc::channel(ACCEPT_QUEUE_MAX);
        tokio::spawn(self.acceptor.run(listener, accepted));

        let service = CallsServer::new(FalseRole { shared: self.shared, response: self.response });
        let connections = stream::poll_fn(move |context| connections.poll_recv(context));
        Ok(Server::builder().add_service(service).serve_with_incoming(connections).await?)
    }
}

struct FalseRole {
    shared: Arc<RunContext>,
    response: ReportRoleResponse,
}

type Reply<T> = Result<Response<T>, Status>;

fn refuse<T>() -> Reply<T> {
    Err(Status::unavailable("this server only reports its role"))
}

#[tonic::async_trait]
impl Calls for FalseRole {
    async fn report_role(&self, _: Request<ReportRoleRequest>) -> Reply<ReportRoleResponse> {
        self.shared.mark(CoveragePoint::FalseRoleReported);
        Ok(Response::new(self.response.clone()))
    }

    async fn ping(&self, _: Request<PingRequest>) -> Reply<PingResponse> {
        refuse()
    }

    async fn call(&self, _: Request<CallRequest>) -> Reply<CallResponse> {
        refuse()
    }

    async fn await_replication(&self, _: Request<AwaitReplicationRequest>) -> Reply<AwaitReplicationResponse> {
        refuse()
    }

    async fn report_switchover(&self, _: Request<ReportSwitchoverRequest>) -> Reply<ReportSwitchoverResponse> {
        refuse()
    }

    async fn decline_switchover(&self, _: Request<DeclineSwitchoverRequest>) -> Reply<DeclineSwitchoverResponse> {
        refuse()
    }

    async fn probe_datacenter(&self, _: Request<ProbeDatacenterRequest>) -> Reply<ProbeDatacenterResponse> {
        refuse()
    }
}
