//! The register workload, which uses the description of an ACL policy as a register. Clients write, compare-and-set,
//! delete and read registers, both over HTTP and from inside server processes. The client oracle checks every response,
//! and the whole history must be linearizable.

use std::sync::Arc;

use carrack_authority::{
    Command, Outcome as Decision, Rejection,
    acl::{Policy, PolicyId},
    id,
};
use carrack_raft::ProposeError;
use rand::RngExt;
use serde_json::json;
use tokio::time::{Duration, Instant, sleep};
use uuid::Uuid;

use super::{ANSWER_WITHIN, LOOK, Worker, any_server};
use crate::{
    client::{ApiRequest, ApiResponse as Http, RequestFailure},
    coverage::CoveragePoint,
    oracle::history::{Action, CasPrecondition, ObservedValue, Outcome, RegisterResponse, Revision, Value},
    trace::{EventDetail, Kind},
    world::{PRIMARY, datacenter_name},
};

/// Where the ids of registers begin.
const FIRST_ID: u128 = 0x5e61_57e5_0000_4000_8000_0000_0000_0000;
/// How long a proposal inside of a server may take.
const PROPOSE_WITHIN: Duration = Duration::from_secs(4);

pub(super) async fn run(mut worker: Worker) {
    worker.client.set_token(worker.shared.operator_token());
    let client: Arc<str> = worker.host.as_str().into();
    // The newest revision of each register that this client has seen.
    let mut seen = vec![None; worker.shared.scenario.registers];
    while worker.goes_on().await {
        let register = worker.random.random_range(0..seen.len());
        let action = draw(&mut worker, seen[register]);
        let key: Arc<str> = format!("register-{register}").into();
        let begun = worker.shared.book().begin(&worker.shared, &client, &key, action);
        let (how, outcome) = perform(&mut worker, register, action).await;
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
        let text = format!("{action} of {key} {how}: {outcome}");
        worker.shared.note_detail(&worker.host, Kind::Client, detail, text);
        worker.shared.count_operation(name(action), matches!(outcome, Outcome::Ok(_)));
        worker.shared.book().finish(&worker.shared, &begun, outcome);
    }
    if worker.host == super::client_host(0) {
        read_all(&mut worker, &client, seen.len()).await;
        worker.shared.book().has_read_registers = true;
    }
}

/// Reads every register when the world is healed: what the last restarts and elections have lost shows here.
async fn read_all(worker: &mut Worker, client: &Arc<str>, registers: usize) {
    for register in 0..registers {
        let key: Arc<str> = format!("register-{register}").into();
        loop {
            let begun = worker.shared.book().begin(&worker.shared, client, &key, Action::Read);
            let (how, outcome) = perform(worker, register, Action::Read).await;
            worker.shared.note(&worker.host, Kind::Client, format!("last read of {key} {how}: {outcome}"));
            worker.shared.book().finish(&worker.shared, &begun, outcome);
            if matches!(outcome, Outcome::Ok(_)) {
                break;
            }
            sleep(LOOK).await;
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

fn draw(worker: &mut Worker, seen: Option<Revision>) -> Action {
    let value = worker.shared.book().new_value();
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
    // A register is the primary's, wherever it is asked for.
    let path = |query: &str| match worker.datacenter {
        PRIMARY => format!("/v1/acl/policy/{id}?{query}"),
        _ => format!("/v1/acl/policy/{id}?{query}&dc={}", datacenter_name(PRIMARY)),
    };
    let (read_path, stale_path, write_path) = (path("consistent"), path("stale"), path(""));
    let outcome = match action {
        Action::Read => read(worker, &host, &read_path).await,
        Action::StaleRead => read(worker, &host, &stale_path).await,
        Action::Write(value) => {
            let body = json!({"Name": format!("register-{register}"), "Description": value.0.to_string()});
            written(&ask(worker, &host, "PUT", &write_path, Some(body)).await)
        }
        Action::Delete => written(&ask(worker, &host, "DELETE", &write_path, None).await),
        Action::CompareAndSet { expected, new } => {
            // Inside of a server there is no way to another datacenter.
            let host = any_server(&worker.shared, PRIMARY, &mut worker.random);
            compare_and_set(worker, &host, register, id, expected, new).await
        }
    };
    (format!("on {host}"), outcome)
}

async fn ask(
    worker: &mut Worker,
    host: &str,
    method: &str,
    path: &str,
    body: Option<serde_json::Value>,
) -> Result<Http, RequestFailure> {
    worker.client.call(host, ApiRequest { method, path, body, within: ANSWER_WITHIN }).await
}

async fn read(worker: &mut Worker, host: &str, path: &str) -> Outcome {
    // A server that finds no leader says so after some seconds; some readers wait for that.
    let within = if worker.random.random_ratio(1, 3) { ANSWER_WITHIN * 2 } else { ANSWER_WITHIN };
    let answered = worker.client.call(host, ApiRequest { method: "GET", path, body: None, within }).await;
    let Ok(answer) = answered else { return Outcome::Refused };
    match answer.status {
        200 => {
            let json = answer.json();
            let value = json["Description"].as_str().and_then(|text| text.parse().ok()).map(Value);
            let revision = json["ModifyIndex"].as_u64().map(Revision);
            let Some(value) = value else {
                let text = format!("{host} answers {path} with what nobody wrote: {}", answer.text());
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

/// What came of a write over HTTP. An answer below 500 says that nothing was done.
fn written(answer: &Result<Http, RequestFailure>) -> Outcome {
    match answer {
        Ok(answer) if answer.is_success() => {
            let revision = answer.json()["ModifyIndex"].as_u64().map(Revision);
            Outcome::Ok(RegisterResponse::Done { revision })
        }
        Ok(answer) if answer.status < 500 || answer.code == "no_leader" => Outcome::Refused,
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
        Box::pin(async move { context.replica.propose(command, Instant::now() + PROPOSE_WITHIN).await })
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
