//! Performs a rolling upgrade: it restarts each server with the newer release, and then raises the feature level.

use carrack_authority::id::FeatureLevel;
use tokio::time::sleep;

use super::{ANSWER_WITHIN, LOOK, Worker};
use crate::{
    client::ApiRequest,
    coverage::CoveragePoint,
    world::{server::Phase, shared::DriverRequest},
};

/// The part of its life in which a world works with the former release.
const BEFORE: f64 = 0.3;

pub(super) async fn run(mut worker: Worker) {
    let shared = worker.shared.clone();
    sleep(shared.scenario.chaos.mul_f64(BEFORE)).await;
    for server in shared.servers_of(worker.datacenter) {
        // Whatever starts it next: this, a fault, or the operator who joins it.
        server.install(FeatureLevel::SUPPORTED);
        if server.phase() != Phase::Running || !worker.goes_on().await {
            continue;
        }
        let starts = server.starts();
        shared.order(DriverRequest::Kill(server.host.clone()));
        shared.order(DriverRequest::Start(server.host.clone()));
        while server.starts() == starts && worker.goes_on().await {
            sleep(LOOK).await;
        }
    }
    while worker.goes_on().await {
        worker.client.set_token(shared.operator_token());
        let (host, path) = (worker.any_server(), "/v1/carrack/upgrade/finish");
        let call = ApiRequest { method: "PUT", path, body: None, within: ANSWER_WITHIN };
        let answer = worker.client.call(&host, call).await;
        let is_finished = answer.is_ok_and(|answer| answer.is_success());
        shared.count_operation("finish an upgrade", is_finished);
        if is_finished {
            return shared.mark(CoveragePoint::Upgraded);
        }
    }
}
