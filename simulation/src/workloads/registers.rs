//! The register workload, which uses the description of an ACL policy as a register. Clients write, compare-and-set,
//! delete and read registers, both over HTTP and from inside server processes. The client oracle checks every response,
//! and the whole history must be linearizable.

use std::sync::Arc;

use carrack_authority::{
    Command, Outcome as Decision, Rejection,
    access::acl::{Policy, PolicyId},
    id,
};
use carrack_raft::ProposeError;
use rand::RngExt;
use serde_json::json;
use tokio::time::{Duration, Instant, sleep};
use uuid::Uuid;

use super::{POLL_INTERVAL, RESPONSE_TIMEOUT, Worker, any_server};
use crate::{
    client::{ApiRequest, ApiResponse as Http, RequestFailure},
    coverage::CoveragePoint,
    oracle::history::{Action, CasPrecondition, ObservedValue, Outcome, RegisterResponse, Revision, Value},
    trace::{EventDetail, Kind},
    world::{PRIMARY, datacenter_name},
};

/// The policy ID of register 0. The other registers have consecutive IDs.
const FIRST_ID: u128 = 0x5e61_57e5_0000_4000_8000_0000_0000_0000;
/// The timeout of a Raft proposal that is submitted from inside a server process.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn run(mut worker: Worker) {
    worker.client.set_token(worker.shared.operator_token());
    let client: Arc<str> = worker.host.as_str().into();
    // The newest revision of each register that this client has seen.
    let mut seen = vec![None; worker.shared.scenario.registers];

    while worker.should_continue().await {
        let register = worker.random.random_range(0..seen.len());
        let action = random_action(&mut worker, seen[register]);
        let key: Arc<str> = format!("register-{register}").into();

        let invocation = worker.shared.workload_record().begin(&worker.shared, &client, &key, action);
        let (location, outcome) = perform(&mut worker, register, action).await;
        if let Outcome::Ok(RegisterResponse::Done { revision: Some(revision) })
        | Outcome::Ok(RegisterResponse::Read(Some(ObservedValue { revision: Some(revision), .. }))) = outcome
        {
            seen[register] = Some(revision);
        }

        match outcome {
            Outcome::Unknown => worker.shared.mark(CoveragePoint::OutcomeUnknown),
            Outcome::Ok(RegisterResponse::Conflict) => worker.shared.mark(CoveragePoint::CasLost),
            _ => {}
        }
        let detail = if matches!(outcome, Outcome::Ok(_)) { EventDetail::None } else { EventDetail::Failed };
        let text = format!("{action} of {key} {location}: {outcome}");
        worker.shared.note_detail(&worker.host, Kind::Client, detail, text);
        worker.shared.count_operation(name(action), matches!(outcome, Outcome::Ok(_)));
        worker.shared.workload_record().finish(&worker.shared, &invocation, outcome);
    }

    if worker.host == super::client_host(0) {
        read_all(&mut worker, &client, seen.len()).await;
        worker.shared.workload_record().has_read_registers = true;
    }
}

