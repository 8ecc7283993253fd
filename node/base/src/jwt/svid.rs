//! Signs JWT-SVIDs on servers and verifies them on agents.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    key::{KeyKind, Signer, SignerError},
    spiffe::{SpiffeError, SpiffeId, SpiffeUri, TrustDomain},
    time::Timestamp,
    x509::signature::ecdsa_der_to_jws,
};
use serde_json::{Map, Value, json};

use super::{
    TOKEN_BYTES_MAX,
    algorithm::Algorithm,
    jwk,
    key_set::{KeySet, KeySetError, SignatureError},
    printable,
    token::{SignedToken, TokenError, UnverifiedToken},
};

/// The signature algorithms that SPIFFE allows for JWT-SVIDs.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::Rs256,
    Algorithm::Rs384,
    Algorithm::Rs512,
    Algorithm::Es256,
    Algorithm::Es384,
    Algorithm::Es512,
    Algorithm::Ps256,
    Algorithm::Ps384,
    Algorithm::Ps512,
];
/// The only header parameters that a JWT-SVID may have (JWT-SVID section 2).
const HEADERS: [&str; 3] = ["alg", "kid", "typ"];
/// Tolerated clock skew between the host that signs a token and the host that verifies it.
const CLOCK_SKEW: Duration = Duration::from_secs(30);

/// The reason why a JWT-SVID is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtSvidError {
    #[error("the token is {bytes} bytes long, but the limit is {TOKEN_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("the token is not a JWT: {error}")]
    NotJwt { error: TokenError },
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("the token's header has `{name}`, but a JWT-SVID may have only `alg`, `kid` and `typ`")]
    ForbiddenHeader { name: String },
    #[error("the token's `typ` header is neither JWT nor JOSE")]
    WrongType,
    #[error("the token's payload is not a base64url-encoded JSON object")]
    MalformedPayload,
    #[error("the token has no `sub` claim")]
    NoSubject,
    #[error("the token's `sub` claim is not a valid SPIFFE ID: {error}")]
    InvalidSubject { error: SpiffeError },
    #[error("the token's `sub` claim is a trust domain, not the SPIFFE ID of a workload")]
    SubjectIsTrustDomain,
    #[error("the bundle of the token's trust domain has no JWT-SVID keys")]
    NoKeys,
    #[error(transparent)]
    KeySet(#[from] KeySetError),
    #[error("the token's signature matches no key of its trust domain")]
    NoMatchingKey,
    #[error(transparent)]
    Signature(SignatureError),
    #[error("the token has no `exp` claim")]
    NoExpiry,
    #[error("the token expired at {expires_at}; the current time is {now}")]
    Expired { expires_at: Timestamp, now: Timestamp },
    #[error("the token is not valid before {valid_from}; the current time is {now}")]
    NotYetValid { valid_from: Timestamp, now: Timestamp },
    #[error("the token has no `aud` claim")]
    NoAudience,
    #[error("the token was issued for another audience")]
    WrongAudience,
}

/// The claims of a JWT-SVID to be signed.
pub struct Claims<'a> {
    /// The `sub` claim.
    pub subject: &'a SpiffeId,
    /// The `aud` claim.
    pub audiences: &'a [String],
    /// The `iss` claim, which OpenID Connect clients require.
    pub issuer: Option<&'a str>,
    pub issued_at: Timestamp,
    pub expires_at: Timestamp,
}

/// Encodes and signs a JWT-SVID.
pub fn sign(signer: &dyn Signer, claims: &Claims<'_>) -> Result<String, SignerError> {
    let key = signer.public_key();
    let header = json!({ "alg": jwk::algorithm(key.kind), "kid": jwk::key_id(&key.id), "typ": "JWT" });
    let mut body = json!({
        "sub": claims.subject.to_string(),
        "aud": claims.audiences,
        "iat": claims.issued_at.seconds(),
        "exp": claims.expires_at.seconds(),
    });
    if let Some(issuer) = claims.issuer {
        body["iss"] = issuer.into();
    }

    sign_compact(signer, &header, body.to_string().as_bytes())
}

