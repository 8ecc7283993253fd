//! The encoding of join, federation and agent tokens: a versioned prefix followed by a base64url-encoded JSON object.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    id::Digest,
    spiffe::{Name, TrustDomain},
};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The maximum length of an encoded token. It is enough for the addresses of eleven servers.
pub const TOKEN_TEXT_BYTES_MAX: usize = 8 * 1024;
/// The length of a token's random secret.
pub const SECRET_BYTES: usize = 32;

pub type TokenSecret = Zeroizing<[u8; SECRET_BYTES]>;

/// The reason why a string is not a valid token of the expected kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// The string does not start with the expected prefix.
    #[error("the {kind} token must start with `{prefix}`; create one with `{command}`")]
    Prefix {
        /// The expected kind of token.
        kind: &'static str,
        /// The expected prefix.
        prefix: &'static str,
        /// The command that creates such a token.
        command: &'static str,
    },
    /// The string is longer than [`TOKEN_TEXT_BYTES_MAX`].
    #[error(
        "the {kind} token is {bytes} bytes long, but the limit is {TOKEN_TEXT_BYTES_MAX}: check that you did not \
         paste more than the token"
    )]
    TooLong {
        /// The expected kind of token.
        kind: &'static str,
        bytes: usize,
    },
    /// The token was truncated or modified.
    #[error("the {kind} token is damaged ({reason}): check that it was copied completely")]
    Damaged {
        /// The expected kind of token.
        kind: &'static str,
        reason: String,
    },
}

/// The name, prefix and creating command of one kind of token: join, federation or agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenKind {
    /// The name of this kind of token in error messages.
    pub kind: &'static str,
    /// The prefix of the encoded token. Its number is the version of the format.
    pub prefix: &'static str,
    /// The command that creates such a token.
    pub command: &'static str,
}

/// The contents of a token. Which optional fields are present depends on the kind of token.
pub struct TokenParts {
    pub secret: TokenSecret,
    /// SHA-256 of the server CA's root certificate.
    pub pin: Digest,
    pub addresses: Vec<String>,
    pub primary: Option<Name>,
    pub trust_domain: Option<TrustDomain>,
    pub datacenter: Name,
    pub node: Option<Name>,
}

/// The JSON object inside a token. The previous release would reject a new field.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenJson {
    secret: String,
    pin: String,
    addresses: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    primary: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trust_domain: Option<String>,
    datacenter: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

impl TokenKind {
    /// Encodes `parts` as a token string. The result is a secret.
    pub fn encode(self, parts: &TokenParts) -> Zeroizing<String> {
        let fields = TokenJson {
            secret: URL_SAFE_NO_PAD.encode(*parts.secret),
            pin: parts.pin.to_string(),
            addresses: parts.addresses.clone(),
            primary: parts.primary.as_ref().map(ToString::to_string),
            trust_domain: parts.trust_domain.as_ref().map(ToString::to_string),
            datacenter: parts.datacenter.to_string(),
            node: parts.node.as_ref().map(ToString::to_string),
        };

        let json = Zeroizing::new(serde_json::to_vec(&fields).expect("strings always serialize to JSON"));
        Zeroizing::new(format!("{}{}", self.prefix, URL_SAFE_NO_PAD.encode(&*json)))
    }

    /// Decodes a token string. The error does not quote the token.
    pub fn decode(self, text: &str) -> Result<TokenParts, BadToken> {
        let text = text.trim();
        if text.len() > TOKEN_TEXT_BYTES_MAX {
            return Err(BadToken::TooLong { kind: self.kind, bytes: text.len() });
        }

        let Self { kind, prefix, command } = self;
        let encoded = text.strip_prefix(prefix).ok_or(BadToken::Prefix { kind, prefix, command })?;
        let json = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| self.damaged("the token is not valid base64url"))?;
        let fields = serde_json::from_slice(&Zeroizing::new(json));
        let fields: TokenJson = fields.map_err(|_| self.damaged("the token's JSON content is invalid"))?;
        if fields.addresses.is_empty() {
            return Err(self.damaged("the token lists no server address"));
        }

        let name = |what, text: &str| Name::parse(what, text).map_err(|error| self.damaged(&error.to_string()));
        let trust_domain = fields.trust_domain.map(|text| text.parse()).transpose();
        Ok(TokenParts {
            secret: self.secret(&fields.secret)?,
            pin: fields.pin.parse().map_err(|_| self.damaged("the token's CA pin is invalid"))?,
            addresses: fields.addresses,
            primary: fields.primary.map(|text| name("primary datacenter", &text)).transpose()?,
            trust_domain: trust_domain.map_err(|_| self.damaged("the token's trust domain is invalid"))?,
            datacenter: name("datacenter", &fields.datacenter)?,
            node: fields.node.map(|text| name("node name", &text)).transpose()?,
        })
    }

    /// Unwraps an optional field that this kind of token requires.
    pub fn require<T>(self, part: Option<T>) -> Result<T, BadToken> {
        part.ok_or_else(|| self.damaged("a required field is missing from the token"))
    }

    fn secret(self, text: &str) -> Result<TokenSecret, BadToken> {
        let secret =
            URL_SAFE_NO_PAD.decode(text).map_err(|_| self.damaged("the token's secret is not valid base64url"))?;
        let secret = Zeroizing::new(secret);
        let secret = <[u8; SECRET_BYTES]>::try_from(&**secret);
        secret.map(Zeroizing::new).map_err(|_| self.damaged("the token's secret has the wrong length"))
    }

    fn damaged(self, reason: &str) -> BadToken {
        BadToken::Damaged { kind: self.kind, reason: reason.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_fields_are_compatible_with_other_releases() {
        let kind = TokenKind { kind: "join", prefix: "carrack-join-1.", command: "" };
        let mut parts = TokenParts {
            secret: Zeroizing::new([7; SECRET_BYTES]),
            pin: Digest([9; 32]),
            addresses: vec!["10.0.0.1:8503".into()],
            primary: None,
            trust_domain: None,
            datacenter: Name::parse("datacenter", "dc2").unwrap(),
            node: Some(Name::parse("node name", "b").unwrap()),
        };
        let json = |parts: &TokenParts| {
            let text = kind.encode(parts);
            String::from_utf8(URL_SAFE_NO_PAD.decode(text.strip_prefix(kind.prefix).unwrap()).unwrap()).unwrap()
        };
        let secret = URL_SAFE_NO_PAD.encode([7; SECRET_BYTES]);
        let pin = Digest([9; 32]);
        let shared = format!(r#"{{"secret":"{secret}","pin":"{pin}","addresses":["10.0.0.1:8503"],"#);

        assert_eq!(json(&parts), format!(r#"{shared}"datacenter":"dc2","node":"b"}}"#), "a join token");

        parts.trust_domain = Some("example.org".parse().unwrap());
        let agent = format!(r#"{shared}"trust_domain":"example.org","datacenter":"dc2","node":"b"}}"#);
        assert_eq!(json(&parts), agent, "an agent token");

        parts.primary = Some(Name::parse("datacenter", "dc1").unwrap());
        parts.node = None;
        let federation = format!(r#"{shared}"primary":"dc1","trust_domain":"example.org","datacenter":"dc2"}}"#);
        assert_eq!(json(&parts), federation, "a federation token");
    }
}
