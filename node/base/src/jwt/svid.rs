//! JWT-SVIDs: written by servers, verified by agents.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    key::{KeyKind, Signer, SignerError},
    spiffe::{SpiffeId, SpiffeUri, TrustDomain},
    time::Timestamp,
    x509::signature::ecdsa_numbers,
};
use serde_json::{Map, Value, json};

use super::{
    TOKEN_BYTES_MAX,
    algorithm::Algorithm,
    jwk,
    key_set::{KeySet, SignatureError},
    printable,
    token::{SignedToken, UnverifiedToken},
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
/// The only header parameters that a JWT-SVID may have (JWT-SVID section 2).
const HEADERS: [&str; 3] = ["alg", "kid", "typ"];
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

/// The trust domain in the `sub` of an unverified token. It selects the keys for [`verify`]. The header is checked first.
pub fn trust_domain(token: &str) -> Result<TrustDomain, String> {
    let token = parse(token)?;
    let body = URL_SAFE_NO_PAD.decode(check_header(&token)?.payload).ok();
    let claims = body.and_then(|body| serde_json::from_slice(&body).ok());
    Ok(subject(&claims.ok_or("its payload is not a JSON object in base64url")?)?.trust_domain().clone())
}

/// Whether `keys` has the key that the token names. `kid` is optional, and any key may have signed a token without it.
pub fn has_key(token: &str, keys: &[Value]) -> bool {
    parse(token).is_ok_and(|token| keys.iter().any(|key| token.key_id().is_none_or(|id| key["kid"] == id)))
}

fn parse(token: &str) -> Result<UnverifiedToken<'_>, String> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(format!("it has {} bytes, at most {TOKEN_BYTES_MAX} are read", token.len()));
    }
    UnverifiedToken::parse(token).map_err(|error| format!("it is not a JWT: {error}"))
}

fn check_header<'a>(token: &'a UnverifiedToken<'_>) -> Result<SignedToken<'a>, String> {
    let signed = token.check(&ALGORITHMS).map_err(|error| error.to_string())?;
    if let Some(name) = token.header_names().find(|name| !HEADERS.contains(name)) {
        return Err(format!(
            "its header has `{}`, but a JWT-SVID may have only `alg`, `kid` and `typ`",
            printable(name)
        ));
    }
    let kind = token.header("typ");
    if !(kind.is_null() || kind == "JWT" || kind == "JOSE") {
        return Err("its `typ` is neither JWT nor JOSE".into());
    }
    Ok(signed)
}

fn subject(claims: &Map<String, Value>) -> Result<SpiffeUri, String> {
    let text = claims.get("sub").and_then(Value::as_str).ok_or("it has no `sub`")?;
    let id: SpiffeUri = text.parse().map_err(|error| format!("its `sub` is not a valid SPIFFE ID: {error}"))?;
    if id.path().is_empty() {
        Err("its `sub` is a trust domain, not the SPIFFE ID of a workload".into())
    } else {
        Ok(id)
    }
}

/// Validates a JWT-SVID for `audience`, and returns its SPIFFE ID and claims. `keys` must be those of its [`trust_domain`].
pub fn verify(
    token: &str,
    keys: &[Value],
    audience: &str,
    now: Timestamp,
) -> Result<(String, Map<String, Value>), String> {
    let token = parse(token)?;
    let signed = check_header(&token)?;
    if keys.is_empty() {
        return Err("the bundle of its trust domain has no JWT-SVID keys".into());
    }
    let mut set = KeySet::default();
    keys.iter().try_for_each(|key| set.add_jwk(key)).map_err(|error| error.to_string())?;
    let payload = set.verify(&signed).map_err(|error| match error {
        SignatureError::Invalid | SignatureError::UnknownKey(_) => "no key of its trust domain has signed it".into(),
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
    Ok((subject(&claims.all)?.to_string(), claims.all))
}

#[cfg(test)]
mod tests;
