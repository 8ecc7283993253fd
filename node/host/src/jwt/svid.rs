//! JWT-SVIDs: written by servers, verified by agents.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    key::{KeyKind, Signer, SignerError},
    spiffe::SpiffeId,
    time::Timestamp,
    x509::signature::ecdsa_numbers,
};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header, jwk::Jwk};
use serde_json::{Map, Value, json};

use super::{TOKEN_BYTES_MAX, jwk};

/// Those that SPIFFE allows.
const ALGORITHMS: [Algorithm; 8] = [
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::ES256,
    Algorithm::ES384,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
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
    let id = decode_header(token).ok()?.kid?;
    keys.iter().find(|key| key["kid"] == id.as_str())
}

/// The SPIFFE id and the claims of a token that was signed by this key for this audience.
pub fn verify(
    token: &str,
    key: &Value,
    audience: &str,
    now: Timestamp,
) -> Result<(String, Map<String, Value>), String> {
    let header = decode_header(token).map_err(|_| "it is no JWT")?;
    if !ALGORITHMS.contains(&header.alg) {
        return Err(format!("SPIFFE does not allow its algorithm {:?}", header.alg));
    }
    if !matches!(header.typ.as_deref(), None | Some("JWT" | "JOSE")) {
        return Err("its `typ` is neither JWT nor JOSE".into());
    }
    let jwk: Jwk = serde_json::from_value(key.clone()).map_err(|error| format!("its key cannot be read: {error}"))?;
    let decoding = DecodingKey::from_jwk(&jwk).map_err(|error| format!("its key cannot be used: {error}"))?;
    let mut validation = Validation::new(header.alg);
    validation.required_spec_claims.clear();
    // Times and audiences are looked at below: by this host's clock, which tests set.
    (validation.validate_exp, validation.validate_nbf, validation.validate_aud) = (false, false, false);
    let claims = decode::<Map<String, Value>>(token, &decoding, &validation);
    let claims = claims.map_err(|_| "its signature is not by the key that it names")?.claims;
    let time = |name: &str| {
        let seconds = claims.get(name)?.as_f64().filter(|seconds| *seconds >= 0.0)?;
        Duration::try_from_secs_f64(seconds).ok().map(|since| Timestamp::EPOCH.plus(since))
    };
    let ends = time("exp").ok_or("it has no `exp`")?;
    if now > ends.plus(CLOCK_SKEW) {
        return Err(format!("it has expired at {ends}, and it is {now}"));
    }
    if let Some(begins) = time("nbf").filter(|begins| now.plus(CLOCK_SKEW) < *begins) {
        return Err(format!("it is not valid before {begins}, and it is {now}"));
    }
    let is_for = match claims.get("aud") {
        Some(Value::String(one)) => one == audience,
        Some(Value::Array(all)) => all.iter().any(|one| one == audience),
        _ => return Err("it has no `aud`".into()),
    };
    if !is_for {
        return Err("it is for another audience".into());
    }
    let subject = claims.get("sub").and_then(Value::as_str).ok_or("it has no `sub`")?.to_owned();
    Ok((subject, claims))
}
