//! The status reports a stopped party whose files trust a revoked root, until it returns, is dismissed or is removed.

use carrack_tests::{
    audit,
    cluster::Cluster,
    file_program::FileProgram,
    http::get,
    json::{elements, text},
    roots,
    server::Start,
    status::problem_messages,
    tokens, wait,
};
use serde_json::json;

use super::{
    ACCEPTS_REVOKED, handshake, issue_peer, open_waits, rotate_and_watch, wait_until_cleared, wait_until_renewed,
    wait_until_reported,
};

const RETURNING: &str = "agent/returning";
const DISMISSED: &str = "agent/dismissed";
const REMOVED: &str = "agent/removed";
const REMOTE: &str = "agent/remote";
/// The prefix of the ID of the `leaf get --renew` process.
const RENEWAL: &str = "service/default/renewal/";
const LOCAL_PARTIES: [&str; 4] = [RETURNING, DISMISSED, REMOVED, RENEWAL];

#[test]
fn stopped_parties_that_trust_a_revoked_root_are_reported_until_they_return_or_are_dismissed_or_removed() {
    let mut primary = Cluster::form(1);
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let programs = ["returning", "dismissed", "removed", "remote", "renewal"].map(FileProgram::new);
    let [returning, dismissed, removed, remote, renewing] = &programs;
    let mut returning_agent = returning.start_agent(&primary, "returning");
    let mut dismissed_agent = dismissed.start_agent(&primary, "dismissed");
    let mut removed_agent = removed.start_agent(&primary, "removed");
    let mut remote_agent = remote.start_agent(&secondary, "remote");
    let renewal = renewing.start_renewal(&primary);

    let old_root = roots::active_id(&primary);
    let mut stolen = issue_peer(&primary, "stolen");
    rotate_and_watch(&primary);
    stolen.roots = roots::bundle_pem(&primary);
    for program in &programs {
        wait_until_renewed(&primary, program);
    }

    assert!(returning_agent.stop(), "{}", returning_agent.log());
    assert_eq!(renewal.stop(), Some(0));
    dismissed_agent.kill();
    removed_agent.kill();
    remote_agent.kill();

    primary.carrack(&["ca", "revoke", "--root", &old_root, "--force"]).expect_output();
    wait_until_reported(&primary, ACCEPTS_REVOKED, &LOCAL_PARTIES);
    wait_until_reported(&secondary, ACCEPTS_REVOKED, &[REMOTE]);
    wait_until_reported(&primary, ACCEPTS_REVOKED, &[REMOTE]);
    for program in &programs {
        assert_eq!(handshake(&stolen, program), Ok(()));
    }
    check_status_output(&primary);
    check_metrics(&primary);

    primary.kill_all();
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    wait_until_reported(&primary, ACCEPTS_REVOKED, &LOCAL_PARTIES);
    wait_until_reported(&primary, ACCEPTS_REVOKED, &[REMOTE]);

    check_dismissal(&primary);
    check_bulk_dismissal(&secondary);
    wait_until_cleared(&primary, ACCEPTS_REVOKED, REMOTE);
    wait_until_reported(&primary, ACCEPTS_REVOKED, &[RETURNING, REMOVED, RENEWAL]);

    primary.carrack(&["agent", "remove", "removed"]).expect_output();
    wait_until_cleared(&primary, ACCEPTS_REVOKED, REMOVED);
    wait_until_reported(&primary, ACCEPTS_REVOKED, &[RETURNING, RENEWAL]);

    returning_agent.start(None);
    let _renewal = renewing.start_renewal(&primary);
    wait::until("the returned parties to acknowledge the revocation", || {
        let waits = open_waits(&primary);
        wait::holds(waits.iter().all(|entry| entry["Harm"] != "accepts_revoked"), || format!("{waits:?}"))
    });
    assert!(handshake(&stolen, returning).is_err());
    assert!(handshake(&stolen, renewing).is_err());

    wait::until("the problem and its metric to clear", || {
        let messages = problem_messages(&primary, ACCEPTS_REVOKED);
        let parties = metric_sum(&primary, "carrack_waiting_parties");
        wait::holds(messages.is_empty() && parties < 1.0, || format!("{parties} parties: {messages}"))
    });
}