/// Signs a JWS in compact serialization.
pub fn sign_compact(signer: &dyn Signer, header: &Value, payload: &[u8]) -> Result<String, SignerError> {
    let key = signer.public_key();
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let signing_input = format!("{}.{}", encode(header.to_string().as_bytes()), encode(payload));

    let signature = signer.sign(signing_input.as_bytes())?;
    let signature = match key.kind {
        KeyKind::EcP256 => ecdsa_der_to_jws(&signature, 32),
        KeyKind::EcP384 => ecdsa_der_to_jws(&signature, 48),
        _ => Some(signature),
    };

    let malformed = || SignerError { kind: key.kind, id: key.id, reason: "the ECDSA signature is malformed".into() };
    Ok(format!("{signing_input}.{}", encode(&signature.ok_or_else(malformed)?)))
}

/// Checks the header of an unverified token, and returns the trust domain in its `sub` claim. The trust domain selects
/// the keys for [`verify`].
pub fn trust_domain(token: &str) -> Result<TrustDomain, JwtSvidError> {
    let token = parse(token)?;
    let body = URL_SAFE_NO_PAD.decode(check_header(&token)?.payload).ok();
    let claims = body.and_then(|body| serde_json::from_slice(&body).ok());
    let claims = claims.ok_or(JwtSvidError::MalformedPayload)?;

    Ok(subject(&claims)?.trust_domain().clone())
}

/// Returns whether `keys` contains the token's `kid`. A token without `kid` matches any key.
pub fn has_key(token: &str, keys: &[Value]) -> bool {
    parse(token).is_ok_and(|token| keys.iter().any(|key| token.key_id().is_none_or(|id| key["kid"] == id)))
}

fn parse(token: &str) -> Result<UnverifiedToken<'_>, JwtSvidError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(JwtSvidError::TooLarge { bytes: token.len() });
    }
    UnverifiedToken::parse(token).map_err(|error| JwtSvidError::NotJwt { error })
}

fn check_header<'a>(token: &'a UnverifiedToken<'_>) -> Result<SignedToken<'a>, JwtSvidError> {
    let signed = token.check(&ALGORITHMS)?;
    if let Some(name) = token.header_names().find(|name| !HEADERS.contains(name)) {
        return Err(JwtSvidError::ForbiddenHeader { name: printable(name) });
    }

    let kind = token.header("typ");
    if !(kind.is_null() || kind == "JWT" || kind == "JOSE") {
        return Err(JwtSvidError::WrongType);
    }

    Ok(signed)
}

fn subject(claims: &Map<String, Value>) -> Result<SpiffeUri, JwtSvidError> {
    let text = claims.get("sub").and_then(Value::as_str).ok_or(JwtSvidError::NoSubject)?;
    let id: SpiffeUri = text.parse().map_err(|error| JwtSvidError::InvalidSubject { error })?;

    if id.path().is_empty() { Err(JwtSvidError::SubjectIsTrustDomain) } else { Ok(id) }
}

/// Validates a JWT-SVID for `audience`, and returns its SPIFFE ID and claims. `keys` must be the keys of the token's
/// [`trust_domain`].
pub fn verify(
    token: &str,
    keys: &[Value],
    audience: &str,
    now: Timestamp,
) -> Result<(String, Map<String, Value>), JwtSvidError> {
    let token = parse(token)?;
    let signed = check_header(&token)?;
    if keys.is_empty() {
        return Err(JwtSvidError::NoKeys);
    }

    let mut set = KeySet::default();
    keys.iter().try_for_each(|key| set.add_jwk(key))?;
    let payload = set.verify(&signed).map_err(|error| match error {
        SignatureError::Invalid | SignatureError::UnknownKey(_) => JwtSvidError::NoMatchingKey,
        other => JwtSvidError::Signature(other),
    })?;

    let claims = payload.claims()?;
    let expires_at = claims.expires_at.ok_or(JwtSvidError::NoExpiry)?;
    if now > expires_at.plus(CLOCK_SKEW) {
        return Err(JwtSvidError::Expired { expires_at, now });
    }
    if let Some(valid_from) = claims.not_before.filter(|valid_from| now.plus(CLOCK_SKEW) < *valid_from) {
        return Err(JwtSvidError::NotYetValid { valid_from, now });
    }

    if claims.audiences.is_empty() {
        return Err(JwtSvidError::NoAudience);
    }
    if !claims.audiences.iter().any(|claimed| claimed == audience) {
        return Err(JwtSvidError::WrongAudience);
    }

    Ok((subject(&claims.all)?.to_string(), claims.all))
}

#[cfg(test)]
mod tests;
