//! Parses JWTs in compact serialization (RFC 7515, RFC 7519). `serde_json` limits the nesting of headers and claims to
//! 128 levels. Unknown header parameters may have any JSON type. Keys and URLs in a header (`jwk`, `jku`, `x5c`, `x5u`)
//! are never used to verify a JWT.

use std::time::Duration;

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use carrack_authority::time::Timestamp;
use serde_json::{Map, Value};

use super::{algorithm::Algorithm, printable};

/// Base64url with optional padding. RFC 7515 omits padding, but some issuers send it.
pub const BASE64_URL: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A token is malformed or needs a feature that is not supported. No message contains a claim value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is not in JWS compact serialization.
    #[error("a JWT must have three parts separated by dots")]
    PartCount,
    /// The named part of the token is not valid base64url.
    #[error("the token's {0} is not valid base64url")]
    Base64(&'static str),
    /// The token's header or payload is not a JSON object.
    #[error("the token's {part} is not a valid JSON object: {reason}")]
    Json {
        /// `header` or `payload`.
        part: &'static str,
        /// The JSON parser's error message.
        reason: String,
    },
    /// The named header parameter has the wrong type, or is required and missing.
    #[error("the header parameter `{0}` must be a string")]
    HeaderType(&'static str),
    /// The token is an unsecured JWT.
    #[error("the token has no signature (`alg` is `none`)")]
    Unsigned,
    /// The algorithm is unknown or not allowed.
    #[error("the token is signed with {found}, but the accepted algorithms are {allowed}")]
    Algorithm { found: String, allowed: String },
    /// RFC 7515 section 4.1.11 requires a verifier to reject critical extensions that it does not implement.
    #[error("the token's header has `crit` ({0}), but critical header extensions are not supported")]
    Critical(String),
    /// The payload is unencoded (RFC 7797), which a JWT must not be.
    #[error("the token's `b64` header is not true, but unencoded payloads are not supported")]
    UnencodedPayload,
    /// A registered claim has the wrong type (RFC 7519 section 4.1).
    #[error("the claim `{claim}` must be {expected}")]
    ClaimType {
        claim: &'static str,
        /// The type that RFC 7519 requires.
        expected: &'static str,
    },
}

/// A token whose header has been parsed but whose signature has not been verified. It does not implement `Debug`,
/// because it is a credential.
pub struct UnverifiedToken<'a> {
    header: Map<String, Value>,
    signing_input: &'a str,
    payload: &'a str,
    signature: &'a str,
}

impl<'a> UnverifiedToken<'a> {
    /// Splits the token and parses its header. The caller limits the token's length.
    pub fn parse(token: &'a str) -> Result<Self, TokenError> {
        let (signing_input, signature) = token.rsplit_once('.').ok_or(TokenError::PartCount)?;
        let parts = signing_input.split_once('.').filter(|(_, payload)| !payload.contains('.'));
        let (header, payload) = parts.ok_or(TokenError::PartCount)?;

        let header = decode_object("header", header)?;
        if header.get("alg").and_then(Value::as_str).ok_or(TokenError::HeaderType("alg"))? == "none" {
            return Err(TokenError::Unsigned);
        }
        if !matches!(header.get("kid"), None | Some(Value::Null | Value::String(_))) {
            return Err(TokenError::HeaderType("kid"));
        }

        Ok(Self { header, signing_input, payload, signature })
    }

    /// Returns the `kid` header parameter, or `None` if it is absent or empty.
    pub fn key_id(&self) -> Option<&str> {
        self.header("kid").as_str().filter(|id| !id.is_empty())
    }

    /// Returns a header parameter, or null if it is absent.
    pub fn header(&self, name: &str) -> &Value {
        self.header.get(name).unwrap_or(&Value::Null)
    }

    pub(super) fn into_header(self) -> Map<String, Value> {
        self.header
    }

    pub(super) fn header_names(&self) -> impl Iterator<Item = &str> {
        self.header.keys().map(String::as_str)
    }

