//! L7 permissions, which allow or deny HTTP requests. A permission is matched against the canonical form of a request.

use serde::{Deserialize, Serialize};

use super::{Action, Pattern};

/// A rule that allows or denies the HTTP requests that it matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    pub action: Action,
    pub path: PathTest,
    /// Header matchers, all of which must match.
    pub headers: Vec<HeaderTest>,
    /// The matching methods. An empty list matches all methods.
    pub methods: Vec<Method>,
    pub jwt: Option<JwtRequirement>,
}

/// A condition on the canonical form of a request's path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathTest {
    Any,
    Exact(String),
    Prefix(String),
    /// A regular expression that must match the whole path.
    Regex(Pattern),
}

/// A condition on one request header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderTest {
    /// The header name as submitted. It is compared case-insensitively.
    pub name: String,
    pub value: ValueTest,
    /// Whether to negate the match.
    pub is_inverted: bool,
    /// Whether the value is compared without regard to ASCII case.
    pub ignores_case: bool,
}

/// A condition on a header's value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueTest {
    /// Matches any value, as long as the header is present.
    Present,
    Exact(String),
    Prefix(String),
    Suffix(String),
    Contains(String),
    /// A regular expression that must match the whole value.
    Regex(Pattern),
}

/// A requirement that a request carries a JWT verified by one of the listed providers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JwtRequirement {
    pub providers: Vec<JwtProvider>,
}

/// A JWT provider that a requirement accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JwtProvider {
    pub name: String,
    /// The claims that the JWT must also contain. All of them must match.
    pub claims: Vec<ClaimTest>,
}

/// A claim that a JWT must contain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimTest {
    /// The keys that lead to the claim in the JWT's payload.
    pub path: Vec<String>,
    /// The required value. If the claim is a list, the list must contain this value.
    pub value: String,
}

macro_rules! methods {
    ($($name:ident = $text:literal,)*) => {
        /// An HTTP method that a permission can match: the methods of RFC 9110, and `PATCH`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Method {
            $(#[doc = concat!("`", $text, "`")] $name,)*
        }

        impl Method {
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

methods! {
    Get = "GET",
    Head = "HEAD",
    Post = "POST",
    Put = "PUT",
    Patch = "PATCH",
    Delete = "DELETE",
    Connect = "CONNECT",
    Options = "OPTIONS",
    Trace = "TRACE",
}

impl Method {
    /// Looks up a method by its uppercase name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|method| method.as_str() == name)
    }
}
