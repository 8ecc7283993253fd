//! A double of AWS Private CA: its JSON protocol over HTTP on loopback, after AWS' API reference. It can be told to
//! fail.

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

/// A running double. It ends with the process of the test.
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
    /// Starts it in a thread of its own, so that a test can stop its own clock.
    pub(crate) fn start() -> Self {
        let shared = Arc::new(Shared::default());
        let (address_is, address) = mpsc::sync_channel(1);
        let router = Router::new().route("/", post(answer)).with_state(shared.clone());
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime starts").block_on(async {
                let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback has a port");
                address_is.send(listener.local_addr().expect("it is bound")).expect("the test waits");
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
        self.shared.faults.lock().expect("no test panics there").set(operation, fault);
    }

    /// Nothing fails any more.
    pub(crate) fn heal(&self) {
        self.shared.faults.lock().expect("no test panics there").clear();
    }

    /// Five minutes pass: idempotency tokens are forgotten.
    pub(crate) fn forget_tokens(&self) {
        self.account().forget_tokens();
    }

    /// How often an operation was asked for.
    pub(crate) fn calls(&self, operation: &str) -> usize {
        self.shared.faults.lock().expect("no test panics there").calls(operation)
    }

    pub(crate) fn account(&self) -> std::sync::MutexGuard<'_, Account> {
        self.shared.account.lock().expect("no test panics there")
    }
}

async fn answer(State(shared): State<Arc<Shared>>, headers: HeaderMap, body: Bytes) -> Response {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let Some(operation) = header("x-amz-target").strip_prefix("ACMPrivateCA.") else {
        return operations::refusal("UnknownOperationException", "no such operation");
    };
    let is_signed = header("authorization").starts_with("AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/");
    if !is_signed || header("x-amz-security-token").is_empty() {
        return operations::refusal("MissingAuthenticationTokenException", "the request is not signed");
    }
    let fault = shared.faults.lock().expect("no test panics there").of(operation);
    if let Some(answer) = faults::instead(&fault, operation).await {
        return answer;
    }
    let request = serde_json::from_slice(&body).expect("the SDK sends JSON");
    let answer = shared.account.lock().expect("no test panics there").answer(operation, &request);
    if matches!(fault, Some(Fault::AnswerIsLost)) { faults::broken() } else { answer }
}
