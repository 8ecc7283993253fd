//! Obtains certificates through ACME, with each request on a random server. The workload replays requests, finalizes
//! each order from two connections at the same time, and sometimes deletes its credential during an order.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    key::{KeyKind, Signer},
    x509::pem,
};
use carrack_base::{
    jwt::{flattened::hmac_sha256, jwk, svid::sign_compact},
    keys::secret::KeyFactory,
};
use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};

use super::{
    RESPONSE_TIMEOUT, Worker,
    issue::{identity, with_names},
};
use crate::{
    client::{ApiRequest, ApiResponse},
    coverage::CoveragePoint,
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
    invariants::observations::{ClientEvent, Observation},
    trace::Kind,
};

struct Account {
    service: String,
    credential: String,
    key: Arc<dyn Signer>,
    /// `None` until the account is registered.
    url: Option<String>,
}

pub(super) async fn run(mut worker: Worker, mut replica: Worker) {
    let incarnation = ProcessIncarnation::new(format!("acme of {}", worker.host), 1);
    let keys = SeededKeyFactory::new(worker.shared.seed, &incarnation, KeyRegistry::default());
    let generate = || {
        let key = keys.generate(KeyKind::EcP256).expect("failed to generate a key");
        keys.signer(&key).expect("failed to create a signer for the new key")
    };

    let mut registered = None;
    while worker.should_continue().await {
        let Some(account) = &registered else {
            registered = register(&mut worker, generate()).await;
            continue;
        };

        let deletes_credential = worker.random.random_ratio(1, 8);
        let obtained = obtain(&mut worker, &mut replica, account, &*generate(), deletes_credential).await;
        worker.shared.count_operation("ACME order", obtained.is_some());
        registered = registered.filter(|_| !deletes_credential);
    }
}

async fn call(worker: &mut Worker, host: &str, method: &str, path: &str, body: Option<Value>) -> Option<ApiResponse> {
    let response = worker.client.call(host, ApiRequest { method, path, body, within: RESPONSE_TIMEOUT }).await;
    let text = response.as_ref().map_or_else(ToString::to_string, |response| response.status.to_string());
    worker.shared.note(&worker.host, Kind::Client, format!("{method} {path} on {host}: {text}"));
    response.ok()
}

async fn operate(worker: &mut Worker, method: &str, path: &str, body: Value) -> Option<Value> {
    let host = worker.any_server();
    call(worker, &host, method, path, Some(body)).await.filter(ApiResponse::is_success).map(|response| response.json())
}

fn header(response: &ApiResponse, name: &str) -> Option<String> {
    Some(response.headers.get(name)?.to_str().ok()?.into())
}

fn flatten(compact: &str) -> Value {
    Value::from_iter(["protected", "payload", "signature"].into_iter().zip(compact.split('.')))
}

/// Returns the path of a URL that a server has sent.
fn path_of(url: &Value) -> Option<&str> {
    url.as_str().and_then(|url| url.get(url.find("/acme/")?..))
}

/// Sends a signed request with another server's nonce. One in three is then replayed, usually on a third server.
async fn post(
    worker: &mut Worker,
    account: &Account,
    path: &str,
    payload: impl Fn(&str) -> String,
) -> Option<ApiResponse> {
    let host = worker.any_server();
    let nonce = header(&call(worker, &host, "GET", "/acme/new-nonce", None).await?, "replay-nonce")?;

    let mut first = None;
    for _ in 0..1 + u8::from(worker.random.random_ratio(1, 3)) {
        // Without a load balancer, each server has its own URLs, so a replay must be signed again.
        let host = worker.any_server();
        let url = format!("https://{host}{path}");
        let mut protected = json!({ "alg": "ES256", "nonce": nonce, "url": url });
        match &account.url {
            Some(kid) => protected["kid"] = kid.as_str().into(),
            None => protected["jwk"] = jwk::key_members(account.key.public_key()).into(),
        }
        let jws = sign_compact(&*account.key, &protected, payload(&url).as_bytes()).expect("failed to sign a JWS");

        let response = call(worker, &host, "POST", path, Some(flatten(&jws))).await?;
        let datacenter = worker.datacenter;
        let nonce = nonce.clone();
        let is_accepted = response.is_success();
        worker.shared.observe(Observation::Client(ClientEvent::AcmeResponse { datacenter, nonce, is_accepted }));
        first.get_or_insert(response);
    }

    first.filter(ApiResponse::is_success)
}

fn dns_name(service: &str) -> String {
    format!("{}.acme.internal", service.replace('/', "."))
}

async fn register(worker: &mut Worker, key: Arc<dyn Signer>) -> Option<Account> {
    let services: Vec<String> = worker.shared.workload_record().service_tokens.keys().cloned().collect();
    let service = services.choose(&mut worker.random)?.clone();
    worker.client.set_token(worker.shared.operator_token());
    operate(worker, "PUT", "/v1/carrack/service-names", json!({ "Service": service, "Add": [dns_name(&service)] }))
        .await?;

    let created = operate(worker, "PUT", "/v1/carrack/acme/credential", json!({ "Service": service })).await?;
    let mac_key = URL_SAFE_NO_PAD.decode(created["MACKey"].as_str()?).ok()?;
    let account = Account { service, credential: created["KeyID"].as_str()?.into(), key, url: None };

    let registration = |url: &str| {
        let protected = json!({ "alg": "HS256", "kid": account.credential, "url": url });
        let parts = [protected, jwk::key_members(account.key.public_key()).into()];
        let input = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let tag = URL_SAFE_NO_PAD.encode(hmac_sha256(&mac_key, input.as_bytes()));
        json!({ "externalAccountBinding": flatten(&format!("{input}.{tag}")) }).to_string()
    };

    let url = header(&post(worker, &account, "/acme/new-account", registration).await?, "location");
    Some(Account { url, ..account })
}

async fn obtain(
    worker: &mut Worker,
    replica: &mut Worker,
    account: &Account,
    key: &dyn Signer,
    deletes_credential: bool,
) -> Option<()> {
    let name = dns_name(&account.service);
    let identity = identity(worker, &account.service).to_string();
    let identifiers = |_: &str| json!({ "identifiers": [{ "type": "dns", "value": name }] }).to_string();
    let order = post(worker, account, "/acme/new-order", identifiers).await?.json();

    let csr = URL_SAFE_NO_PAD.encode(with_names(key, &[], &[&name], false).as_bytes());
    let path = path_of(&order["finalize"])?;
    let payload = |_: &str| json!({ "csr": csr }).to_string();
    let requested_at = worker.shared.clock.micros();
    worker.shared.observe(Observation::Client(ClientEvent::LeafRequested { identity: identity.clone() }));

    let concurrent = async {
        if deletes_credential {
            replica.client.set_token(replica.shared.operator_token());
            operate(replica, "DELETE", &format!("/v1/carrack/acme/credential/{}", account.credential), json!({})).await;
        } else {
            post(replica, account, path, payload).await;
        }
    };
    let order = futures::join!(post(worker, account, path, payload), concurrent).0?.json();

    let chain = post(worker, account, path_of(&order["certificate"])?, |_| String::new()).await?;
    let chain = pem::decode_certificates(&String::from_utf8_lossy(&chain.body));
    let certificate = chain.expect("an ACME certificate is not PEM").remove(0);

    let datacenter = worker.datacenter;
    worker.shared.observe(Observation::Client(ClientEvent::LeafReceived {
        datacenter,
        identity,
        certificate,
        requested_at,
    }));
    worker.shared.mark(CoveragePoint::AcmeLeafIssued);
    Some(())
}
