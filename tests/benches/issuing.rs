//! Generates load on the agent leaf route, which carrack and Consul both serve. Each request names a new service, so it
//! misses the cache and gets a new key and certificate.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, ensure};
use carrack_tests::{cluster::Cluster, http::Http};
use serde_json::{Value, json};

use crate::http_load::{self, Round};

/// The number of concurrent clients that saturates a small machine.
pub(crate) const CLIENTS: usize = 64;
/// The number of ACL tokens that share the load. Each has a certificate quota, and together the quotas reach the
/// datacenter's limit.
const TOKENS: usize = 20;
/// The length of one round of load in [`Workload::fill`], which checks the certificate count after each round.
const FILL_STEP: Duration = Duration::from_millis(500);

/// Encodes the request with the given sequence number.
pub(crate) type RequestEncoder = Arc<dyn Fn(usize) -> Vec<u8> + Send + Sync>;

/// Sends a PUT request that must succeed, and returns the JSON response, or null if it is empty.
pub(crate) fn put(client: &Http, path: &str, body: &Value) -> anyhow::Result<Value> {
    let response = client.send("PUT", path, Some(body)).map_err(anyhow::Error::msg)?;
    ensure!((200..300).contains(&response.status), "PUT {path}: {} {}", response.status, response.body);
    Ok(if response.body.is_empty() { Value::Null } else { response.json() })
}

/// Returns a string field of a response.
pub(crate) fn text(response: &Value, pointer: &str) -> anyhow::Result<String> {
    let field = response.pointer(pointer).and_then(Value::as_str);
    field.map(str::to_owned).with_context(|| format!("the response has no {pointer}"))
}

/// Returns a service name that no earlier request has used.
pub(crate) fn new_service() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("workload-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Creates tokens that may request a certificate for any service.
pub(crate) fn create_tokens(operator: &Http) -> anyhow::Result<Vec<String>> {
    let policy = json!({ "Name": "bench", "Rules": r#"service_prefix "" { policy = "write" }"# });
    put(operator, "/v1/acl/policy", &policy)?;
    let token = json!({ "Policies": [{ "Name": "bench" }] });
    (0..TOKENS).map(|_| text(&put(operator, "/v1/acl/token", &token)?, "/SecretID")).collect()
}

pub(crate) fn leaf_requests(tokens: Vec<String>) -> RequestEncoder {
    Arc::new(move |number| {
        let path = format!("/v1/agent/connect/ca/leaf/{}", new_service());
        http_load::request("GET", &path, &tokens[number % tokens.len()], "")
    })
}

/// A kind of certificate request, and the servers that receive it.
pub(crate) struct Workload {
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) requests: RequestEncoder,
}

impl Workload {
    /// Creates a workload for the leaf route of every server.
    pub(crate) fn for_cluster(cluster: &Cluster) -> anyhow::Result<Self> {
        let requests = leaf_requests(create_tokens(&cluster.client())?);
        Ok(Self { addresses: cluster.servers.iter().map(|server| server.http).collect(), requests })
    }

    pub(crate) fn run(&self, clients: usize, duration: Duration) -> anyhow::Result<Round> {
        let requests = self.requests.clone();
        let encode = move |client, number| requests(client + number);
        http_load::runtime()?.block_on(http_load::round(&self.addresses, clients, duration, encode))
    }

    /// Issues at least `certificates` certificates.
    pub(crate) fn fill(&self, certificates: usize) -> anyhow::Result<Vec<Round>> {
        let mut rounds = Vec::new();
        let mut issued = 0;
        while issued < certificates {
            let round = self.run(CLIENTS, FILL_STEP)?;
            ensure!(round.latencies.count() > 0, "no certificate was issued: {}", round.refused.1.unwrap_or_default());
            issued += round.latencies.count();
            rounds.push(round);
        }
        Ok(rounds)
    }
}