fn check_status_output(cluster: &Cluster) {
    let result = cluster.carrack(&["status", "--quiet"]);
    assert_eq!(result.code, Some(3), "{result:?}");
    assert!(result.output.contains(DISMISSED), "{result:?}");

    let status = cluster.carrack(&["ca", "status", "--format", "json"]).expect_json();
    let entry = elements(&status["OpenWaits"])
        .iter()
        .find(|entry| entry["Harm"] == "accepts_revoked" && elements(&entry["Parties"]).contains(&json!(DISMISSED)))
        .unwrap_or_else(|| panic!("no wait names {DISMISSED}: {status}"));
    assert_eq!(entry["State"], "not_blocking", "{entry}");
    assert_eq!(entry["Harmed"], true, "{entry}");
    assert!(entry["LeaseExpiresAt"].is_string(), "{entry}");
    assert!(text(&entry["Command"]).contains("ca dismiss"), "{entry}");
}

fn check_metrics(cluster: &Cluster) {
    wait::until("the metrics to count the parties", || {
        let parties = metric_sum(cluster, "carrack_waiting_parties");
        let seconds = metric_sum(cluster, "carrack_wait_seconds");
        wait::holds(parties >= LOCAL_PARTIES.len() as f64 && seconds > 0.0, || {
            format!("{parties} parties, {seconds} s")
        })
    });
}

/// Sums a gauge over its series for parties that accept revoked certificates, and checks their labels.
fn metric_sum(cluster: &Cluster, name: &str) -> f64 {
    let metrics = get(&cluster.client(), "/metrics").body;
    let mut sum = 0.0;

    for line in metrics.lines().filter(|line| line.starts_with(name) && line.contains(r#"harm="accepts_revoked""#)) {
        assert!(line.contains("change=") && line.contains("party="), "a label is missing: {line}");
        assert!(!line.contains('/'), "a label contains a party ID: {line}");

        let (_, value) = line.rsplit_once(' ').expect("the series has no value");
        sum += value.parse::<f64>().expect("the value is not a number");
    }
    sum
}

fn check_dismissal(cluster: &Cluster) {
    let audit_records = || {
        let mut records = audit::list(cluster, &["--log", "changes"]);
        records.retain(|record| text(&record["Action"]).contains("dismiss"));
        records
    };

    let plan = cluster.carrack(&["ca", "dismiss", "--party", DISMISSED, "--plan"]).expect_output();
    assert!(plan.contains(DISMISSED) && !plan.contains(RETURNING), "{plan}");

    let unknown = cluster.carrack(&["ca", "dismiss", "--party", "agent/mistyped"]);
    assert_ne!(unknown.code, Some(0), "{unknown:?}");
    assert!(unknown.errors.contains("agent/mistyped"), "{unknown:?}");

    cluster
        .carrack(&["acl", "policy", "create", "--name", "reader", "--rules", r#"operator = "read""#])
        .expect_output();
    let token = tokens::create_with_cli(cluster, &["--policy", "reader"]);
    let reader = cluster.any().client().with_token(tokens::secret(&token));
    let denied = reader.send("PUT", "/v1/carrack/ca/parties/dismiss", Some(&json!({ "Parties": [DISMISSED] })));
    assert_eq!(denied.map(|response| response.status), Ok(403));

    // None of the requests above has dismissed the party.
    assert!(problem_messages(cluster, ACCEPTS_REVOKED).contains(DISMISSED));

    cluster.carrack(&["ca", "dismiss", "--party", DISMISSED]).expect_output();
    wait_until_cleared(cluster, ACCEPTS_REVOKED, DISMISSED);

    let record = wait::until("the audit record of the dismissal", || {
        let records = audit_records();
        let found = records.iter().find(|record| record.to_string().contains(DISMISSED));
        found.cloned().ok_or_else(|| format!("{records:?}"))
    });
    assert_eq!(record["Actor"]["Type"], "token", "{record}");
}

fn check_bulk_dismissal(secondary: &Cluster) {
    secondary.carrack(&["ca", "dismiss", "--disconnected-for", "1h"]).expect_output();
    assert!(problem_messages(secondary, ACCEPTS_REVOKED).contains(REMOTE));

    // The status reports a party only after it has been disconnected for 10 s.
    secondary.carrack(&["ca", "dismiss", "--disconnected-for", "1s"]).expect_output();
    wait_until_cleared(secondary, ACCEPTS_REVOKED, REMOTE);
}
