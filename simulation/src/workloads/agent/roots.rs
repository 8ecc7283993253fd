//! Watches an agent's trust bundle and checks that its index never decreases while the agent's process runs, even if
//! the agent switches servers.

use carrack_authority::{id::Revision, x509::pem};
use rand::RngExt;

use super::AgentWorker;
use crate::workloads::prober::Bundle;

const ROOTS: &str = "/v1/agent/connect/ca/roots";

pub(super) async fn run(mut worker: AgentWorker) {
    let mut newest = 0;
    while worker.should_continue().await {
        let requested_at = worker.shared.clock.micros();
        if worker.random.random_ratio(1, 4) {
            fetch_bundle(&mut worker).await;
            continue;
        }

        let path =
            if worker.random.random_ratio(1, 2) { ROOTS.to_owned() } else { format!("{ROOTS}?index={newest}&wait=2s") };
        let response = worker.fetch(&path).await;
        worker.note("roots of an agent", "roots", requested_at, &response);

        let Some(response) = response.ok().filter(|response| response.is_success()) else { continue };
        let index = response.index.unwrap_or(0);
        if index < newest {
            let text = format!("the agent {} returned index {index} after {newest} for the roots", worker.agent.host);
            worker.shared.violate("watch_monotone", text);
        }
        newest = index;
    }
}

/// Fetches the trust bundle with which the workloads on this host verify their peers.
async fn fetch_bundle(worker: &mut AgentWorker) {
    let requested_at = worker.shared.clock.micros();
    let fetched_at = worker.shared.clock.now();
    let response = worker.fetch(&format!("{ROOTS}?pem=true")).await;
    worker.note("roots of an agent", "bundle", requested_at, &response);

    let Some(response) = response.ok().filter(|response| response.is_success()) else { return };
    match pem::decode_certificates(&String::from_utf8_lossy(&response.body)) {
        Ok(roots) if !roots.is_empty() => {
            let datacenter = worker.agent.datacenter;
            let revision = Revision(response.index.unwrap_or(u64::MAX));
            let bundle = Bundle { roots: roots.into(), fetched_at, datacenter, revision };
            worker.shared.workload_record().bundles.insert(worker.agent.host.clone(), bundle);
        }
        _ => {
            let text = format!("cannot parse the trust bundle from {}: {}", worker.agent.host, response.text());
            worker.shared.violate("no_failed_handshake", text);
        }
    }
}
