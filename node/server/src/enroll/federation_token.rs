//! Federation tokens: the data that a new datacenter needs for its first connection to the primary, including a
//! one-time secret.
//!
//! A token is `carrack-federation-1.` followed by a base64url-encoded JSON object. Its holder can join a datacenter
//! under the name in the token, until the token is used or expires. The servers store only a digest of the secret.

use std::{fmt, str::FromStr, time::Duration};

use carrack_agent::enroll::token_format::{BadToken, TokenKind, TokenParts, TokenSecret};
use carrack_authority::{
    Command,
    access::acl::token::federation_secret_digest,
    federation::{Datacenter, FEDERATION_TOKEN_TTL_MAX, FederationToken, WAN_ADDRESSES_MAX},
    id::{Digest, Revision},
    spiffe::{Name, TrustDomain},
    text::redacted::Redacted,
    time::Timestamp,
};
use carrack_base::config::HostPort;
use zeroize::Zeroizing;

use super::one_time_token::{CreateTokenError, NewToken, commit};
use crate::{
    audit::trail::RequestTrail,
    context::ServerContext,
    federation::wan::nat::{merge, with_hosts_of},
};

/// Marks a WAN address in the token's address list.
const WAN_PREFIX: &str = "wan=";

const KIND: TokenKind = TokenKind {
    kind: "federation",
    prefix: "carrack-federation-1.",
    command: "carrack federation token --datacenter <name>",
};

/// A parsed federation token.
#[derive(Clone, PartialEq, Eq)]
pub struct FederationTokenText {
    /// The one-time secret that authorizes the datacenter to join.
    pub secret: TokenSecret,
    /// SHA-256 of the root certificate of the primary's server CA. The joining datacenter trusts only this root on its
    /// first connection.
    pub pin: Digest,
    /// The gRPC addresses of the primary's servers, as `host:port`.
    pub addresses: Vec<String>,
    /// External addresses of the primary's WAN ports. Empty if the advertised ones are reachable.
    pub wan_addresses: Vec<String>,
    /// The name of the primary datacenter.
    pub primary: Name,
    /// The trust domain that the primary and the joining datacenter will share.
    pub trust_domain: TrustDomain,
    /// The name that the joining datacenter must have.
    pub datacenter: Name,
}

impl FederationTokenText {
    /// Returns the digest of the secret, which the primary stores.
    pub fn digest(&self) -> Digest {
        federation_secret_digest(&*self.secret)
    }

    /// Adds the token's external WAN addresses to the record of the primary.
    pub fn add_wan_addresses(&self, primary: &mut Datacenter) {
        primary.wan_addresses = merge(self.wan_addresses.iter().chain(&primary.wan_addresses));
    }

    /// Returns the encoded token for use in the new datacenter. The result is a secret.
    pub fn expose_text(&self) -> Zeroizing<String> {
        let wan_addresses = self.wan_addresses.iter().map(|address| format!("{WAN_PREFIX}{address}"));
        KIND.encode(&TokenParts {
            secret: self.secret.clone(),
            pin: self.pin,
            addresses: self.addresses.iter().cloned().chain(wan_addresses).collect(),
            primary: Some(self.primary.clone()),
            trust_domain: Some(self.trust_domain.clone()),
            datacenter: self.datacenter.clone(),
            node: None,
        })
    }
}

impl fmt::Debug for FederationTokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FederationTokenText(for {} with {}, ...)", self.datacenter, self.primary)
    }
}

impl FromStr for FederationTokenText {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        let parts = KIND.decode(text)?;
        let (wan, addresses): (Vec<_>, Vec<_>) =
            parts.addresses.into_iter().partition(|address| address.starts_with(WAN_PREFIX));
        Ok(Self {
            secret: parts.secret,
            pin: parts.pin,
            addresses,
            wan_addresses: wan.iter().filter_map(|address| address.strip_prefix(WAN_PREFIX)).map(Into::into).collect(),
            primary: KIND.require(parts.primary)?,
            trust_domain: KIND.require(parts.trust_domain)?,
            datacenter: parts.datacenter,
        })
    }
}

/// The addresses at which a new datacenter reaches a primary behind NAT, each as `HOST[:PORT]`. The default port is the
/// advertised one.
#[derive(Clone, Debug, Default)]
pub struct ExternalAddresses {
    /// Addresses of the gRPC ports. Default: the advertised addresses.
    pub grpc: Vec<String>,
    /// External addresses of the primary's WAN ports. Default: the hosts of the external gRPC addresses.
    pub wan: Vec<String>,
}

