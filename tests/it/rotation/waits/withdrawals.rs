//! The withdrawal of an issuer waits for the reload hooks of connected programs.

use std::time::Duration;

use carrack_tests::{
    audit,
    cluster::Cluster,
    file_program::FileProgram,
    json::{elements, text},
    stall::{self, Deadline, Stalled},
    wait,
};
use serde_json::{Value, json};

use super::{open_waits, paste, read, wait_for_cause};

const AGENT: &str = "agent/host";
/// How long carrack waits for a program before it proceeds.
const RELOAD_WAIT: Duration = Duration::from_secs(75);

fn first_issuer(cluster: &Cluster) -> String {
    text(&read(cluster, "/v1/carrack/status")["Ca"]["Issuers"][0]["Id"]).to_owned()
}

fn condition_of(cluster: &Cluster, issuer: &str) -> Value {
    let status = read(cluster, "/v1/carrack/status");
    let entry = elements(&status["Ca"]["Issuers"]).iter().find(|entry| entry["Id"] == issuer);

    entry.expect("the status does not list the issuer")["Condition"].clone()
}

fn request_withdrawal(cluster: &Cluster, issuer: &str) -> Result<Value, String> {
    let body = json!({ "IssuerID": issuer });
    Ok(cluster.client().send("PUT", "/v1/carrack/issuer-withdrawal", Some(&body))?.json())
}

#[test]
fn an_issuer_stays_until_the_program_has_loaded_its_new_certificate() {
    stall::repeat(withdraw_with_a_blocked_hook);
}

fn withdraw_with_a_blocked_hook() -> Result<(), Stalled> {
    let cluster = Cluster::form(1);
    let program = FileProgram::new("web");
    let _agent = program.start_agent(&cluster, "host");
    let issuer = first_issuer(&cluster);

    cluster.carrack(&["ca", "withdraw", "--issuer", &issuer, "--plan"]).expect_output();
    assert_eq!(condition_of(&cluster, &issuer), Value::Null);

    program.block_on_new_issuer();
    let deadline = Deadline::after(RELOAD_WAIT);
    let response = wait::until("the certificates to be renewed", || {
        let response = request_withdrawal(&cluster, &issuer)?;
        wait::holds(response["InUseCount"] == 0, || response.to_string()).map(|()| response)
    });

    let names_agent = response["Waits"].to_string().contains(AGENT);
    deadline.check(wait::holds(response["Withdrawn"] == false && names_agent, || response.to_string()))?;
    assert_eq!(condition_of(&cluster, &issuer), "drained");

    program.unblock();
    wait::until("the reload to end the wait", || {
        let waits = open_waits(&cluster);
        wait::holds(waits.iter().all(|entry| entry["Kind"] != "issuer_load"), || format!("{waits:?}"))
    });

    cluster.carrack(&["ca", "withdraw", "--issuer", &issuer]).expect_output();
    assert_eq!(condition_of(&cluster, &issuer), "withdrawn");
    Ok(())
}

#[test]
fn a_dead_host_blocks_a_withdrawal_until_it_is_dismissed_as_gone() {
    let cluster = Cluster::form(1);
    let program = FileProgram::new("web");
    program.start_agent(&cluster, "host").kill();
    let issuer = first_issuer(&cluster);

    let blocked = cluster.carrack(&["ca", "withdraw", "--issuer", &issuer, "--timeout", "1s"]);
    assert_eq!(blocked.code, Some(1), "{blocked:?}");

    let command = wait::until("the advice to dismiss the host", || {
        let cause = wait_for_cause(&cluster, AGENT);
        wait::holds(cause["Command"].is_string(), || cause.to_string()).map(|()| cause["Command"].clone())
    });
    paste(&cluster, &command);

    let withdrawal = cluster.carrack(&["ca", "withdraw", "--issuer", &issuer, "--format", "json"]).expect_json();
    assert_eq!(withdrawal["GoneHolders"], json!([AGENT]));

    wait::until("the audit log to name the host", || {
        let records = audit::list(&cluster, &["--action", "issuer.withdraw"]);
        let is_recorded = |record: &Value| record["CutOff"] == json!([AGENT]) && record["Forced"].is_null();
        wait::holds(records.iter().any(is_recorded), || format!("{records:?}"))
    });
}
