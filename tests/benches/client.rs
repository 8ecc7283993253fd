//! A closed-loop gRPC client. It sends one request at a time over one TLS connection, with pregenerated CSRs.

use std::time::Duration;

use bytes::Bytes;
use carrack_proto::server::{SignRequest, certificates_client::CertificatesClient};
use tokio::time::Instant;
use tonic::{Request, transport::Channel};

/// The results of one client.
#[derive(Debug, Default)]
pub(crate) struct ClientResults {
    /// The latency of each issued leaf.
    pub(crate) latencies: Vec<Duration>,
    /// The error message of each failed request.
    pub(crate) refusals: Vec<String>,
}

/// Requests leaves until `end`.
pub(crate) async fn run(
    mut client: CertificatesClient<Channel>,
    token: String,
    csrs: Vec<Bytes>,
    end: Instant,
) -> ClientResults {
    let mut results = ClientResults::default();
    for csr in csrs.iter().cycle() {
        let started_at = Instant::now();
        if started_at >= end {
            break;
        }

        let mut request = Request::new(SignRequest { csr: csr.clone(), slot: String::new() });
        match token.parse() {
            Ok(value) => drop(request.metadata_mut().insert("x-consul-token", value)),
            Err(error) => results.refusals.push(format!("the token is not a valid gRPC metadata value: {error}")),
        }

        match client.sign(request).await {
            Ok(_) => results.latencies.push(started_at.elapsed()),
            Err(status) => results.refusals.push(status.to_string()),
        }
    }
    results
}
