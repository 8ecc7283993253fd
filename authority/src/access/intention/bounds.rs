//! Size limits for intentions. They apply regardless of where an intention was written. The state machine checks only
//! these limits, and does not validate the contents further.

use super::{
    Effect, Intention, Party, Permission,
    permission::{JwtRequirement, Method, PathTest, ValueTest},
};

/// Maximum number of intentions: enough for ten destinations with 10,000 sources each.
pub const INTENTIONS_MAX: usize = 100_000;
/// Maximum size of one intention: the largest allowed `Meta`, plus about as much for permissions. One replication
/// update can hold at least one intention.
pub const INTENTION_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a destination's intentions when they are written in one command, which is about 1,000 simple
/// sources. Larger destinations must be written one source at a time.
pub const SERVICE_INTENTIONS_BYTES_MAX: usize = 256 * 1024;
/// Maximum total size of one destination's intentions: four times the size of 10,000 simple sources. Agents receive a
/// service's intentions in one piece, so its ports share this limit with it.
pub const DESTINATION_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of a service's ports that have intentions. A connection without a port is checked against all of them.
pub const PORTS_MAX: usize = 64;
/// Maximum length of a description, as in Consul.
pub const DESCRIPTION_BYTES_MAX: usize = 512;
/// Maximum number of `Meta` pairs, as in Consul.
pub const META_PAIRS_MAX: usize = 64;
/// Maximum length of a `Meta` key, as in Consul.
pub const META_KEY_BYTES_MAX: usize = 128;
/// Maximum length of a `Meta` value, as in Consul.
pub const META_VALUE_BYTES_MAX: usize = 512;
/// Maximum number of permissions in one intention. Each request may be checked against all of them.
pub const PERMISSIONS_MAX: usize = 64;
/// Maximum number of header matchers in one permission.
pub const HEADERS_MAX: usize = 16;
/// Maximum number of regular expressions in one intention. Each uses up to 128 KiB of memory once compiled.
pub const PATTERNS_MAX: usize = 16;
/// Maximum length of a regular expression.
pub const PATTERN_BYTES_MAX: usize = 1024;
/// Maximum length of a path, header name or header value.
pub const TEXT_BYTES_MAX: usize = 2048;
/// Maximum number of providers in one JWT requirement.
pub const JWT_PROVIDERS_MAX: usize = 8;
/// Maximum number of required claims per JWT provider.
pub const CLAIMS_MAX: usize = 16;
/// Maximum number of segments in the path of a claim.
pub const CLAIM_PATH_MAX: usize = 8;

/// A part of an intention exceeds its size or count limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many {what}: found {found}, but at most {limit} are allowed")]
pub struct OutOfBounds {
    /// The limited quantity, including its unit.
    pub what: &'static str,
    pub found: usize,
    pub limit: usize,
}

fn at_most(what: &'static str, found: usize, limit: usize) -> Result<(), OutOfBounds> {
    if found <= limit { Ok(()) } else { Err(OutOfBounds { what, found, limit }) }
}

/// Checks that an intention is within all limits.
pub(crate) fn check(intention: &Intention) -> Result<(), OutOfBounds> {
    at_most("bytes in the description", intention.description.len(), DESCRIPTION_BYTES_MAX)?;
    at_most("pairs in Meta", intention.meta.len(), META_PAIRS_MAX)?;
    for (key, value) in &intention.meta {
        at_most("bytes in a Meta key", key.len(), META_KEY_BYTES_MAX)?;
        at_most("bytes in a Meta value", value.len(), META_VALUE_BYTES_MAX)?;
    }

    at_most("permissions", intention.permissions().len(), PERMISSIONS_MAX)?;
    intention.permissions().iter().try_for_each(check_permission)?;
    let patterns = intention.permissions().iter().map(|permission| permission.patterns().count()).sum();
    at_most("regular expressions", patterns, PATTERNS_MAX)?;

    intention.jwt.as_ref().map_or(Ok(()), check_jwt)?;
    at_most("bytes in the whole intention", intention.bytes(), INTENTION_BYTES_MAX)
}

