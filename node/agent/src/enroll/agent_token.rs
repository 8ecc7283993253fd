//! Agent tokens: one-time secrets that the agent on a new host uses to join.
//!
//! A token is `carrack-agent-1.` followed by a base64url-encoded JSON object. Its holder can join once, under the name
//! in the token, until the token expires. The servers store only a digest of the secret.

use std::{fmt, str::FromStr};

use carrack_authority::{
    access::acl::token::agent_secret_digest,
    id::Digest,
    spiffe::{Name, TrustDomain},
};
use zeroize::Zeroizing;

use super::token_format::{BadToken, TokenKind, TokenParts, TokenSecret};

pub const KIND: TokenKind =
    TokenKind { kind: "agent", prefix: "carrack-agent-1.", command: "carrack token agent --node <name>" };

/// A parsed agent token.
#[derive(Clone, PartialEq, Eq)]
pub struct AgentTokenText {
    pub secret: TokenSecret,
    /// SHA-256 of the server CA's root certificate. The agent trusts only this root on its first connection.
    pub pin: Digest,
    /// The gRPC addresses of the servers, as `host:port`.
    pub addresses: Vec<String>,
    pub trust_domain: TrustDomain,
    pub datacenter: Name,
    /// The node name that the agent joins under.
    pub node: Name,
}

impl AgentTokenText {
    /// Returns the digest of the secret, which the servers store.
    pub fn digest(&self) -> Digest {
        agent_secret_digest(&*self.secret)
    }

    /// Returns the encoded token for use on the new host. The result is a secret.
    pub fn expose_text(&self) -> Zeroizing<String> {
        KIND.encode(&TokenParts {
            secret: self.secret.clone(),
            pin: self.pin,
            addresses: self.addresses.clone(),
            primary: None,
            trust_domain: Some(self.trust_domain.clone()),
            datacenter: self.datacenter.clone(),
            node: Some(self.node.clone()),
        })
    }
}

impl fmt::Debug for AgentTokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AgentTokenText(for {} in {}, ...)", self.node, self.datacenter)
    }
}

impl FromStr for AgentTokenText {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        let parts = KIND.decode(text)?;
        Ok(Self {
            secret: parts.secret,
            pin: parts.pin,
            addresses: parts.addresses,
            trust_domain: KIND.require(parts.trust_domain)?,
            datacenter: parts.datacenter,
            node: KIND.require(parts.node)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::token_format::SECRET_BYTES, *};

    #[test]
    fn token_round_trips_and_debug_output_omits_the_secret() {
        let token = AgentTokenText {
            secret: Zeroizing::new([7; SECRET_BYTES]),
            pin: Digest([9; 32]),
            addresses: vec!["10.0.0.1:8503".into()],
            trust_domain: "example.org".parse().unwrap(),
            datacenter: Name::parse("datacenter", "dc1").unwrap(),
            node: Name::parse("node name", "n1").unwrap(),
        };

        let text = token.expose_text();
        assert!(text.starts_with(KIND.prefix));
        assert_eq!(format!(" {}\n", *text).parse::<AgentTokenText>(), Ok(token.clone()));
        assert_eq!(format!("{token:?}"), "AgentTokenText(for n1 in dc1, ...)");

        let error = text[..text.len() - 3].parse::<AgentTokenText>().unwrap_err();
        assert!(matches!(error, BadToken::Damaged { .. }), "{error}");
    }
}
