//! Assigns DNS names to services, removes them and transfers them between services. It also requests certificates with
//! names that may belong to another service.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::key::{KeyKind, Signer};
use carrack_base::keys::secret::KeyFactory;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::json;

use super::{
    ANSWER_WITHIN, Worker,
    issue::{PendingLeafRequest, identity, sign, with_names},
};
use crate::{
    client::{ApiRequest, ApiResponse},
    coverage::CoveragePoint,
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
    trace::Kind,
};

/// Few, so that services compete for them.
const NAMES: [&str; 3] = ["a.internal", "b.internal", "c.internal"];

pub(super) async fn run(mut worker: Worker) {
    let start = ProcessIncarnation::new(format!("names of {}", worker.host), 1);
    let keys = SeededKeyFactory::new(worker.shared.seed, &start, KeyRegistry::default());
    let mut signers: BTreeMap<String, Arc<dyn Signer>> = BTreeMap::new();
    while worker.goes_on().await {
        let services: Vec<String> = worker.shared.book().service_tokens.keys().cloned().collect();
        let Some(service) = services.choose(&mut worker.random).cloned() else { continue };
        let name = *NAMES.choose(&mut worker.random).expect("there are some");
        if worker.random.random_ratio(1, 3) {
            change(&mut worker, &service, name).await;
            continue;
        }
        let make = || {
            let key = keys.generate(KeyKind::EcP256).expect("the seeded key maker makes every kind");
            keys.signer(&key).expect("a key that was just made can sign")
        };
        let signer = signers.entry(service.clone()).or_insert_with(make).clone();
        ask(&mut worker, &service, name, signer).await;
    }
}

/// Gives a name to a service, or takes it away.
async fn change(worker: &mut Worker, service: &str, name: &str) {
    worker.client.set_token(worker.shared.operator_token());
    let takes_over = worker.random.random_ratio(1, 4);
    let body = match worker.random.random_ratio(2, 3) {
        true => json!({ "Service": service, "Add": [name], "TakeOver": takes_over }),
        false => json!({ "Service": service, "Remove": [name] }),
    };
    let (host, path) = (worker.any_server(), "/v1/carrack/service-names");
    let call = ApiRequest { method: "PUT", path, body: Some(body.clone()), within: ANSWER_WITHIN };
    let answer = worker.client.call(&host, call).await;
    let is_done = answer.as_ref().is_ok_and(ApiResponse::is_success);
    if answer.as_ref().is_ok_and(|answer| answer.status == 400) {
        worker.shared.mark(CoveragePoint::NameRefused);
    }
    worker.shared.count_operation("change DNS names", is_done);
    let text = answer.map_or_else(|lost| lost.to_string(), |answer| format!("{} {}", answer.status, answer.text()));
    worker.shared.note(&worker.host, Kind::Client, format!("{body}: {text}"));
}

/// Asks for a leaf with a name. Whether it may have it, `dns_names_are_own` judges.
async fn ask(worker: &mut Worker, service: &str, name: &str, signer: Arc<dyn Signer>) {
    let uri = identity(worker, service).to_string();
    let csr = with_names(&*signer, &[uri], &[name], false);
    let asked = PendingLeafRequest::new(&worker.shared, worker.datacenter, service, signer);
    let answer = sign(worker, service, &csr).await;
    let is_done = answer.as_ref().is_ok_and(ApiResponse::is_success);
    worker.shared.count_operation("leaf with a DNS name", is_done);
    if let Ok(answer) = answer
        && is_done
        && !asked.is_overslept(&worker.shared)
        && let Some((serial, leaf)) = asked.receive(&worker.shared, &worker.host, &answer)
    {
        worker.shared.book().receive(serial, leaf);
    }
}
