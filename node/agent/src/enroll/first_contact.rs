//! The first connection of a joining server, datacenter or agent to the servers listed in its token. The client trusts
//! only the pinned server CA, and tries each address until a server responds.

use std::sync::Arc;

use carrack_authority::id::Digest;
use carrack_base::{
    grpc_client::{connect, failure_reason},
    network::Network,
    tls::{
        client::{Alpn, ClientDialer, ServerRoots},
        clock::TlsClock,
        peer::PeerRefusal,
    },
};
use carrack_ports::{
    BoxedStream,
    error_chain::{find_cause, format_chain},
};
use tonic::{Code, Status, transport::Channel};

/// A client for the servers listed in a one-time token.
pub struct FirstContact<'a> {
    /// The gRPC addresses of the servers.
    pub addresses: &'a [String],
    /// SHA-256 of the server CA's root certificate.
    pub pin: Digest,
    pub network: &'a Arc<dyn Network>,
    pub clock: &'a TlsClock,
}

/// The reason why the request succeeded on none of the servers listed in a token.
#[derive(Debug)]
pub enum FirstContactError {
    /// A server rejected the request, and the other servers would reject it too.
    Refused { address: String, reason: String },
    /// No server was reachable. `tried` lists each address with its error.
    Unreachable { tried: String },
    /// A server was reachable, but its TLS certificate was rejected. The error text in `tried` says how to fix this.
    Untrusted { tried: String },
}

impl FirstContact<'_> {
    /// Sends the request to each server in turn. Returns the address and the response of the first server that
    /// succeeds.
    pub async fn try_servers<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<(String, T), FirstContactError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut tried = Vec::new();
        let mut is_untrusted = false;

        for address in self.addresses {
            let response = match self.channel(address).await {
                Ok(channel) => call(channel).await,
                Err(error) => {
                    let refusal = find_cause::<PeerRefusal>(&error);
                    is_untrusted |= refusal.is_some();
                    Err(Status::unavailable(refusal.map_or_else(|| format_chain(&error), ToString::to_string)))
                }
            };

            let address = address.clone();
            match response {
                Ok(response) => return Ok((address, response)),
                Err(status) if is_final(&status) => {
                    return Err(FirstContactError::Refused { address, reason: status.message().into() });
                }
                Err(status) => tried.push(format!("{address}: {}", failure_reason(&status))),
            }
        }

        let tried = tried.join("; ");
        Err(if is_untrusted {
            FirstContactError::Untrusted { tried }
        } else {
            FirstContactError::Unreachable { tried }
        })
    }

    async fn channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let roots = ServerRoots::Pinned(self.pin);
        let dialer = ClientDialer::new(self.network.clone(), roots, self.clock, Alpn::Http2);
        let address = address.to_owned();
        let dial = move || {
            let dialer = dialer.clone();
            let address = address.clone();
            async move { dialer.dial(&address).await.map(|stream| Box::new(stream) as BoxedStream) }
        };
        connect(|endpoint| endpoint, dial).await
    }
}

/// Returns whether every other server would return the same error, so that trying another one is pointless.
fn is_final(status: &Status) -> bool {
    let final_codes = [Code::PermissionDenied, Code::InvalidArgument, Code::FailedPrecondition, Code::AlreadyExists];
    final_codes.contains(&status.code())
}
