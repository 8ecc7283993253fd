//! The status groups an incident's problems by cause, and its commands resolve the incident without `--force`.

use carrack_tests::{
    agent::Agent,
    audit,
    cluster::Cluster,
    file_program::FileProgram,
    json::{elements, text},
    leaf::expect_leaf,
    roots,
    status::{wait_for_problem, wait_for_trust_problems},
    tokens, wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    REJECTS_VALID, handshake, is_in_bundle, issue_peer, paste, rotate_and_watch, wait_for_cause, wait_until_cleared,
    wait_until_renewed, wait_until_reported,
};

const DEAD: &str = "agent/dead";

#[track_caller]
fn assert_fits_on_screen(output: &str) {
    assert!(output.lines().count() <= 40 && output.split_whitespace().count() <= 450, "{output}");
    assert!(output.contains(DEAD) && !output.contains("--force"), "{output}");
}

/// Leaves the agent with a certificate under the active root that it does not renew.
fn abandon_leaf(cluster: &Cluster, agent: &Agent, service: &str) {
    let token = tokens::create_with_cli(cluster, &["--service-identity", service]);
    expect_leaf(&agent.client().with_token(tokens::secret(&token)), service);

    cluster.carrack(&["acl", "token", "delete", text(&token["AccessorID"])]).expect_output();
}

#[track_caller]
fn assert_causes_cover_problems(status: &Value) {
    let causes = elements(&status["Causes"]);

    for problem in elements(&status["ProblemDetails"]) {
        assert!(causes.iter().any(|cause| elements(&cause["Problems"]).contains(problem)), "{problem}: {status}");
    }
}

#[test]
fn a_compromise_with_a_dead_host_and_four_exposed_roots_fits_on_a_screen_and_needs_no_force() {
    let directory = TempDir::new().unwrap();
    let mut cluster = Cluster::form(1);
    let mut dead = Agent::join(&cluster, "dead", directory.path());

    for service in ["job-1", "job-2", "job-3"] {
        abandon_leaf(&cluster, &dead, service);
        rotate_and_watch(&cluster);
    }
    let program = FileProgram::new("web");
    let _healthy = program.start_agent(&cluster, "healthy");

    // The servers record a connection shortly after the agent has started to serve.
    wait::until("the agent to count as connected", || {
        let plan = cluster.carrack(&["ca", "dismiss", "--party", "agent/healthy", "--gone", "--plan"]);
        wait::holds(plan.errors.contains("is connected"), || format!("{plan:?}"))
    });
    let connected = cluster.carrack(&["ca", "dismiss", "--party", "agent/healthy", "--gone"]);
    assert!(connected.code == Some(1) && connected.errors.contains("is connected"), "{connected:?}");

    dead.kill();
    cluster.add("b");
    let exposed = roots::ids(&cluster);
    assert_eq!(exposed.len(), 4);

    // On a slow machine, the command can time out before the server is removed. It is idempotent.
    let revocation = wait::until("the revocation", || {
        let result = cluster.carrack(&["ca", "revoke", "--server", "b"]);
        wait::holds(result.code == Some(0), || format!("{result:?}")).map(|()| result)
    });
    assert_fits_on_screen(&format!("{}{}", revocation.output, revocation.errors));

    wait_until_renewed(&cluster, &program);
    assert_fits_on_screen(&cluster.carrack(&["status"]).expect_output());
    assert_fits_on_screen(&cluster.carrack(&["ca", "status"]).expect_output());
    assert_causes_cover_problems(&cluster.carrack(&["status", "--format", "json"]).expect_json());

    let plan = cluster.carrack(&["ca", "revoke", "--compromised-roots", "--plan", "--format", "json"]).expect_json();
    assert_eq!(elements(&plan["Roots"]).iter().filter(|root| root["Blocker"].is_string()).count(), 4, "{plan}");

    paste(&cluster, &wait_for_cause(&cluster, DEAD)["Command"]);
    cluster.carrack(&["ca", "revoke", "--compromised-roots"]).expect_output();

    assert!(exposed.iter().all(|root| !is_in_bundle(&cluster, root)));
    assert_eq!(handshake(&issue_peer(&cluster, "afterwards"), &program), Ok(()));
    wait_for_trust_problems(&cluster, &[]);

    wait::until("the audit log to name the host", || {
        let records = audit::list(&cluster, &["--action", "root.revoke"]);
        wait::holds(records.iter().any(|record| record["CutOff"] == json!([DEAD])), || format!("{records:?}"))
    });
}

