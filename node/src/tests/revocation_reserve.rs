//! A bulk revocation stops at the reserve of the revocation table, and the status and the metrics report that.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome,
    id::Serial,
    revocation::{BULK_REVOCATIONS_MAX, REVOCATIONS_PER_BATCH_MAX, Revocation, SMALL_REVOCATION_MAX},
};
use serde_json::json;
use tokio::time::Instant;

use super::datacenter::Datacenter;

const HOUR: Duration = Duration::from_secs(3600);

async fn add_revocations(datacenter: &Datacenter, count: usize) {
    let replica = &datacenter.server.context().replica;
    let until = replica.cluster_time().plus(HOUR);

    let revocation = |number: usize| {
        let mut serial = Serial([1; 20]);
        serial.0[12..].copy_from_slice(&(number as u64).to_be_bytes());
        Revocation::new(serial, until, "")
    };
    let revocations: Vec<_> = (0..count).map(revocation).collect();

    for batch in revocations.chunks(REVOCATIONS_PER_BATCH_MAX) {
        let proposed = replica.propose(Command::RevokeLeaves(batch.to_vec()), Instant::now() + HOUR).await;
        assert_eq!(proposed.unwrap().outcome, Outcome::Done);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_revocation_leaves_the_reserve_to_small_ones() {
    let datacenter = Datacenter::begin().await;
    let token = datacenter.get("/v1/acl/token/self").managed().ok().await;

    let mut leaves = Vec::new();
    for number in 0..SMALL_REVOCATION_MAX + 5 {
        leaves.push(datacenter.get(&format!("/v1/agent/connect/ca/leaf/web-{number}")).managed().ok().await);
    }
    add_revocations(&datacenter, BULK_REVOCATIONS_MAX - 2).await;

    let of_token = json!({ "AccessorID": token["AccessorID"] });
    let refusal = datacenter.put("/v1/carrack/revocations").managed().json(&of_token).expect(409).await;
    refusal.assert_error("limit_reached", "103 matching certificates are NOT revoked");
    assert!(refusal.text.contains("carrack ca withdraw"), "{}", refusal.text);

    let single = json!({ "SerialNumber": leaves[50]["SerialNumber"] });
    let small = json!({ "SpiffeID": leaves[51]["ServiceURI"] });
    datacenter.put("/v1/carrack/revocation").managed().json(&single).ok().await;
    datacenter.put("/v1/carrack/revocations").managed().json(&small).ok().await;

    let problems = datacenter.get("/v1/carrack/status").managed().ok().await["ProblemDetails"].to_string();
    assert!(problems.contains("table_nearly_full") && problems.contains("80002 of"), "{problems}");

    let metrics = datacenter.get("/metrics").managed().expect(200).await.text;
    assert!(metrics.contains(r#"carrack_table_records{table="revocations"} 80002"#), "{metrics}");
}
