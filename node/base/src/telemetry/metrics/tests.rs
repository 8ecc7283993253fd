//! Tests of `telemetry::metrics`.

use std::fmt::Write as _;

use carrack_authority::{
    access::intention::{ClientId, DecisionBasis},
    plan::waits::{Detail, PartyKind, PartyList, WaitKind, WaitState},
    spiffe::Name,
};

use super::*;
use crate::{
    telemetry::labels::{CertificateKind, TopicKind},
    tests::manual_tables::{expect_tables, prose},
};

fn text(metrics: &Metrics, second: u64) -> String {
    metrics.encode(Timestamp::from_seconds(second)).unwrap()
}

fn assert_line(text: &str, line: &str) {
    assert!(text.lines().any(|found| found == line), "`{line}` is not in\n{text}");
}

#[test]
fn metrics_are_encoded_in_openmetrics_format() {
    let metrics = Metrics::new();
    metrics.count_issuance(IssuanceOutcome::Recorded);
    metrics.count_issuance(IssuanceOutcome::Rejected);
    metrics.count_rejection("halted");
    metrics.observe_sign(Duration::from_micros(80));
    metrics.connections(Port::Raft).inc();
    metrics.count_refused_handshake(Port::Raft, "not_a_server");
    metrics.set_queue_depth(Queue::Signing, 12);
    metrics.set_halted(true);
    metrics.set_datacenter_report_ages([("dc2".to_owned(), Duration::from_secs(95))].into_iter());

    let text = text(&metrics, 0);
    assert_line(&text, r#"carrack_issuances_total{outcome="recorded"} 1"#);
    assert_line(&text, r#"carrack_issuances_total{outcome="rejected"} 1"#);
    assert_line(&text, r#"carrack_issuances_total{outcome="unknown"} 0"#);
    assert_line(&text, r#"carrack_issuance_rejections_total{reason="halted"} 1"#);
    assert_line(&text, r#"carrack_sign_seconds_bucket{le="0.0001"} 1"#);
    assert_line(&text, r#"carrack_connections{port="raft"} 1"#);
    assert_line(&text, r#"carrack_handshakes_refused_total{port="raft",reason="not_a_server"} 1"#);
    assert_line(&text, r#"carrack_queue_depth{queue="signing"} 12"#);
    assert_line(&text, "carrack_issuing_halted 1");
    assert_line(&text, r#"carrack_federation_datacenter_silent_seconds{datacenter="dc2"} 95"#);
    assert!(text.ends_with("# EOF\n"));
}

#[test]
fn raft_status_replaces_the_previous_reading() {
    let metrics = Metrics::new();
    let mut reading = RaftReading {
        role: RaftRole::Leader,
        term: 3,
        last_log_index: 12,
        committed_index: 11,
        applied_index: 10,
        snapshot_index: 0,
        lags: vec![(NodeId(2), 4)],
    };
    metrics.set_raft_status(&reading);
    assert_line(&text(&metrics, 0), r#"carrack_raft_replication_lag_entries{node="2"} 4"#);

    reading = RaftReading { role: RaftRole::Follower, lags: Vec::new(), ..reading };
    metrics.set_raft_status(&reading);
    let text = text(&metrics, 0);
    assert_line(&text, r#"carrack_raft_role{role="leader"} 0"#);
    assert_line(&text, r#"carrack_raft_role{role="follower"} 1"#);
    assert_line(&text, "carrack_raft_applied_index 10");
    assert!(!text.contains("carrack_raft_replication_lag_entries{"), "a follower reports no lag");
}

#[test]
fn certificate_expiry_is_computed_at_scrape_time() {
    let metrics = Metrics::new();
    let root = WatchedCertificate {
        kind: CertificateKind::ServerRoot,
        id: "ab:cd".into(),
        server: None,
        not_before: Timestamp::EPOCH,
        not_after: Timestamp::from_seconds(5000),
    };
    metrics.watch_certificates(vec![root]);

    let early = text(&metrics, 4000);
    assert_line(&early, r#"carrack_certificate_expiry_timestamp_seconds{kind="server-root",id="ab:cd"} 5000"#);
    assert_line(&early, r#"carrack_certificate_expiry_remaining_seconds{kind="server-root",id="ab:cd"} 1000"#);

    let late = text(&metrics, 5001);
    assert_line(&late, r#"carrack_certificate_expiry_remaining_seconds{kind="server-root",id="ab:cd"} -1"#);

    metrics.watch_certificates(Vec::new());
    assert!(!text(&metrics, 5001).contains("ab:cd"), "a pruned root must not be reported");
}

#[test]
fn two_servers_in_one_process_have_separate_counters() {
    let one = Metrics::new();
    let other = Metrics::new();
    one.count_expired_peer();
    assert_eq!((one.expired_peers(), other.expired_peers()), (1, 0));
}

/// Sets every metric that has no initial value, because its labels appear only once it has one.
fn fill(metrics: &Metrics) {
    metrics.count_rejection("halted");
    metrics.set_raft_status(&RaftReading {
        role: RaftRole::Leader,
        term: 0,
        last_log_index: 0,
        committed_index: 0,
        applied_index: 0,
        snapshot_index: 0,
        lags: vec![(NodeId(2), 0)],
    });

    let stream = Some(StreamReading { is_open: true, lag: 0 });
    let table = TableReading { name: "tokens", revision: 0, silent_seconds: 0, stream };
    metrics.set_federation_status(&FederationReading { tables: vec![table], unsigned_issuers: 0 });

    metrics.count_refused_connection(Port::Raft, "too_many");
    metrics.count_refused_handshake(Port::Raft, "not_a_server");
    metrics.set_queue_depth(Queue::Signing, 0);
    metrics.set_problems("dc1", &[]);
    metrics.set_table_usage(&carrack_authority::State::default());
    metrics.count_audit_record("changes");
    metrics.set_service_health(&[(("web".into(), "passing"), 1)].into());

    let wait = Wait {
        kind: WaitKind::RevokedRoot,
        key: None,
        parties: PartyList::new(PartyKind::Agent, ["agent/web"]),
        since: Timestamp::EPOCH,
        deadline: None,
        state: WaitState::Harmful,
        detail: Detail::None,
    };
    metrics.set_waits(&[wait], Timestamp::from_seconds(40));

    metrics.set_overdue_acme_certificates([("web".to_owned(), 1)]);
    metrics.set_datacenter_report_ages([("dc2".to_owned(), Duration::ZERO)].into_iter());
    metrics.watch_certificates(vec![WatchedCertificate {
        kind: CertificateKind::Root,
        id: "ab:cd".into(),
        server: None,
        not_before: Timestamp::EPOCH,
        not_after: Timestamp::EPOCH,
    }]);

    metrics.count_decisions(true, DecisionBasis::TrustDomain, 1);
    let client = ClientId::Local("spiffe://td/ns/default/dc/dc1/svc/api".parse().unwrap());
    metrics.count_flow(&client, &Name::parse("service", "web").unwrap(), true, 1);
    metrics.connections(Port::Http).set(0);
    metrics.set_agent_status(&AgentReading {
        server: 0,
        last_contact: None,
        subscriptions: [
            TopicKind::Token,
            TopicKind::Destination,
            TopicKind::Revoked,
            TopicKind::Endpoints,
            TopicKind::Query,
        ]
        .map(|kind| (kind, 0)),
    });
}

/// The labels of a metric, from the first line that shows it.
fn labels(text: &str, name: &str) -> String {
    let line = text.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' '])));
    let line = line.unwrap_or_else(|| panic!("{name} has no value: give it one in `fill`"));
    let inner = line.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map_or("", |(labels, _)| labels);
    let names = inner.split("\",").filter_map(|label| label.split_once('=')).map(|(name, _)| format!("`{name}`"));
    names.collect::<Vec<_>>().join(", ")
}

#[test]
fn the_page_on_metrics_has_every_metric() {
    let server = Metrics::new();
    let agent = Metrics::for_agent();
    [&server, &agent].into_iter().for_each(fill);

    let table = |metrics: &Metrics, other: &Metrics, is_shared: bool| {
        let text = text(metrics, 0);
        let mut table = String::from("| metric | labels | description |\n|---|---|---|\n");
        for metric in metrics.registry.described() {
            if other.registry.described().iter().any(|candidate| candidate.name == metric.name) != is_shared {
                continue;
            }

            let (series, suffix) = match metric.kind.as_str() {
                "counter" => (format!("{}_total", metric.name), "_total"),
                "info" => (format!("{}_info", metric.name), "_info"),
                "histogram" => (format!("{}_bucket", metric.name), "_count"),
                _ => (metric.name.clone(), ""),
            };
            let labels = labels(&text, &format!("{}{suffix}", metric.name));
            writeln!(table, "| `{series}` | {labels} | {} |", prose(&metric.help)).unwrap();
        }
        table
    };

    let tables = [
        ("both", table(&server, &agent, true)),
        ("server", table(&server, &agent, false)),
        ("agent", table(&agent, &server, false)),
    ];
    expect_tables("reference/metrics.md", &tables);
}
