//! Normalizes HTTP requests for matching against L7 permissions. An ambiguous request is denied whenever a permission
//! would have to inspect it.

use std::collections::BTreeMap;

use super::{
    AmbiguousRequest,
    canonical::{ambiguous, is_token},
    claims::VerifiedClaims,
    interpretations::{normalize_path, path_interpretations},
};

/// The header that names the host in HTTP/1.1.
pub(super) const HOST: &str = "host";
/// The name of [`HOST`] in HTTP/2 and HTTP/3. Envoy uses it for HTTP/1.1 requests too.
const AUTHORITY: &str = ":authority";
/// gunicorn removes this header's value from the start of the path, if the request comes from loopback.
const SCRIPT_NAME: &str = "script_name";

/// An HTTP request in canonical form, with the claims of its verified JWTs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    parts: Result<RequestParts, AmbiguousRequest>,
    claims: VerifiedClaims,
}

/// The parts of a request that permissions match on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequestParts {
    pub(super) method: String,
    /// Every interpretation of the path, starting with the canonical one.
    pub(super) paths: Vec<String>,
    headers: BTreeMap<String, Vec<String>>,
}

impl Request {
    /// Creates a request from its method, its target in origin form (`/path?query`), its raw headers, and its verified
    /// JWT claims.
    pub fn new<'a>(
        method: &str,
        target: &str,
        headers: impl IntoIterator<Item = (&'a str, &'a str)>,
        claims: VerifiedClaims,
    ) -> Self {
        Self { parts: RequestParts::parse(method, target, headers), claims }
    }

    pub(super) const fn parts(&self) -> Result<&RequestParts, &AmbiguousRequest> {
        self.parts.as_ref()
    }

    pub(super) const fn claims(&self) -> &VerifiedClaims {
        &self.claims
    }
}

impl RequestParts {
    fn parse<'a>(
        method: &str,
        target: &str,
        headers: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, AmbiguousRequest> {
        if !is_token(method) {
            return Err(ambiguous("method", method, "is not a valid HTTP token"));
        }

        let path = target.split_once('?').map_or(target, |(path, _)| path);
        let paths = path_interpretations(path)?;
        let mut parts = Self { method: method.to_ascii_uppercase(), paths, headers: BTreeMap::new() };

        for (name, value) in headers {
            let name = match name.strip_prefix(':') {
                None => name,
                Some(_) if name.eq_ignore_ascii_case(AUTHORITY) => HOST,
                // The other pseudo-headers repeat the method and the target, and no permission can name them.
                Some(pseudo_header) if is_token(pseudo_header) => continue,
                Some(_) => name,
            };

            if !is_token(name) {
                return Err(ambiguous("header name", name, "is not a valid HTTP token"));
            }
            if value.chars().any(|character| character.is_control() && character != '\t') {
                return Err(ambiguous("header value", value, "has a control character"));
            }

            let value = value.trim_matches([' ', '\t']).to_owned();
            parts.headers.entry(name.to_ascii_lowercase()).or_default().push(value);
        }

        // A request may carry the same host under both names (RFC 9113 section 8.3.1).
        if let Some(hosts) = parts.headers.get_mut(HOST) {
            hosts.dedup();
        }

        parts.add_path_below_script_name(path)?;
        Ok(parts)
    }

    fn add_path_below_script_name(&mut self, path: &str) -> Result<(), AmbiguousRequest> {
        let prefix = match self.header(SCRIPT_NAME) {
            [] => return Ok(()),
            [prefix] => prefix.clone(),
            [_, second, ..] => return Err(ambiguous("header value", second, "repeats the header SCRIPT_NAME")),
        };

        // A proxy may normalize the path before the application removes the prefix.
        for spelling in [path, &normalize_path(path)] {
            if let Some(rest) = spelling.strip_prefix(&prefix) {
                self.paths.extend(path_interpretations(&format!("/{}", rest.trim_start_matches('/')))?);
            }
        }
        Ok(())
    }

    /// Returns the values of a header in order. The name is case-insensitive.
    pub(super) fn header(&self, name: &str) -> &[String] {
        self.headers.get(&name.to_ascii_lowercase()).map(Vec::as_slice).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