fn check_permission(permission: &Permission) -> Result<(), OutOfBounds> {
    at_most("headers in a permission", permission.headers.len(), HEADERS_MAX)?;
    at_most("methods in a permission", permission.methods.len(), Method::ALL.len())?;

    let texts = permission.headers.iter().flat_map(|header| [header.name.len(), header.value.text().len()]);
    let longest = texts.chain([permission.path.text().len()]).max().unwrap_or_default();
    at_most("bytes in a path or header", longest, TEXT_BYTES_MAX)?;

    let longest = permission.patterns().map(|pattern| pattern.as_str().len()).max().unwrap_or_default();
    at_most("bytes in a regular expression", longest, PATTERN_BYTES_MAX)?;

    permission.jwt.as_ref().map_or(Ok(()), check_jwt)
}

fn check_jwt(jwt: &JwtRequirement) -> Result<(), OutOfBounds> {
    at_most("JWT providers", jwt.providers.len(), JWT_PROVIDERS_MAX)?;
    for provider in &jwt.providers {
        at_most("claims for a JWT provider", provider.claims.len(), CLAIMS_MAX)?;
        let longest = provider.claims.iter().map(|claim| claim.path.len()).max().unwrap_or_default();
        at_most("segments in a claim path", longest, CLAIM_PATH_MAX)?;
    }
    Ok(())
}

/// Estimated size of an intention's fixed fields: ID, timestamps, revisions and lengths.
pub(super) const FIXED_BYTES: usize = 96;
/// Size of the length prefix of each string.
const LENGTH_BYTES: usize = 8;

impl Intention {
    /// Returns the approximate stored size of the intention.
    pub fn bytes(&self) -> usize {
        let name = |party: &Party| party.as_str().len();
        let meta = self.meta.iter().map(|(key, value)| 2 * LENGTH_BYTES + key.len() + value.len());
        let effect = match &self.effect {
            Effect::Action(_) => 0,
            Effect::Permissions(permissions) => permissions.iter().map(Permission::bytes).sum(),
        };
        let jwt = self.jwt.as_ref().map_or(0, JwtRequirement::bytes);
        let texts = name(&self.destination) + name(&self.source) + self.description.len();

        FIXED_BYTES + texts + meta.sum::<usize>() + effect + jwt
    }
}

impl Permission {
    fn bytes(&self) -> usize {
        let headers = self.headers.iter();
        let headers = headers.map(|header| 4 * LENGTH_BYTES + header.name.len() + header.value.text().len());
        let jwt = self.jwt.as_ref().map_or(0, JwtRequirement::bytes);
        6 * LENGTH_BYTES + self.path.text().len() + headers.sum::<usize>() + 4 * self.methods.len() + jwt
    }

    pub(super) fn patterns(&self) -> impl Iterator<Item = &super::Pattern> {
        let path = match &self.path {
            PathTest::Regex(pattern) => Some(pattern),
            _ => None,
        };
        let headers = self.headers.iter().filter_map(|header| match &header.value {
            ValueTest::Regex(pattern) => Some(pattern),
            _ => None,
        });
        path.into_iter().chain(headers)
    }
}

impl PathTest {
    fn text(&self) -> &str {
        match self {
            Self::Any => "",
            Self::Exact(text) | Self::Prefix(text) => text,
            Self::Regex(pattern) => pattern.as_str(),
        }
    }
}

impl ValueTest {
    fn text(&self) -> &str {
        match self {
            Self::Present => "",
            Self::Exact(text) | Self::Prefix(text) | Self::Suffix(text) | Self::Contains(text) => text,
            Self::Regex(pattern) => pattern.as_str(),
        }
    }
}

impl JwtRequirement {
    fn bytes(&self) -> usize {
        let claims = self.providers.iter().flat_map(|provider| &provider.claims);
        let names = self.providers.iter().map(|provider| 2 * LENGTH_BYTES + provider.name.len());
        let paths = claims.map(|claim| {
            let path = claim.path.iter().map(|name| LENGTH_BYTES + name.len());
            2 * LENGTH_BYTES + claim.value.len() + path.sum::<usize>()
        });
        LENGTH_BYTES + names.sum::<usize>() + paths.sum::<usize>()
    }
}
