//! A minimal ACME client. It sends each request to the next server, as a round-robin load balancer would.

use std::fs;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_base::jwt::{flattened::hmac_sha256, jwk, svid::sign_compact};
use serde_json::{Value, json};

use crate::{
    cluster::Cluster,
    csr::{CsrKey, San},
    http::{Http, HttpResponse},
    server::Server,
    tls::root_store,
};

/// The URL below which the client addresses every server.
pub const BASE: &str = "https://localhost/acme/";

/// Assigns `SERVICE.internal` to a service, and creates a credential for it in the primary `cluster`.
pub fn create_credential(cluster: &Cluster, service: &str) -> Value {
    let name = format!("{}.internal", service.replace('/', "."));
    cluster.carrack(&["service", "names", service, "--dns", &name]).expect_output();
    cluster.carrack(&["acme", "credential", "create", service, "--format", "json"]).expect_json()
}

pub fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

pub fn public_jwk(key: &CsrKey) -> Value {
    jwk::key_members(key.0.public_key()).into()
}

fn flatten(compact: &str) -> Value {
    Value::from_iter(["protected", "payload", "signature"].into_iter().zip(compact.split('.')))
}

/// Signs a JWS. A null payload is sent as the empty payload of a POST-as-GET request.
pub fn sign(key: &CsrKey, mut header: Value, payload: &Value) -> Value {
    header["alg"] = "ES256".into();
    let payload = if payload.is_null() { String::new() } else { payload.to_string() };
    flatten(&sign_compact(&*key.0, &header, payload.as_bytes()).expect("failed to sign a JWS"))
}

pub struct AcmeClient {
    servers: Vec<Http>,
    requests: usize,
    pub key: CsrKey,
    /// The account's URL. Without one, requests carry the key itself.
    pub account: Option<String>,
    nonce: Option<String>,
}

impl AcmeClient {
    /// Creates a client with a new key, for the running servers among `servers`.
    pub fn new(servers: &[Server]) -> Self {
        let connect = |server: &Server| {
            let ca = fs::read_to_string(server.data_directory().join("server-ca.pem")).expect("no server-ca.pem");
            let roots = root_store(&ca).expect("server-ca.pem is invalid");
            Http::for_url(format!("https://{}", server.https), roots).with_header("host", "localhost")
        };

        let servers = servers.iter().filter(|server| server.is_running()).map(connect).collect();
        Self { servers, requests: 0, key: CsrKey::generate(), account: None, nonce: None }
    }

    /// Returns the connection to the next server.
    pub fn next_server(&mut self) -> &Http {
        self.requests += 1;
        &self.servers[self.requests % self.servers.len()]
    }

    #[track_caller]
    fn receive(&mut self, response: Result<HttpResponse, String>) -> HttpResponse {
        let response = response.expect("an ACME request got no response");
        self.nonce = Some(response.header("replay-nonce").expect("the response has no nonce").into());
        response
    }

    /// Sends an unsigned request. `path` is relative to [`BASE`].
    #[track_caller]
    pub fn get(&mut self, path: &str) -> HttpResponse {
        let response = self.next_server().send("GET", &format!("/acme/{path}"), None);
        self.receive(response)
    }

    /// Signs a request with the latest nonce. `url` is absolute, or relative to [`BASE`].
    pub fn jws(&mut self, url: &str, payload: &Value) -> Value {
        if self.nonce.is_none() {
            self.get("new-nonce");
        }

        let mut header =
            json!({ "url": format!("{BASE}{}", url.trim_start_matches(BASE)), "nonce": self.nonce.take() });
        match &self.account {
            Some(account) => header["kid"] = account.as_str().into(),
            None => header["jwk"] = public_jwk(&self.key),
        }

        sign(&self.key, header, payload)
    }

    #[track_caller]
    pub fn send(&mut self, url: &str, body: &str) -> HttpResponse {
        let path = format!("/acme/{}", url.trim_start_matches(BASE));
        let response = self.next_server().post(&path, "application/jose+json", body);
        self.receive(response)
    }

    #[track_caller]
    pub fn post(&mut self, url: &str, payload: &Value) -> HttpResponse {
        let jws = self.jws(url, payload);
        self.send(url, &jws.to_string())
    }

    /// Returns the payload that registers this client's key with a credential.
    pub fn registration(&self, credential: &Value) -> Value {
        let header = json!({ "alg": "HS256", "kid": credential["KeyID"], "url": format!("{BASE}new-account") });
        let input = format!("{}.{}", encode(header.to_string()), encode(public_jwk(&self.key).to_string()));

        let key = credential["MACKey"].as_str().and_then(|key| URL_SAFE_NO_PAD.decode(key).ok());
        let tag = hmac_sha256(&key.expect("the credential has no MAC key"), input.as_bytes());
        json!({ "termsOfServiceAgreed": true, "externalAccountBinding": flatten(&format!("{input}.{}", encode(tag))) })
    }

    /// Replaces this client's account with a new one.
    #[track_caller]
    pub fn register(&mut self, credential: &Value) {
        self.key = CsrKey::generate();
        self.account = None;

        let response = self.post("new-account", &self.registration(credential));
        assert_eq!(response.status, 201, "{}", response.body);
        self.account = response.header("location").map(str::to_owned);
    }

    /// Orders a certificate. `fields` is an object with additional fields.
    #[track_caller]
    pub fn order(&mut self, name: &str, mut fields: Value) -> HttpResponse {
        fields["identifiers"] = json!([{ "type": "dns", "value": name }]);
        self.post("new-order", &fields)
    }

    #[track_caller]
    pub fn finalize(&mut self, order: &Value, key: &CsrKey, names: &[San<'_>]) -> HttpResponse {
        let url = order["finalize"].as_str().unwrap_or_else(|| panic!("not an order: {order}"));
        self.post(url, &json!({ "csr": encode(key.request(names)) }))
    }

    /// Creates an order, reads its authorization, finalizes it, and returns the certificate chain.
    #[track_caller]
    pub fn obtain(&mut self, name: &str, key: &CsrKey, fields: Value) -> String {
        let order = self.order(name, fields).json();
        let authorization = order["authorizations"][0].as_str().unwrap_or_else(|| panic!("not an order: {order}"));
        assert_eq!(self.post(authorization, &Value::Null).json()["status"], "valid");

        let order = self.finalize(&order, key, &[San::Dns(name)]).json();
        let url = order["certificate"].as_str().unwrap_or_else(|| panic!("no certificate: {order}"));

        let response = self.post(url, &Value::Null);
        assert_eq!(response.header("content-type"), Some("application/pem-certificate-chain"), "{}", response.body);
        response.body
    }
}
