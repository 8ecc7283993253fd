//! Assigns DNS names to services, removes them and transfers them between services. It also requests certificates with
//! names that may belong to another service.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::key::{KeyKind, Signer};
use carrack_base::keys::secret::KeyFactory;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::json;

use super::{
    RESPONSE_TIMEOUT, Worker,
    issue::{PendingLeafRequest, identity, sign, with_names},
};
use crate::{
    client::{ApiRequest, ApiResponse},
    coverage::CoveragePoint,
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
    trace::Kind,
};

/// There are only a few DNS names, so that services compete for them.
const NAMES: [&str; 3] = ["a.internal", "b.internal", "c.internal"];
const OVERLAPPING_NAMES: [&str; 3] = ["*.shop.internal", "a.shop.internal", "b.shop.internal"];

pub(super) async fn run(mut worker: Worker) {
    let incarnation = ProcessIncarnation::new(format!("names of {}", worker.host), 1);
    let keys = SeededKeyFactory::new(worker.shared.seed, &incarnation, KeyRegistry::default());
    let mut signers: BTreeMap<String, Arc<dyn Signer>> = BTreeMap::new();
    let names = if worker.shared.scenario.has_wildcards() { OVERLAPPING_NAMES } else { NAMES };

    while worker.should_continue().await {
        let services: Vec<String> = worker.shared.workload_record().service_tokens.keys().cloned().collect();
        let Some(service) = services.choose(&mut worker.random).cloned() else { continue };
        let name = *names.choose(&mut worker.random).expect("the list of DNS names is empty");
        if worker.random.random_ratio(1, 3) {
            change(&mut worker, &service, name).await;
            continue;
        }

        let generate = || {
            let key = keys.generate(KeyKind::EcP256).expect("failed to generate a leaf key");
            keys.signer(&key).expect("failed to create a signer for the new key")
        };
        let signer = signers.entry(service.clone()).or_insert_with(generate).clone();
        request_leaf(&mut worker, &service, name, signer).await;
    }
}

/// Assigns a DNS name to a service, or removes it.
async fn change(worker: &mut Worker, service: &str, name: &str) {
    worker.client.set_token(worker.shared.operator_token());
    let takes_over = worker.random.random_ratio(1, 4);
    let assigns = worker.random.random_ratio(2, 3);
    // The choice draws no random number, so that the other seeds' runs stay the same.
    let is_common_name =
        worker.shared.scenario.seed % 32 == 19 && (worker.shared.clock.micros() / 1_000_000).is_multiple_of(2);
    let body = if !assigns {
        json!({ "Service": service, "Remove": [name] })
    } else if is_common_name {
        json!({ "Service": service, "CommonName": name, "TakeOver": takes_over })
    } else {
        json!({ "Service": service, "Add": [name], "TakeOver": takes_over })
    };

    let host = worker.any_server();
    let path = "/v1/carrack/service-names";
    let call = ApiRequest { method: "PUT", path, body: Some(body.clone()), within: RESPONSE_TIMEOUT };
    let response = worker.client.call(&host, call).await;

    let is_done = response.as_ref().is_ok_and(ApiResponse::is_success);
    if response.as_ref().is_ok_and(|response| response.status == 400) {
        worker.shared.mark(CoveragePoint::NameRefused);
    }
    worker.shared.count_operation("change DNS names", is_done);
    let text = response
        .map_or_else(|failure| failure.to_string(), |response| format!("{} {}", response.status, response.text()));
    worker.shared.note(&worker.host, Kind::Client, format!("{body}: {text}"));
}

/// Requests a leaf with a DNS name. The invariant `dns_names_exclusive` checks whether the service owns that name.
async fn request_leaf(worker: &mut Worker, service: &str, name: &str, signer: Arc<dyn Signer>) {
    let uri = identity(worker, service).to_string();
    let csr = with_names(&*signer, &[uri], &[name], false);
    let pending = PendingLeafRequest::new(&worker.shared, worker.datacenter, service, signer);
    let response = sign(worker, service, &csr).await;

    let is_done = response.as_ref().is_ok_and(ApiResponse::is_success);
    worker.shared.count_operation("leaf with a DNS name", is_done);
    if let Ok(response) = response
        && is_done
        && !pending.spans_time_skip(&worker.shared)
        && let Some((serial, leaf)) = pending.receive(&worker.shared, &worker.host, &response)
    {
        worker.shared.workload_record().receive(serial, leaf);
    }
}
