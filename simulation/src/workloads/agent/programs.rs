//! Simulates programs that fetch their identity from the agent's socket. Each program's Unix user maps to one service,
//! and the program must receive only that service's certificate.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    key::Der,
    x509::{der, pem},
};
use carrack_base::local_sockets::LocalSockets;
use carrack_proto::workload::{X509svid, X509svidRequest, spiffe_workload_api_client::SpiffeWorkloadApiClient};
use rand::{RngExt, seq::IteratorRandom};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status, metadata::MetadataValue};

use super::{
    super::{RESPONSE_TIMEOUT as SERVER_RESPONSE_TIMEOUT, Worker},
    AgentWorker, POLL_INTERVAL,
    leaves::{AgentLeafRequest, ServedLeaf},
};
use crate::{
    client::{ApiRequest, ApiResponse, channel},
    coverage::CoveragePoint,
    trace::{EventDetail, Kind},
    workloads::issue::identity_of,
    world::{agent::SOCKET, shared::RunContext},
};

/// The name of the invariant that this module checks.
const NAME: &str = "socket_key_matches_caller";
/// The maximum number of services that get a simulated program, which fetches its SVID from the agent's socket.
pub(crate) const PROGRAMS_MAX: usize = 2;
/// The UID of the first service's program. It is high enough to have no user name on any machine that runs the
/// simulator.
pub(crate) const FIRST_USER: u32 = 2_000_000_000;
/// How long a program waits for its SVID. This includes the time that the agent needs to log in.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the name and Unix UID of each service that has a simulated Workload API client.
pub(super) fn programs(shared: &RunContext) -> Vec<(String, u32)> {
    let services: Vec<String> = shared.workload_record().service_tokens.keys().take(PROGRAMS_MAX).cloned().collect();
    services.into_iter().zip(FIRST_USER..).collect()
}

/// Creates the binding rules that map each program's UID to its service.
pub(crate) async fn bind(mut worker: Worker) {
    for (service, user) in programs(&worker.shared) {
        let selector = format!("unix.uid == {user}");
        let rule = json!({ "AuthMethod": "unix", "BindType": "service", "BindName": service, "Selector": selector });

        loop {
            worker.client.set_token(worker.shared.operator_token());
            let host = worker.any_server();
            let path = "/v1/acl/binding-rule";
            let call = ApiRequest { method: "PUT", path, body: Some(rule.clone()), within: SERVER_RESPONSE_TIMEOUT };
            let is_done = worker.client.call(&host, call).await.as_ref().is_ok_and(ApiResponse::is_success);
            worker.shared.count_operation("write a rule for programs", is_done);

            // A failed write may have committed. Retrying is safe, because a duplicate rule is harmless.
            if is_done || !worker.should_continue().await {
                break;
            }
        }
    }
}

/// Repeatedly fetches and checks the SVID of a random program.
pub(super) async fn run(mut worker: AgentWorker) {
    while worker.should_continue().await {
        let shared = worker.shared.clone();
        let agent = worker.agent.clone();
        let Some((service, user)) = programs(&shared).into_iter().choose(&mut worker.random) else { continue };

        let pending = AgentLeafRequest::begin(&shared, &agent);
        let woke_at = agent.woke_at();
        let response = timeout(RESPONSE_TIMEOUT, fetch_svids(agent.sockets.for_user(user))).await;
        let response =
            response.unwrap_or_else(|_| Err(Status::deadline_exceeded("the Workload API request timed out")));
        shared.count_operation("identity at a socket", response.is_ok());

        if agent.is_asleep() || agent.woke_at() != woke_at {
            // The response may have been sent before the host was suspended, so it may be stale.
            continue;
        }

        match response {
            Ok(svids) => check_svids(&pending, &shared, agent.datacenter, &agent.host, &service, svids),
            Err(status) => {
                let text = format!("the program of {service} received no SVID: {status}");
                shared.note_detail(&agent.host, Kind::Client, EventDetail::Failed, text);
            }
        }

        // Half of the iterations add a short delay, to vary the timing of the requests.
        if worker.random.random_ratio(1, 2) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Fetches the X.509-SVIDs from the Workload API, as the user that `sockets` connects as.
pub(super) async fn fetch_svids(sockets: impl LocalSockets + 'static) -> Result<Vec<X509svid>, Status> {
    let sockets = Arc::new(sockets);
    let channel = channel(move || sockets.connect(SOCKET.as_ref())).await?;

    let mut request = Request::new(X509svidRequest {});
    request.metadata_mut().insert("workload.spiffe.io", MetadataValue::from_static("true"));
    let mut responses = SpiffeWorkloadApiClient::new(channel).fetch_x509svid(request).await?.into_inner();
    let first = responses.message().await?;
    first.map(|first| first.svids).ok_or_else(|| Status::unavailable("the stream closed before its first message"))
}

fn check_svids(
    pending: &AgentLeafRequest,
    shared: &RunContext,
    datacenter: usize,
    host: &str,
    service: &str,
    svids: Vec<X509svid>,
) {
    let expected = identity_of(shared, datacenter, service).to_string();
    let identities: Vec<&str> = svids.iter().map(|svid| &*svid.spiffe_id).collect();
    if identities != [&*expected] {
        return shared.violate(NAME, format!("{host} gave the program of {service} the keys of {identities:?}"));
    }

    for svid in svids {
        if pending.accept_leaf(service, parse_svid(&svid)).is_some() {
            shared.mark(CoveragePoint::ProgramKnown);
        }
    }
}

fn parse_svid(svid: &X509svid) -> Result<ServedLeaf, String> {
    let chain = der::split(&svid.x509_svid).map_err(|error| error.to_string())?;
    let key = pem::encode("PRIVATE KEY", &Der::from(&*svid.x509_svid_key));
    ServedLeaf::new(chain, &key, svid.spiffe_id.clone())
}
