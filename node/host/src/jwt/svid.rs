//! JWT-SVIDs: written by servers, verified by agents.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    key::{KeyKind, Signer, SignerError},
    spiffe::SpiffeId,
    time::Timestamp,
    x509::signature::ecdsa_numbers,
};
use serde_json::{Map, Value, json};

use super::{
    TOKEN_BYTES_MAX,
    algorithm::Algorithm,
    jwk,
    key_set::{KeySet, SignatureError},
    token::UnverifiedToken,
};

/// Those that SPIFFE allows.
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
/// How far the clocks of two hosts may be apart.
const CLOCK_SKEW: Duration = Duration::from_secs(30);

/// What a JWT-SVID says.
pub struct Claims<'a> {
    /// Whose it is.
    pub subject: &'a SpiffeId,
    /// For whom it is.
    pub audiences: &'a [String],
    /// Who has issued it, as OpenID's clients ask for it.
    pub issuer: Option<&'a str>,
    pub issued_at: Timestamp,
    pub expires_at: Timestamp,
}

/// Writes and signs a JWT-SVID.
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
    let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let signed = format!("{}.{}", text(header.to_string().as_bytes()), text(body.to_string().as_bytes()));
    let signature = signer.sign(signed.as_bytes())?;
    let signature = match key.kind {
        KeyKind::EcP256 => ecdsa_numbers(&signature, 32),
        KeyKind::EcP384 => ecdsa_numbers(&signature, 48),
        _ => Some(signature),
    };
    let unreadable = || SignerError { kind: key.kind, id: key.id, reason: "its signature is not in its form".into() };
    Ok(format!("{signed}.{}", text(&signature.ok_or_else(unreadable)?)))
}

/// The trust domain in the `sub` of a token that nobody has verified yet.
pub fn trust_domain(token: &str) -> Result<String, String> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(format!("it has {} bytes, at most {TOKEN_BYTES_MAX} are read", token.len()));
    }
    let body = token.split('.').nth(1).and_then(|body| URL_SAFE_NO_PAD.decode(body).ok());
    let claims: Option<Value> = body.and_then(|body| serde_json::from_slice(&body).ok());
    let claims = claims.ok_or("it is no JWT")?;
    let subject = claims["sub"].as_str().ok_or("it has no `sub`")?;
    let rest = subject.strip_prefix("spiffe://").ok_or("its `sub` is no SPIFFE id")?;
    let (trust_domain, path) = rest.split_once('/').ok_or("its `sub` is the name of a trust domain alone")?;
    if path.is_empty() { Err("its `sub` is no SPIFFE id".into()) } else { Ok(trust_domain.to_owned()) }
}

/// The key in a set that a token names.
pub fn key_of<'a>(token: &str, keys: &'a [Value]) -> Option<&'a Value> {
    let token = UnverifiedToken::parse(token).ok()?;
    let id = token.key_id()?;
    keys.iter().find(|key| key["kid"] == id)
}

/// The SPIFFE id and the claims of a token that was signed by this key for this audience.
pub fn verify(
    token: &str,
    key: &Value,
    audience: &str,
    now: Timestamp,
) -> Result<(String, Map<String, Value>), String> {
    let token = UnverifiedToken::parse(token).map_err(|error| format!("it is not a JWT: {error}"))?;
    let signed = token.check(&ALGORITHMS).map_err(|error| error.to_string())?;
    let kind = token.header("typ");
    if !(kind.is_null() || kind == "JWT" || kind == "JOSE") {
        return Err("its `typ` is neither JWT nor JOSE".into());
    }
    let mut keys = KeySet::default();
    keys.add_jwk(key).map_err(|error| error.to_string())?;
    let payload = keys.verify(&signed).map_err(|error| match error {
        SignatureError::Invalid | SignatureError::UnknownKey(_) => {
            "its signature is not by the key that it names".into()
        }
        other => other.to_string(),
    })?;
    let claims = payload.claims().map_err(|error| error.to_string())?;
    let expires_at = claims.expires_at.ok_or("it has no `exp`")?;
    if now > expires_at.plus(CLOCK_SKEW) {
        return Err(format!("it has expired at {expires_at}, and it is {now}"));
    }
    if let Some(valid_from) = claims.not_before.filter(|valid_from| now.plus(CLOCK_SKEW) < *valid_from) {
        return Err(format!("it is not valid before {valid_from}, and it is {now}"));
    }
    if claims.audiences.is_empty() {
        return Err("it has no `aud`".into());
    }
    if !claims.audiences.iter().any(|one| one == audience) {
        return Err("it is for another audience".into());
    }
    let subject = claims.all.get("sub").and_then(Value::as_str).ok_or("it has no `sub`")?.to_owned();
    Ok((subject, claims.all))
}
