//! IO-free entry points to the JWT login parsers, for tests and fuzz targets.

use carrack_authority::time::Timestamp;
use carrack_base::jwt::token::UnverifiedToken;
use serde_json::Value;

use super::{JwtMethod, KeySource, settings::check_static_keys, static_keys};

/// Validates one entry of `JWTValidationPubKeys` (PEM or JWKS), and returns the number of usable keys.
pub fn parse_key_set(text: &str) -> Result<usize, String> {
    check_static_keys(&[text.to_owned()])
}

/// Verifies a token against the `Config` of a stored auth method with static keys. Returns the fields that are
/// available to binding rules.
pub fn verify_token(config: Value, token: &str, now: Timestamp) -> Result<Value, String> {
    let method = JwtMethod::read(config).map_err(|error| error.to_string())?;
    let KeySource::Static(texts) = &method.keys else {
        return Err("offline JWT verification requires static keys in JWTValidationPubKeys".into());
    };

    let token = UnverifiedToken::parse(token).map_err(|error| error.to_string())?;
    let token = method.check_header(&token)?;
    let payload = static_keys(texts)?.verify(&token).map_err(|error| error.to_string())?;
    method.check_claims(&payload, None, now)
}
