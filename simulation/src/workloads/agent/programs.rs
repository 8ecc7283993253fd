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
    super::{ANSWER_WITHIN as SERVERS_ANSWER_WITHIN, Worker},
    AgentWorker, LOOK,
    leaves::{AgentLeafRequest, ServedLeaf},
};
use crate::{
    client::{ApiRequest, ApiResponse, channel},
    coverage::CoveragePoint,
    trace::{EventDetail, Kind},
    workloads::issue::identity_of,
    world::{agent::SOCKET, shared::RunContext},
};

/// The invariant that is judged here.
const NAME: &str = "key_for_its_program_alone";
/// The services that have programs.
pub(crate) const PROGRAMS_MAX: usize = 2;
/// The user that the program of the first service runs as; no machine that runs the simulator has a name for it.
const FIRST_USER: u32 = 2_000_000_000;
/// How long a program waits for its identity: its agent has to log in.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// The services of programs, each with the user that its program runs as.
pub(super) fn programs(shared: &RunContext) -> Vec<(String, u32)> {
    let services: Vec<String> = shared.book().service_tokens.keys().take(PROGRAMS_MAX).cloned().collect();
    services.into_iter().zip(FIRST_USER..).collect()
}

/// Writes the rules by which a datacenter knows the programs of its hosts.
pub(crate) async fn bind(mut worker: Worker) {
    for (service, user) in programs(&worker.shared) {
        let selector = format!("unix.uid == {user}");
        let rule = json!({ "AuthMethod": "unix", "BindType": "service", "BindName": service, "Selector": selector });
        loop {
            worker.client.set_token(worker.shared.operator_token());
            let (host, path) = (worker.any_server(), "/v1/acl/binding-rule");
            let call = ApiRequest { method: "PUT", path, body: Some(rule.clone()), within: SERVERS_ANSWER_WITHIN };
            let is_done = worker.client.call(&host, call).await.as_ref().is_ok_and(ApiResponse::is_success);
            worker.shared.count_operation("write a rule for programs", is_done);
            // A second rule that says the same does no harm: whether the first was written is unknown.
            if is_done || !worker.goes_on().await {
                break;
            }
        }
    }
}

/// Programs of all services ask, one after the other.
pub(super) async fn run(mut beside: AgentWorker) {
    while beside.goes_on().await {
        let (shared, agent) = (beside.shared.clone(), beside.agent.clone());
        let Some((service, user)) = programs(&shared).into_iter().choose(&mut beside.random) else { continue };
        let (asking, woke_at) = (AgentLeafRequest::begin(&shared, &agent), agent.woke_at());
        let answer = timeout(ANSWER_WITHIN, ask(agent.sockets.for_user(user))).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("it takes too long")));
        shared.count_operation("identity at a socket", answer.is_ok());
        if agent.is_asleep() || agent.woke_at() != woke_at {
            // What had been answered before the machine slept is read after it.
            continue;
        }
        match answer {
            Ok(svids) => judge(&asking, &shared, agent.datacenter, &agent.host, &service, svids),
            Err(status) => {
                let text = format!("the program of {service} has no identity: {status}");
                shared.note_detail(&agent.host, Kind::Client, EventDetail::Failed, text);
            }
        }
        // Half of them come in a herd.
        if beside.random.random_ratio(1, 2) {
            sleep(LOOK).await;
        }
    }
}

/// The identity of the program that connects so.
pub(super) async fn ask(sockets: impl LocalSockets + 'static) -> Result<Vec<X509svid>, Status> {
    let sockets = Arc::new(sockets);
    let channel = channel(move || sockets.connect(SOCKET.as_ref())).await?;
    let mut request = Request::new(X509svidRequest {});
    request.metadata_mut().insert("workload.spiffe.io", MetadataValue::from_static("true"));
    let mut answers = SpiffeWorkloadApiClient::new(channel).fetch_x509svid(request).await?.into_inner();
    let first = answers.message().await?;
    first.map(|first| first.svids).ok_or_else(|| Status::unavailable("the stream has ended"))
}

fn judge(
    asking: &AgentLeafRequest,
    shared: &RunContext,
    datacenter: usize,
    host: &str,
    service: &str,
    svids: Vec<X509svid>,
) {
    let expected = identity_of(shared, datacenter, service).to_string();
    let named: Vec<&str> = svids.iter().map(|svid| &*svid.spiffe_id).collect();
    if named != [&*expected] {
        return shared.violate(NAME, format!("{host} gave the program of {service} the keys of {named:?}"));
    }
    for svid in svids {
        if asking.take_found(service, found(&svid)).is_some() {
            shared.mark(CoveragePoint::ProgramKnown);
        }
    }
}

fn found(svid: &X509svid) -> Result<ServedLeaf, String> {
    let chain = der::split(&svid.x509_svid).map_err(|error| error.to_string())?;
    let key = pem::encode("PRIVATE KEY", &Der::from(&*svid.x509_svid_key));
    ServedLeaf::new(chain, &key, svid.spiffe_id.clone())
}
