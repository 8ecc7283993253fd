//! Join tokens: the data that a new server needs for its first connection, including a one-time secret.
//!
//! A token is `carrack-join-1.` followed by a base64url-encoded JSON object. Its holder can join under the name in the
//! token, until the token is used or expires. The servers store only a digest of the secret.

use std::{fmt, str::FromStr, time::Duration};

use carrack_agent::enroll::token_format::{BadToken, TokenKind, TokenParts, TokenSecret};
use carrack_authority::{
    Command,
    access::acl::{AccessorId, token::join_secret_digest},
    cluster::member::JoinToken,
    id::{Digest, Revision},
    spiffe::Name,
    time::Timestamp,
};
use zeroize::Zeroizing;

use super::one_time_token::{CreateTokenError, NewToken, commit};
use crate::{audit::trail::RequestTrail, context::ServerContext};

const KIND: TokenKind =
    TokenKind { kind: "join", prefix: "carrack-join-1.", command: "carrack token join --node <name>" };

/// A parsed join token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinTokenText {
    /// The one-time secret that authorizes the server to join.
    pub secret: TokenSecret,
    /// SHA-256 of the server CA's root certificate. The joining server trusts only this root on its first connection.
    pub pin: Digest,
    /// The gRPC addresses of the existing servers, as `host:port`.
    pub addresses: Vec<String>,
    pub datacenter: Name,
    /// The name that the joining server must have.
    pub node_name: Name,
}

impl JoinTokenText {
    /// Returns the digest of the secret, which the servers store.
    pub fn digest(&self) -> Digest {
        join_secret_digest(&*self.secret)
    }

    /// Returns the encoded token for use on the new server. The result is a secret.
    pub fn expose_text(&self) -> Zeroizing<String> {
        KIND.encode(&TokenParts {
            secret: self.secret.clone(),
            pin: self.pin,
            addresses: self.addresses.clone(),
            primary: None,
            trust_domain: None,
            datacenter: self.datacenter.clone(),
            node: Some(self.node_name.clone()),
        })
    }
}

impl fmt::Debug for JoinTokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinTokenText(for {} in {}, ...)", self.node_name, self.datacenter)
    }
}

impl FromStr for JoinTokenText {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        let parts = KIND.decode(text)?;
        Ok(Self {
            secret: parts.secret,
            pin: parts.pin,
            addresses: parts.addresses,
            datacenter: parts.datacenter,
            node_name: KIND.require(parts.node)?,
        })
    }
}

/// The maximum TTL of a join token. It limits how long a forgotten copy of the secret stays usable.
pub const JOIN_TOKEN_TTL_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Creates a join token for the named server. Returns the token and its expiry time. `creator` identifies the
/// caller's ACL token.
pub async fn create_join_token(
    context: &ServerContext,
    node_name: Name,
    ttl: Duration,
    creator: Option<AccessorId>,
    request: Option<&RequestTrail>,
) -> Result<(JoinTokenText, Timestamp), CreateTokenError> {
    let applied = context.replica.state();
    let NewToken { secret, pin, addresses, expires_at } =
        NewToken::generate(context, &applied.state, KIND, ttl, JOIN_TOKEN_TTL_MAX)?;
    let text = JoinTokenText {
        secret,
        pin,
        addresses,
        datacenter: context.identity.datacenter.clone(),
        node_name: node_name.clone(),
    };

    let secret = text.digest();
    let created = Revision::default();
    let token = JoinToken { secret, node_name, expires_at, consumed: None, created };
    let command = match creator {
        Some(creator) => Command::CreateJoinTokenBy { token, creator },
        None => Command::CreateJoinToken(token),
    };

    commit(context, command, request).await?;
    Ok((text, expires_at))
}

#[cfg(test)]
mod tests {
    use carrack_agent::enroll::token_format::SECRET_BYTES;

    use super::*;

    fn token() -> JoinTokenText {
        JoinTokenText {
            secret: Zeroizing::new([7; SECRET_BYTES]),
            pin: Digest([9; 32]),
            addresses: vec!["10.0.0.1:8503".into()],
            datacenter: Name::parse("datacenter", "dc1").unwrap(),
            node_name: Name::parse("node name", "b").unwrap(),
        }
    }

    #[test]
    fn token_round_trips_with_surrounding_whitespace() {
        let text = token().expose_text();
        assert!(text.starts_with(KIND.prefix));
        assert_eq!(format!(" {}\n", *text).parse::<JoinTokenText>(), Ok(token()));
    }

    #[test]
    fn truncated_token_is_reported_as_damaged_without_leaking_the_secret() {
        let text = token().expose_text();
        for cut in KIND.prefix.len()..text.len() {
            let error = text[..cut].parse::<JoinTokenText>().unwrap_err();
            assert!(matches!(error, BadToken::Damaged { .. }), "{error}");
            assert!(!error.to_string().contains("BwcH"), "{error}");
        }
        assert_eq!(
            "x".parse::<JoinTokenText>(),
            Err(BadToken::Prefix { kind: "join", prefix: KIND.prefix, command: KIND.command })
        );
    }

    #[test]
    fn debug_output_omits_the_secret() {
        assert_eq!(format!("{:?}", token()), "JoinTokenText(for b in dc1, ...)");
    }
}