/// Reads every register after the faults are healed, to detect writes that the last restarts or elections have lost.
async fn read_all(worker: &mut Worker, client: &Arc<str>, registers: usize) {
    for register in 0..registers {
        let key: Arc<str> = format!("register-{register}").into();
        loop {
            let invocation = worker.shared.workload_record().begin(&worker.shared, client, &key, Action::Read);
            let (location, outcome) = perform(worker, register, Action::Read).await;
            worker.shared.note(&worker.host, Kind::Client, format!("last read of {key} {location}: {outcome}"));
            worker.shared.workload_record().finish(&worker.shared, &invocation, outcome);

            if matches!(outcome, Outcome::Ok(_)) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn name(action: Action) -> &'static str {
    match action {
        Action::Write(_) => "write register",
        Action::Read => "read register",
        Action::StaleRead => "read register stale",
        Action::CompareAndSet { .. } => "compare and set register",
        Action::Delete => "delete register",
    }
}

fn random_action(worker: &mut Worker, seen: Option<Revision>) -> Action {
    let value = worker.shared.workload_record().new_value();
    match worker.random.random_range(0..20) {
        0..4 => Action::Write(value),
        4..10 => Action::Read,
        10..12 => Action::StaleRead,
        12 => Action::Delete,
        13..15 => Action::CompareAndSet { expected: CasPrecondition::Absent, new: value },
        _ => Action::CompareAndSet {
            expected: seen.map_or(CasPrecondition::Absent, CasPrecondition::Revision),
            new: value,
        },
    }
}

async fn perform(worker: &mut Worker, register: usize, action: Action) -> (String, Outcome) {
    let host = worker.any_server();
    let id = Uuid::from_u128(FIRST_ID + register as u128);
    // Registers are stored in the primary, so a request to a secondary must be forwarded.
    let path = |query: &str| match worker.datacenter {
        PRIMARY => format!("/v1/acl/policy/{id}?{query}"),
        _ => format!("/v1/acl/policy/{id}?{query}&dc={}", datacenter_name(PRIMARY)),
    };
    let read_path = path("consistent");
    let stale_path = path("stale");
    let write_path = path("");

    let outcome = match action {
        Action::Read => read(worker, &host, &read_path).await,
        Action::StaleRead => read(worker, &host, &stale_path).await,
        Action::Write(value) => {
            let body = json!({"Name": format!("register-{register}"), "Description": value.0.to_string()});
            write_outcome(&send(worker, &host, "PUT", &write_path, Some(body)).await)
        }
        Action::Delete => write_outcome(&send(worker, &host, "DELETE", &write_path, None).await),
        Action::CompareAndSet { expected, new } => {
            // An in-process proposal cannot be forwarded to another datacenter, so use a server of the primary.
            let host = any_server(&worker.shared, PRIMARY, &mut worker.random);
            compare_and_set(worker, &host, register, id, expected, new).await
        }
    };
    (format!("on {host}"), outcome)
}

async fn send(
    worker: &mut Worker,
    host: &str,
    method: &str,
    path: &str,
    body: Option<serde_json::Value>,
) -> Result<Http, RequestFailure> {
    worker.client.call(host, ApiRequest { method, path, body, within: RESPONSE_TIMEOUT }).await
}

async fn read(worker: &mut Worker, host: &str, path: &str) -> Outcome {
    // A server takes several seconds to report that it has no leader. Some reads wait long enough to get that error.
    let within = if worker.random.random_ratio(1, 3) { RESPONSE_TIMEOUT * 2 } else { RESPONSE_TIMEOUT };
    let result = worker.client.call(host, ApiRequest { method: "GET", path, body: None, within }).await;
    let Ok(response) = result else { return Outcome::Refused };

    match response.status {
        200 => {
            let json = response.json();
            let value = json["Description"].as_str().and_then(|text| text.parse().ok()).map(Value);
            let revision = json["ModifyIndex"].as_u64().map(Revision);
            let Some(value) = value else {
                let text = format!("{host} returned a value for {path} that no client wrote: {}", response.text());
                worker.shared.violate("no_phantom", text);
                return Outcome::Unknown;
            };
            Outcome::Ok(RegisterResponse::Read(Some(ObservedValue { value, revision })))
        }
        404 => Outcome::Ok(RegisterResponse::Read(None)),
        503 | 500 => {
            worker.shared.mark(CoveragePoint::ReadRefused);
            Outcome::Refused
        }
        _ => Outcome::Refused,
    }
}

/// Classifies the result of an HTTP write. An error status below 500 guarantees that the write had no effect.
fn write_outcome(response: &Result<Http, RequestFailure>) -> Outcome {
    match response {
        Ok(response) if response.is_success() => {
            let revision = response.json()["ModifyIndex"].as_u64().map(Revision);
            Outcome::Ok(RegisterResponse::Done { revision })
        }
        Ok(response) if response.status < 500 || response.code == "no_leader" => Outcome::Refused,
        Err(RequestFailure::NotSent(_)) => Outcome::Refused,
        Ok(_) | Err(RequestFailure::NoAnswer(_)) => Outcome::Unknown,
    }
}

async fn compare_and_set(
    worker: &mut Worker,
    host: &str,
    register: usize,
    id: Uuid,
    expected: CasPrecondition,
    new: Value,
) -> Outcome {
    let revision = match expected {
        CasPrecondition::Revision(revision) => id::Revision(revision.0),
        CasPrecondition::Absent | CasPrecondition::Value(_) => id::Revision::default(),
    };
    let policy = Policy {
        id: PolicyId(id),
        name: format!("register-{register}"),
        description: new.0.to_string(),
        source: String::new(),
        rules: Arc::from([]),
        datacenters: Vec::new(),
        created: id::Revision::default(),
        modified: id::Revision::default(),
    };
    let command = Command::PutPolicy { expected: revision, policy };

    let server = worker.shared.servers[host].clone();
    let proposed = server.execute(move |context| {
        Box::pin(async move { context.replica.propose(command, Instant::now() + PROPOSAL_TIMEOUT).await })
    });
    match proposed.await {
        None => Outcome::Unknown,
        Some(Err(ProposeError::OutcomeUnknown)) => Outcome::Unknown,
        Some(Err(_)) => Outcome::Refused,
        Some(Ok(proposed)) => match proposed.outcome {
            Decision::Rejected(
                Rejection::Conflict { .. } | Rejection::AlreadyExists { .. } | Rejection::NotFound { .. },
            ) => Outcome::Ok(RegisterResponse::Conflict),
            Decision::Rejected(_) => Outcome::Refused,
            _ => Outcome::Ok(RegisterResponse::Done { revision: Some(Revision(proposed.index)) }),
        },
    }
}
