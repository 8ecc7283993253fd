//! A fake AWS Private CA with fault injection. It serves the JSON protocol of the AWS API reference on loopback.

mod authority;
mod faults;
mod operations;

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, mpsc},
    thread,
};

use axum::{Router, body::Bytes, extract::State, http::HeaderMap, response::Response, routing::post};
use carrack_aws_pca::{PrivateCa, Settings};

pub(crate) use self::faults::Fault;
use self::{faults::Faults, operations::Account};

/// The fake service. It runs until the test process exits.
pub(crate) struct Service {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    account: Mutex<Account>,
    faults: Mutex<Faults>,
}

impl Service {
    /// Starts the service on a separate thread, so that a test can pause its own clock.
    pub(crate) fn start() -> Self {
        let shared = Arc::new(Shared::default());
        let (address_sender, address) = mpsc::sync_channel(1);
        let router = Router::new().route("/", post(handle)).with_state(shared.clone());

        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime starts").block_on(async {
                let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback has a port");
                address_sender.send(listener.local_addr().expect("it is bound")).expect("the test waits");
                axum::serve(listener, router).await
            })
        });
        Self { address: address.recv().expect("the service starts"), shared }
    }

    /// A client with the test's credentials.
    pub(crate) async fn client(&self) -> PrivateCa {
        PrivateCa::open(&self.settings()).await.expect("the environment has credentials")
    }

    pub(crate) fn settings(&self) -> Settings {
        let endpoint = Some(format!("http://{}", self.address));
        Settings { endpoint, region: Some("eu-central-1".into()), ..Settings::default() }
    }

    /// From now on the operation fails in this way; `*` is every operation.
    pub(crate) fn fail(&self, operation: &'static str, fault: Fault) {
        self.shared.faults.lock().expect("poisoned lock").set(operation, fault);
    }

    /// Clears all faults.
    pub(crate) fn heal(&self) {
        self.shared.faults.lock().expect("poisoned lock").clear();
    }

    /// Five minutes pass: idempotency tokens are forgotten.
    pub(crate) fn forget_tokens(&self) {
        self.account().forget_tokens();
    }

    /// The number of calls to `operation`.
    pub(crate) fn calls(&self, operation: &str) -> usize {
        self.shared.faults.lock().expect("poisoned lock").calls(operation)
    }

    pub(crate) fn account(&self) -> std::sync::MutexGuard<'_, Account> {
        self.shared.account.lock().expect("poisoned lock")
    }
}

async fn handle(State(shared): State<Arc<Shared>>, headers: HeaderMap, body: Bytes) -> Response {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let Some(operation) = header("x-amz-target").strip_prefix("ACMPrivateCA.") else {
        return operations::refusal("UnknownOperationException", "no such operation");
    };

    let is_signed = header("authorization").starts_with("AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/");
    if !is_signed || header("x-amz-security-token").is_empty() {
        return operations::refusal("MissingAuthenticationTokenException", "the request is not signed");
    }

    let fault = shared.faults.lock().expect("poisoned lock").record_call(operation);
    if let Some(response) = faults::fault_response(&fault, operation).await {
        return response;
    }

    let request = serde_json::from_slice(&body).expect("the SDK sends JSON");
    let response = shared.account.lock().expect("poisoned lock").handle(operation, &request);
    if matches!(fault, Some(Fault::ResponseLost)) { faults::truncated_response() } else { response }
}
