//! Performs a rolling upgrade: it restarts each server with the newer release, and then raises the feature level.

use carrack_authority::id::FeatureLevel;
use tokio::time::sleep;

use super::{POLL_INTERVAL, RESPONSE_TIMEOUT, Worker};
use crate::{
    client::ApiRequest,
    coverage::CoveragePoint,
    world::{server::Phase, shared::DriverRequest},
};

/// The fraction of the fault period during which all servers run the older release.
const OLD_RELEASE_FRACTION: f64 = 0.3;

pub(super) async fn run(mut worker: Worker) {
    let shared = worker.shared.clone();
    sleep(shared.scenario.chaos.mul_f64(OLD_RELEASE_FRACTION)).await;

    for server in shared.servers_of(worker.datacenter) {
        // The server runs the new release after its next restart, whether this workload, a fault or the operator causes
        // it.
        server.install(FeatureLevel::SUPPORTED);
        if server.phase() != Phase::Running || !worker.should_continue().await {
            continue;
        }

        let starts = server.starts();
        shared.order(DriverRequest::Kill(server.host.clone()));
        shared.order(DriverRequest::Start(server.host.clone()));
        while server.starts() == starts && worker.should_continue().await {
            sleep(POLL_INTERVAL).await;
        }
    }

    while worker.should_continue().await {
        worker.client.set_token(shared.operator_token());
        let host = worker.any_server();
        let path = "/v1/carrack/upgrade/finish";
        let call = ApiRequest { method: "PUT", path, body: None, within: RESPONSE_TIMEOUT };
        let response = worker.client.call(&host, call).await;

        let is_finished = response.is_ok_and(|response| response.is_success());
        shared.count_operation("finish an upgrade", is_finished);
        if is_finished {
            return shared.mark(CoveragePoint::Upgraded);
        }
    }
}