/// Validates the `external` addresses. An address without a port gets the ports of the `advertised` addresses.
fn resolve(external: &[String], advertised: &[String]) -> Result<Vec<String>, CreateTokenError> {
    if external.len() > WAN_ADDRESSES_MAX {
        let text = format!("{} external addresses were given, but the limit is {WAN_ADDRESSES_MAX}", external.len());
        return Err(CreateTokenError::BadAddress(text));
    }

    let mut resolved = Vec::new();
    for text in external {
        let bare = HostPort { host: text.trim_start_matches('[').trim_end_matches(']').into(), port: 1 }.to_string();
        match text.parse::<HostPort>() {
            Ok(address) if address.port != 0 && bare.parse::<HostPort>().is_err() => resolved.push(address.to_string()),
            _ if bare.parse::<HostPort>().is_ok() => resolved.extend(with_hosts_of(&[bare], advertised)),
            _ => {
                let text =
                    format!("the external address `{}` is invalid: expected HOST or HOST:PORT", Redacted::new(text));
                return Err(CreateTokenError::BadAddress(text));
            }
        }
    }
    Ok(merge(&resolved))
}

/// Creates a federation token for the named datacenter. Returns the token and its expiry time.
pub async fn create_federation_token(
    context: &ServerContext,
    datacenter: Name,
    ttl: Duration,
) -> Result<(FederationTokenText, Timestamp), CreateTokenError> {
    create_federation_token_via(context, datacenter, ttl, &ExternalAddresses::default(), None).await
}

/// Like [`create_federation_token`], for a datacenter that reaches the primary at `external` addresses.
pub async fn create_federation_token_via(
    context: &ServerContext,
    datacenter: Name,
    ttl: Duration,
    external: &ExternalAddresses,
    request: Option<&RequestTrail>,
) -> Result<(FederationTokenText, Timestamp), CreateTokenError> {
    let applied = context.replica.state();
    let NewToken { secret, pin, addresses: advertised, expires_at } =
        NewToken::generate(context, &applied.state, KIND, ttl, FEDERATION_TOKEN_TTL_MAX)?;
    let advertised_wan = applied.state.own_datacenter().map(|own| own.wan_addresses).unwrap_or_default();
    if advertised_wan.is_empty() {
        return Err(CreateTokenError::NoWan);
    }

    let grpc = resolve(&external.grpc, &advertised)?;
    let wan = resolve(&external.wan, &advertised_wan)?;
    let text = FederationTokenText {
        secret,
        pin,
        wan_addresses: if wan.is_empty() { with_hosts_of(&grpc, &advertised_wan) } else { wan },
        addresses: if grpc.is_empty() { advertised } else { grpc },
        primary: context.identity.datacenter.clone(),
        trust_domain: context.identity.trust_domain.clone(),
        datacenter: datacenter.clone(),
    };

    let token =
        FederationToken { secret: text.digest(), datacenter, expires_at, consumed: None, created: Revision::default() };
    commit(context, Command::CreateFederationToken(token), request).await?;
    Ok((text, expires_at))
}

#[cfg(test)]
mod tests {
    use carrack_agent::enroll::token_format::SECRET_BYTES;

    use super::*;

    fn token() -> FederationTokenText {
        FederationTokenText {
            secret: Zeroizing::new([7; SECRET_BYTES]),
            pin: Digest([9; 32]),
            addresses: vec!["10.0.0.1:8503".into()],
            wan_addresses: vec!["192.0.2.1:8302".into()],
            primary: Name::parse("datacenter", "dc1").unwrap(),
            trust_domain: "example.org".parse().unwrap(),
            datacenter: Name::parse("datacenter", "dc2").unwrap(),
        }
    }

    #[test]
    fn an_external_address_defaults_to_the_advertised_port() {
        let resolved =
            |text: &str| resolve(&[text.into()], &["10.0.0.1:8503".into()]).ok().map(|addresses| addresses.join(" "));
        for (input, address) in [("nat", "nat:8503"), ("nat:1", "nat:1"), ("::1", "[::1]:8503"), ("[::1]:1", "[::1]:1")]
        {
            assert_eq!(resolved(input).as_deref(), Some(address));
        }
        for invalid in ["", "nat:0", "192.0.2.1:0", "nat:x", "https://nat", "a b"] {
            assert_eq!(resolved(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn token_round_trips_and_is_rejected_when_truncated_or_used_as_a_join_token() {
        let text = token().expose_text();
        assert_eq!(format!(" {}\n", *text).parse::<FederationTokenText>(), Ok(token()));

        let other = text.parse::<super::super::join_token::JoinTokenText>().unwrap_err().to_string();
        assert!(other.contains("carrack token join"), "{other}");

        for cut in KIND.prefix.len()..text.len() {
            let error = text[..cut].parse::<FederationTokenText>().unwrap_err();
            assert!(matches!(error, BadToken::Damaged { .. }), "{error}");
            assert!(!error.to_string().contains("BwcH"), "{error}");
        }

        assert_eq!(format!("{:?}", token()), "FederationTokenText(for dc2 with dc1, ...)");
    }
}