#[test]
fn a_secondarys_dead_host_keeps_a_tainted_root_until_the_primary_dismisses_it_as_gone() {
    let directory = TempDir::new().unwrap();
    let primary = Cluster::form(1);
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let mut dead = Agent::join(&secondary, "dead", directory.path());

    let old_root = roots::active_id(&primary);
    abandon_leaf(&secondary, &dead, "job");
    rotate_and_watch(&primary);
    dead.kill();

    primary.carrack(&["ca", "taint", "--root", &old_root]).expect_output();
    let cause = wait_for_cause(&primary, DEAD);
    assert_eq!(cause["Command"], "carrack ca dismiss --party agent/dead --gone --dc dc2");

    // Neither of these commands says that the host's programs have stopped.
    secondary.carrack(&["ca", "dismiss", "--party", DEAD]).expect_output();
    secondary.carrack(&["agent", "remove", "dead"]).expect_output();
    let refused = primary.carrack(&["ca", "revoke", "--compromised-roots"]);
    assert!(refused.code == Some(1) && refused.output.contains(DEAD), "{refused:?}");
    assert!(is_in_bundle(&primary, &old_root));

    primary.carrack(&["ca", "dismiss", "--party", DEAD, "--gone"]).expect_output();
    secondary.carrack(&["ca", "revoke", "--compromised-roots"]).expect_output();
    assert!(!is_in_bundle(&primary, &old_root));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_status_names_the_token_of_a_false_report_and_the_command_that_ends_it() {
    const PROGRAM: &str = "service/default/web/liar";

    let cluster = Cluster::form(1);
    let token = tokens::create_with_cli(&cluster, &["--service-identity", "web"]);
    let reporter = cluster.any().client().with_token(tokens::secret(&token));

    let unknown_root = ["ab"; 20].join(":");
    let expires_at = expect_leaf(&reporter, "web")["ValidBefore"].take();
    let report = json!({ "Name": "liar", "LoadedRootIDs": [unknown_root], "ExpiresAt": expires_at });

    let cause = wait::until("the problem", || {
        let response = reporter.send("PUT", "/v1/carrack/ca/parties/program/web", Some(&report))?;
        assert_eq!(response.status, 200, "{}", response.body);

        let cause = cluster.any().status(&cluster.token)?["Causes"][0].clone();
        wait::holds(cause["Parties"][0] == PROGRAM, || cause.to_string()).map(|()| cause)
    });
    assert!(text(&cause["Advice"]).contains(text(&token["AccessorID"])), "{cause}");
    wait_until_reported(&cluster, REJECTS_VALID, &[PROGRAM]);

    paste(&cluster, &cause["Command"]);
    wait_until_cleared(&cluster, REJECTS_VALID, PROGRAM);
}

#[test]
fn the_primary_reports_a_join_secret_that_the_revocation_of_an_issuer_has_disabled() {
    let directory = TempDir::new().unwrap();
    let secret_file = directory.path().join("join-secret");
    std::fs::write(&secret_file, "a secret that has more than thirty-two bytes").unwrap();

    let primary = Cluster::form(1);
    let flag = format!("--join-secret-file={}", secret_file.display());
    let secondary = Cluster::builder(1).flags(&[&flag]).secondary("dc2", &primary).form();
    let issuer = secondary.any().status(&secondary.token).unwrap()["Ca"]["Issuers"][0]["Id"].take();

    primary.carrack(&["ca", "revoke", "--issuer", text(&issuer), "--force"]).expect_output();

    wait_for_problem(&primary, "task_failing", "the join secret was disabled");
    assert_eq!(audit::one(&primary, &["--action", "issuer.revoke"])["Forced"], true);
}
