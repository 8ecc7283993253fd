//! The protobuf fields of SPIRE's server API that the benchmark uses.

use anyhow::ensure;
use prost::Message;
use rustls::pki_types::CertificateDer;

use super::tls_load::Chain;

/// The first request of `AttestAgent`.
#[derive(Clone, Message)]
pub(super) struct AttestRequest {
    #[prost(message, required, tag = "1")]
    parameters: AttestParameters,
}

#[derive(Clone, Message)]
struct AttestParameters {
    #[prost(message, required, tag = "1")]
    evidence: Evidence,
    #[prost(message, required, tag = "2")]
    csr: AgentCsr,
}

#[derive(Clone, Message)]
struct Evidence {
    #[prost(string, tag = "1")]
    attestor: String,
    #[prost(bytes = "vec", tag = "2")]
    payload: Vec<u8>,
}

#[derive(Clone, Message)]
struct AgentCsr {
    #[prost(bytes = "vec", tag = "1")]
    der: Vec<u8>,
}

#[derive(Clone, Message)]
pub(super) struct AttestResponse {
    #[prost(message, required, tag = "1")]
    result: AttestResult,
}

#[derive(Clone, Message)]
struct AttestResult {
    #[prost(message, required, tag = "1")]
    svid: Svid,
}

/// The request of `BatchNewX509SVID`.
#[derive(Clone, Message)]
pub(super) struct SignRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) csrs: Vec<EntryCsr>,
}

#[derive(Clone, Message)]
pub(super) struct EntryCsr {
    #[prost(string, tag = "1")]
    pub(super) entry_id: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) csr: Vec<u8>,
}

#[derive(Clone, Message)]
pub(super) struct SignResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) results: Vec<SignResult>,
}

/// The outcome for one CSR. The call succeeds even if the server rejects every CSR.
#[derive(Clone, Message)]
pub(super) struct SignResult {
    #[prost(message, required, tag = "1")]
    status: Status,
    #[prost(message, required, tag = "2")]
    svid: Svid,
}

#[derive(Clone, Message)]
struct Status {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

#[derive(Clone, Message)]
struct Svid {
    #[prost(bytes = "vec", repeated, tag = "1")]
    chain: Vec<Vec<u8>>,
}

impl AttestRequest {
    pub(super) fn new(join_token: &str, csr: &[u8]) -> Self {
        let evidence = Evidence { attestor: "join_token".into(), payload: join_token.into() };
        Self { parameters: AttestParameters { evidence, csr: AgentCsr { der: csr.into() } } }
    }
}

impl AttestResponse {
    pub(super) fn into_chain(self) -> Chain {
        self.result.svid.chain.into_iter().map(CertificateDer::from).collect()
    }
}

impl SignResult {
    pub(super) fn into_chain(self) -> anyhow::Result<Chain> {
        ensure!(self.status.code == 0, "SPIRE rejected a CSR: {}", self.status.message);
        Ok(self.svid.chain.into_iter().map(CertificateDer::from).collect())
    }
}
