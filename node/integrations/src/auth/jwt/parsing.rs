//! IO-free entry points to the JWT login parsers, for tests and fuzz targets.

use carrack_authority::time::Timestamp;
use carrack_base::jwt::{
    key_set::SignatureError,
    token::{TokenError, UnverifiedToken},
};
use serde_json::Value;

use super::{ClaimsError, ConfigError, JwtMethod, KeySource, StaticKeyError, settings::check_static_keys, static_keys};

/// The reason why [`verify_token`] fails.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OfflineVerifyError {
    #[error("offline JWT verification requires static keys in JWTValidationPubKeys")]
    RemoteKeys,
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    StaticKey(#[from] StaticKeyError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Signature(#[from] SignatureError),
    #[error(transparent)]
    Claims(#[from] ClaimsError),
}

/// Validates one entry of `JWTValidationPubKeys` (PEM or JWKS), and returns the number of usable keys.
pub fn parse_key_set(text: &str) -> Result<usize, StaticKeyError> {
    check_static_keys(&[text.to_owned()])
}

/// Verifies a token against the `Config` of a stored auth method with static keys. Returns the fields that are
/// available to binding rules.
pub fn verify_token(config: Value, token: &str, now: Timestamp) -> Result<Value, OfflineVerifyError> {
    let method = JwtMethod::read(config)?;
    let KeySource::Static(texts) = &method.keys else {
        return Err(OfflineVerifyError::RemoteKeys);
    };

    let token = UnverifiedToken::parse(token)?;
    let token = method.check_header(&token)?;
    let payload = static_keys(texts)?.verify(&token)?;
    Ok(method.check_claims(&payload, None, now)?)
}
