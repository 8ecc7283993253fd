//! Tests how the report of another server becomes problems in this server's status.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{
    Command, Entry, Outcome, Proposal, State,
    cluster::member::{Addresses, AdmitServer, JoinToken},
    id::{Digest, FeatureLevel, NodeId, Revision, StoreId},
    spiffe::Name,
};
use carrack_proto::server::ReportResponse;
use carrack_server::{context::ServerContext, status::problems};
use expect_test::expect;
use tonic::transport::Endpoint;

use super::datacenter::Datacenter;

const PEER: NodeId = NodeId(2);

#[tokio::test]
async fn each_field_of_a_peers_report_has_its_code_and_its_position() {
    let datacenter = Datacenter::begin().await;

    let problems = problems_about_peer(&datacenter, full_report(str::to_owned));

    expect![[r#"
        second_primary: on server peer, second_primary_problem
        promotion_refused: on server peer, refused_promotion_problem
        revocation_lost: on server peer, lost_revocation_problem
        disk_stalled: on server peer, stalled_disk_problem
        backup_failing: on server peer, backup_problem
        wrapping_key_unavailable: on server peer, wrapping_key_problem
        wrapping_key_exposed: on server peer, exposed_wrapping_key_problem
        keys_not_encrypted: on server peer, plaintext_keys_problem
        keys_not_encrypted: some servers encrypt their private keys, but these do not: a. A copy of one of their disks still compromises the CA; set key_encryption.wrapping_key on every server
        pod_signer_failing: on server peer, pod_signer_problem
        audit_failing: on server peer, audit_problem
        audit_overflow: on server peer, audit_retention_problem
        supplied_certificate_expiring: on server peer, supplied_certificate_problem
        agent_files_failing: on server peer, agent_files_problem
        agent_configuration_failing: on server peer, agent_configuration_problem
        catalog_outdated: on server peer, catalog_problem
        gateway_missing: on server peer, gateway_problem
        pod_watch_failing: on server peer, pod_watch_problem
        pod_login_refused: on server peer, pod_login_problem
        service_account_shared: on server peer, shared_account_problem
        mtls_not_enforced: on server peer, shared_account_problem
        server_not_issuing: on server peer, issuing_problem"#]]
    .assert_eq(&problems.join("\n"));
}

#[tokio::test]
async fn each_problem_of_a_peer_is_truncated() {
    let datacenter = Datacenter::begin().await;

    let problems = problems_about_peer(&datacenter, full_report(|_| "x".repeat(100_000)));

    let reported = problems.iter().filter_map(|problem| problem.split_once("on server peer, "));
    let lengths: Vec<usize> = reported.map(|(_, text)| text.len()).collect();
    assert_eq!(lengths, [2048; 21]);
}

/// Returns a report in which `text` derives each problem from its field's name. A new field does not compile until it
/// is listed here.
fn full_report(text: fn(&str) -> String) -> ReportResponse {
    ReportResponse {
        settings: BTreeMap::new(),
        datacenters: Vec::new(),
        sign_ins: Vec::new(),
        key_encryption: Some("file".into()),
        // Only the leader's error counts, and the peer is not the leader.
        rotation_error: Some(text("rotation_error")),
        backup_problem: Some(text("backup_problem")),
        audit_problem: Some(text("audit_problem")),
        pod_signer_problem: Some(text("pod_signer_problem")),
        audit_retention_problem: Some(text("audit_retention_problem")),
        second_primary_problem: Some(text("second_primary_problem")),
        lost_revocation_problem: Some(text("lost_revocation_problem")),
        supplied_certificate_problem: Some(text("supplied_certificate_problem")),
        issuing_problem: Some(text("issuing_problem")),
        agent_files_problem: Some(text("agent_files_problem")),
        wrapping_key_problem: Some(text("wrapping_key_problem")),
        plaintext_keys_problem: Some(text("plaintext_keys_problem")),
        refused_promotion_problem: Some(text("refused_promotion_problem")),
        exposed_wrapping_key_problem: Some(text("exposed_wrapping_key_problem")),
        catalog_problem: Some(text("catalog_problem")),
        gateway_problem: Some(text("gateway_problem")),
        pod_watch_problem: Some(text("pod_watch_problem")),
        pod_login_problem: Some(text("pod_login_problem")),
        agent_configuration_problem: Some(text("agent_configuration_problem")),
        round_trips_us: Default::default(),
        shared_account_problem: Some(text("shared_account_problem")),
        transparent_mode_problem: Some(text("shared_account_problem")),
        stalled_disk_problem: Some(text("stalled_disk_problem")),
    }
}

/// Returns the problems that the peer's `report` adds to the status, as `code: message`.
///
/// This function does not yield to the runtime, so the server's tasks cannot discard the report in between.
fn problems_about_peer(datacenter: &Datacenter, report: ReportResponse) -> Vec<String> {
    let context = datacenter.server.context();
    let state = state_with_peer(context);
    let list = || {
        let problems = problems::list(context, &state).into_iter();
        Vec::from_iter(problems.map(|problem| format!("{}: {}", problem.code.as_str(), problem.message)))
    };
    let unrelated = list();

    let unused_channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
    context.status.reports.receive_from_peer(PEER, unused_channel, report);

    list().into_iter().filter(|problem| !unrelated.contains(problem)).collect()
}

/// Returns a copy of the server's state with a second member. The server's own state is unchanged.
fn state_with_peer(context: &ServerContext) -> State {
    let name = Name::parse("node name", "peer").unwrap();
    let secret = Digest([1; 32]);
    let token = JoinToken {
        secret,
        node_name: name.clone(),
        expires_at: context.now().plus(Duration::from_secs(600)),
        consumed: None,
        created: Revision(0),
    };
    let admission = AdmitServer {
        secret,
        name,
        store: StoreId([2; 16]),
        addresses: Addresses { raft: "peer:8300".into(), grpc: "peer:8503".into(), wan: None },
        sealing_recipient: "age1peer".into(),
        supports: FeatureLevel::SUPPORTED,
        csr: b"csr".as_slice().into(),
        public_key: Digest([3; 32]),
    };

    let commands = [Command::CreateJoinToken(token), Command::AdmitServer(Box::new(admission))];
    let proposals = commands.map(|command| Proposal { proposer: context.identity.node, command });
    let entry = Entry { stamp: context.now(), proposals: proposals.into() };

    let applied = context.replica.state();
    let mut state = applied.state.clone();
    let outcomes = state.apply(applied.index + 1, &entry).outcomes;
    assert_eq!(outcomes, [Outcome::Done, Outcome::Admitted { node: PEER }]);
    state
}