    /// Performs the header checks that need no key: the algorithm, `crit` and `b64`.
    pub fn check(&self, allowed: &[Algorithm]) -> Result<SignedToken<'_>, TokenError> {
        let name = self.header("alg").as_str().unwrap_or_default();
        let algorithm = Algorithm::from_name(name).filter(|algorithm| allowed.contains(algorithm));
        let algorithm = algorithm
            .ok_or_else(|| TokenError::Algorithm { found: printable(name), allowed: Algorithm::join(allowed) })?;

        if let Some(critical) = self.header.get("crit") {
            return Err(TokenError::Critical(printable(&critical.to_string().replace('"', ""))));
        }
        if self.header.get("b64").is_some_and(|is_encoded| *is_encoded != true) {
            return Err(TokenError::UnencodedPayload);
        }

        Ok(SignedToken {
            algorithm,
            key_id: self.key_id(),
            signing_input: self.signing_input.as_bytes(),
            signature: BASE64_URL.decode(self.signature).map_err(|_| TokenError::Base64("signature"))?,
            payload: self.payload,
        })
    }
}

/// A token with an acceptable header. [`KeySet::verify`](super::key_set::KeySet::verify) checks its signature.
pub struct SignedToken<'a> {
    pub(super) algorithm: Algorithm,
    pub(super) key_id: Option<&'a str>,
    pub(super) signing_input: &'a [u8],
    pub(super) signature: Vec<u8>,
    pub(super) payload: &'a str,
}

/// The encoded payload of a token whose signature is valid.
pub struct VerifiedPayload<'a>(pub(super) &'a str);

/// The claims of a verified token. The registered claims have the right types; the caller checks their values.
#[derive(Debug)]
pub struct VerifiedClaims {
    /// The `iat` claim.
    pub issued_at: Option<Timestamp>,
    /// The `nbf` claim.
    pub not_before: Option<Timestamp>,
    /// The `exp` claim.
    pub expires_at: Option<Timestamp>,
    /// The `aud` claim. Empty if the claim is absent.
    pub audiences: Vec<String>,
    /// All claims, including the registered ones that have their own fields.
    pub all: Map<String, Value>,
}

impl VerifiedPayload<'_> {
    /// Parses the claims and checks the types of the registered ones.
    pub fn claims(&self) -> Result<VerifiedClaims, TokenError> {
        let all = decode_object("payload", self.0)?;
        for claim in ["iss", "sub", "jti"] {
            if all.get(claim).is_some_and(|value| !value.is_string()) {
                return Err(TokenError::ClaimType { claim, expected: "a string" });
            }
        }

        let audiences = match all.get("aud") {
            None => &[],
            Some(Value::Array(values)) => values.as_slice(),
            Some(value) => std::slice::from_ref(value),
        };
        let audiences = audiences.iter().map(|value| value.as_str().map(str::to_owned)).collect::<Option<_>>();

        Ok(VerifiedClaims {
            issued_at: numeric_date(&all, "iat")?,
            not_before: numeric_date(&all, "nbf")?,
            expires_at: numeric_date(&all, "exp")?,
            audiences: audiences
                .ok_or(TokenError::ClaimType { claim: "aud", expected: "a string or an array of strings" })?,
            all,
        })
    }
}

/// Parses a NumericDate claim. Out-of-range dates saturate, because treating them as absent would make the token valid.
fn numeric_date(claims: &Map<String, Value>, claim: &'static str) -> Result<Option<Timestamp>, TokenError> {
    let Some(value) = claims.get(claim) else { return Ok(None) };
    let seconds = value.as_f64().ok_or(TokenError::ClaimType { claim, expected: "a number of seconds since 1970" })?;
    Ok(Some(Timestamp::EPOCH.plus(Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX))))
}

fn decode_object(part: &'static str, encoded: &str) -> Result<Map<String, Value>, TokenError> {
    let json = BASE64_URL.decode(encoded).map_err(|_| TokenError::Base64(part))?;
    // Parsing into `Value` produces only syntax errors, which quote nothing from the input.
    match serde_json::from_slice(&json) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err(TokenError::Json { part, reason: "found an array, string, number, boolean or null".into() }),
        Err(error) => Err(TokenError::Json { part, reason: error.to_string() }),
    }
}
