//! Identifies a request and its sender, for the logs.

use std::net::IpAddr;

use carrack_authority::id::RequestId;
use carrack_ports::Entropy;

/// Generates the ID of a request.
pub fn new_request_id(entropy: &dyn Entropy) -> RequestId {
    let mut id = RequestId([0; 12]);
    entropy.fill(&mut id.0);
    id
}

/// The sender of a request, as far as the connection identifies it.
#[derive(Clone, Debug)]
pub struct RequestSource {
    pub id: RequestId,
    pub address: Option<IpAddr>,
    /// The agent or the other datacenter's server that forwarded the request.
    pub via: Option<String>,
}

impl RequestSource {
    /// The start of [`Self::via`] for an agent. The node name follows.
    pub const VIA_AGENT: &str = "agent/";

    /// Returns the node name of the agent that forwarded the request.
    pub fn agent(&self) -> Option<&str> {
        self.via.as_deref()?.strip_prefix(Self::VIA_AGENT)
    }
}
