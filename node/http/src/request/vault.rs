//! Reads the headers of Vault's clients.

use axum::http::{HeaderMap, HeaderName};
use carrack_client::endpoints::VAULT_ISSUE;

use crate::{error::HttpError, paths, request::parameters::Parameters};

/// The header in which Vault clients send their token.
pub const TOKEN: HeaderName = HeaderName::from_static("x-vault-token");
/// The header that selects a Vault Enterprise namespace.
const NAMESPACE: HeaderName = HeaderName::from_static("x-vault-namespace");
/// The header that requests a one-time token in place of the response.
pub(crate) const WRAP_TTL: HeaderName = HeaderName::from_static("x-vault-wrap-ttl");
/// The name of Vault's default namespace.
const ROOT_NAMESPACE: &str = "root";
/// The route that generates a private key.
const ISSUE_PATH: &str = VAULT_ISSUE.operation.path;

/// Returns whether `name` is one of the Vault headers that carrack interprets.
pub(crate) fn is_vault_header(name: &HeaderName) -> bool {
    *name == TOKEN || *name == NAMESPACE
}

/// Reads the token from the `X-Vault-Token` header.
pub fn read_token(parameters: &mut Parameters, headers: &HeaderMap) -> Result<(), HttpError> {
    if headers.keys().any(is_vault_header) {
        refuse_namespace(headers)?;
        parameters.set_fallback_secret(headers.get(TOKEN));
    }
    Ok(())
}

/// Rejects a request that names a Vault namespace. Ignoring the header would let the client assume that the response
/// came from that namespace.
pub fn refuse_namespace(headers: &HeaderMap) -> Result<(), HttpError> {
    let named = headers.get(NAMESPACE).map(|value| value.as_bytes().trim_ascii());
    let is_named = |name: &[u8]| !name.iter().all(|byte| *byte == b'/') && name != ROOT_NAMESPACE.as_bytes();
    if named.is_none_or(|name| !is_named(name)) {
        return Ok(());
    }

    let text = "X-Vault-Namespace is not supported, because carrack uses the token's namespace; leave `namespace` out of \
         the Issuer, or unset VAULT_NAMESPACE";
    Err(HttpError::BadRequest(text.into()))
}

pub fn requests_wrapping(headers: &HeaderMap) -> bool {
    headers.get(WRAP_TTL).is_some_and(|ttl| !ttl.is_empty())
}

/// Rejects a request for a wrapped private key, because its client would handle the response as if it had no key.
/// The other routes ignore the header.
pub fn refuse_wrapped_key(path: &str, headers: &HeaderMap) -> Result<(), HttpError> {
    if paths::matches(ISSUE_PATH, path) && requests_wrapping(headers) {
        let text = "response wrapping is not supported; remove X-Vault-Wrap-TTL, or send a CSR to `sign` instead";
        return Err(HttpError::BadRequest(text.into()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn vault_namespaces_other_than_root_are_rejected() {
        let headers = |name: &str| HeaderMap::from_iter([(NAMESPACE, HeaderValue::from_str(name).unwrap())]);

        for name in ["", "/", "root", " "] {
            assert_eq!(refuse_namespace(&headers(name)), Ok(()), "{name}");
        }
        assert_eq!(refuse_namespace(&HeaderMap::new()), Ok(()));
        assert!(refuse_namespace(&headers("team-a")).is_err());
    }
}
