//! SPIFFE IDs with any path, as other systems issue them (SPIFFE-ID section 2). [`SpiffeId`] holds only the forms that
//! carrack issues.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{SPIFFE_ID_BYTES_MAX, SpiffeError, SpiffeId, TrustDomain, ValidatingVisitor, check};
use crate::text::redacted::Redacted;

const SCHEME: &str = "spiffe://";

/// A valid SPIFFE ID of any trust domain. Two IDs are the same identity only if their text is equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpiffeUri {
    text: Arc<str>,
    trust_domain: TrustDomain,
}

impl SpiffeUri {
    pub const fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// Returns the path with its leading slash. The path is empty for the ID of the trust domain itself.
    pub fn path(&self) -> &str {
        &self.text[SCHEME.len() + self.trust_domain.as_str().len()..]
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Converts the ID if its path is in one of the formats that carrack issues. The caller must still compare the
    /// trust domain.
    pub fn to_spiffe_id(&self) -> Option<SpiffeId> {
        self.text.parse().ok()
    }
}

impl From<&SpiffeId> for SpiffeUri {
    fn from(id: &SpiffeId) -> Self {
        Self { text: id.to_string().into(), trust_domain: id.trust_domain.clone() }
    }
}

impl FromStr for SpiffeUri {
    type Err = SpiffeError;

    fn from_str(text: &str) -> Result<Self, SpiffeError> {
        const SEGMENT: &str = "a path segment of the SPIFFE ID";

        if text.len() > SPIFFE_ID_BYTES_MAX {
            let what = "SPIFFE ID".into();
            return Err(SpiffeError::TooLong { what, bytes: text.len(), bytes_max: SPIFFE_ID_BYTES_MAX });
        }

        let rest = text.strip_prefix(SCHEME).ok_or_else(|| SpiffeError::BadScheme(Redacted::new(text).to_string()))?;
        let mut parts = rest.split('/');
        let trust_domain = parts.next().unwrap_or_default().parse()?;

        for segment in parts {
            let is_allowed =
                |character: char| character.is_ascii_alphanumeric() || matches!(character, '.' | '-' | '_');
            check(SEGMENT, segment, SPIFFE_ID_BYTES_MAX, is_allowed, "a-z A-Z 0-9 . - _")?;
            if matches!(segment, "." | "..") {
                return Err(SpiffeError::DotSegment { what: SEGMENT.into() });
            }
        }

        Ok(Self { text: text.into(), trust_domain })
    }
}

impl fmt::Display for SpiffeUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Serialize for SpiffeUri {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for SpiffeUri {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(ValidatingVisitor(str::parse))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_valid_path_is_accepted() {
        for (text, path) in [
            ("spiffe://partner.test", ""),
            ("spiffe://partner.test/Billing_1/a.b-c/...", "/Billing_1/a.b-c/..."),
            ("spiffe://partner.test/ns/default/dc/dc1/svc/web", "/ns/default/dc/dc1/svc/web"),
        ] {
            let id: SpiffeUri = text.parse().unwrap();
            assert_eq!((id.as_str(), id.trust_domain().as_str(), id.path()), (text, "partner.test", path));
            assert_eq!(id.to_spiffe_id().is_some(), path.starts_with("/ns/"));
        }
    }

    #[test]
    fn ids_that_the_standard_forbids_are_rejected() {
        let too_long = format!("spiffe://a/{}", "b".repeat(SPIFFE_ID_BYTES_MAX));
        let paths = ["/", "/a/", "//a", "/.", "/a/../b", "/%61", "/a?b", "/a#b", "/a b", "/*", "/é"];
        let paths = paths.map(|path| format!("spiffe://a{path}"));
        let others =
            ["", "spiffe://", "spiffe:///a", "https://a/b", "spiffe://A/b", "spiffe://a:1/b", "spiffe://u@a/b"];

        for text in paths.iter().chain([&too_long]).map(String::as_str).chain(others) {
            assert!(text.parse::<SpiffeUri>().is_err(), "{text}");
        }
    }
}
