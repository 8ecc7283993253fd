//! Unvalidated intentions in Consul's JSON format, as clients submit them. Unknown fields are rejected, because
//! ignoring one could silently disable a deny rule. [`EntryDraft::verify`] converts a draft to stored intentions.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Effect, Intention, Party,
    permission::{ClaimTest, HeaderTest, JwtProvider, JwtRequirement, Method, PathTest, Permission, ValueTest},
};
use crate::spiffe::DEFAULT_NAMESPACE;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A `service-intentions` config entry: one destination with its sources.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct EntryDraft {
    /// The config entry's kind, which is always `service-intentions`.
    pub kind: String,
    /// The destination: a service name or `*`.
    pub name: String,
    /// The destination's namespace, or `*`. Empty means `default`.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
    /// The destination's Consul admin partition. Must be `default` or empty.
    #[serde(skip_serializing_if = "is_default")]
    pub partition: String,
    /// The destination's intentions, one for each source. A write replaces all of them.
    pub sources: Vec<SourceDraft>,
    /// The JWT requirement for every request.
    #[serde(rename = "JWT", skip_serializing_if = "is_default")]
    pub jwt: Option<JwtDraft>,
    /// Arbitrary user-defined metadata.
    #[serde(skip_serializing_if = "is_default")]
    pub meta: BTreeMap<String, String>,
    /// The revision at which the config entry was created. Ignored on input.
    pub create_index: u64,
    /// The revision at which the config entry was last modified. Ignored on input.
    pub modify_index: u64,
    /// Consul's hash of the config entry. Ignored on input.
    #[serde(skip_serializing_if = "is_default")]
    pub hash: u64,
}

/// One source in a `service-intentions` config entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct SourceDraft {
    /// A service name or `*`.
    pub name: String,
    /// `allow` or `deny`. Must be empty if `Permissions` is set.
    #[serde(skip_serializing_if = "is_default")]
    pub action: String,
    /// The L7 rules for HTTP requests.
    #[serde(skip_serializing_if = "is_default")]
    pub permissions: Vec<PermissionDraft>,
    /// The intention's precedence, computed by the server. Ignored on input.
    pub precedence: u8,
    /// The source's `Type` in Consul's format. Must be `consul` or empty.
    #[serde(rename = "Type")]
    pub kind: String,
    /// A free-form note about the intention.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// The source's namespace, or `*`. Empty means the destination's namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
    /// The source's Consul admin partition. Must be `default` or empty.
    #[serde(skip_serializing_if = "is_default")]
    pub partition: String,
    /// The source's Consul cluster peer. Not supported, so it must be empty.
    #[serde(skip_serializing_if = "is_default")]
    pub peer: String,
    /// The source's Consul sameness group. Not supported, so it must be empty.
    #[serde(skip_serializing_if = "is_default")]
    pub sameness_group: String,
    /// The ID of an intention that was created through Consul's deprecated API.
    #[serde(rename = "LegacyID", skip_serializing_if = "is_default")]
    #[schemars(with = "Option<String>")]
    pub legacy_id: Option<Uuid>,
    /// The `Meta` of an intention that was created through Consul's deprecated API.
    #[serde(skip_serializing_if = "is_default")]
    pub legacy_meta: BTreeMap<String, String>,
}

/// An L7 permission in Consul's JSON format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct PermissionDraft {
    /// `allow` or `deny`.
    pub action: String,
    /// The HTTP requests that the permission matches.
    #[serde(rename = "HTTP", skip_serializing_if = "is_default")]
    pub http: Option<HttpDraft>,
    /// The JWT requirement for those requests.
    #[serde(rename = "JWT", skip_serializing_if = "is_default")]
    pub jwt: Option<JwtDraft>,
}

/// The conditions under which a permission matches an HTTP request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct HttpDraft {
    /// Matches if the normalized path, without the query string, equals this value. At most one of `PathExact`,
    /// `PathPrefix` and `PathRegex` can be set.
    #[serde(skip_serializing_if = "is_default")]
    pub path_exact: String,
    /// Matches if the normalized path starts with this value.
    #[serde(skip_serializing_if = "is_default")]
    pub path_prefix: String,
    /// A regular expression that must match the whole path.
    #[serde(skip_serializing_if = "is_default")]
    pub path_regex: String,
    /// Header matchers, all of which must match.
    #[serde(skip_serializing_if = "is_default")]
    pub header: Vec<HeaderDraft>,
    /// HTTP methods, one of which must match.
    #[serde(skip_serializing_if = "is_default")]
    pub methods: Vec<String>,
}

/// A matcher for one HTTP header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct HeaderDraft {
    /// The header's name, which is compared ignoring case.
    pub name: String,
    /// Matches if the header is present, with any value.
    #[serde(skip_serializing_if = "is_default")]
    pub present: bool,
    /// Matches if the header's value equals this text.
    #[serde(skip_serializing_if = "is_default")]
    pub exact: String,
    /// Matches if the header's value starts with this text.
    #[serde(skip_serializing_if = "is_default")]
    pub prefix: String,
    /// Matches if the header's value ends with this text.
    #[serde(skip_serializing_if = "is_default")]
    pub suffix: String,
    /// Matches if this text occurs anywhere in the header's value.
    #[serde(skip_serializing_if = "is_default")]
    pub contains: String,
    /// A regular expression that must match the whole value.
    #[serde(skip_serializing_if = "is_default")]
    pub regex: String,
    /// Whether to negate the match.
    #[serde(skip_serializing_if = "is_default")]
    pub invert: bool,
    /// Whether `Exact`, `Prefix`, `Suffix` or `Contains` ignores case. It cannot be combined with `Present` or `Regex`.
    #[serde(skip_serializing_if = "is_default")]
    pub ignore_case: bool,
}

/// A JWT requirement in Consul's JSON format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct JwtDraft {
    /// The accepted providers. One of them must have verified the JWT.
    pub providers: Vec<JwtProviderDraft>,
}

/// A JWT provider that a requirement accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct JwtProviderDraft {
    /// The name of the provider that must have verified the JWT.
    pub name: String,
    /// The claims that the JWT must contain.
    #[serde(skip_serializing_if = "is_default")]
    pub verify_claims: Vec<ClaimDraft>,
}

/// A claim that a JWT must contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct ClaimDraft {
    /// The keys that lead to the claim in the JWT's payload.
    pub path: Vec<String>,
    /// The required value.
    pub value: String,
}

impl SourceDraft {
    /// Sets the name and namespace to those of `source`.
    pub fn set_source(&mut self, source: &Party) {
        self.name = source.name().into();
        self.namespace = source.namespace().into();
    }

    /// Converts a stored intention to the form that clients read.
    pub fn from_intention(intention: &Intention) -> Self {
        let legacy_id = intention.legacy_id;
        let meta = &intention.meta;
        let source = &intention.source;
        let destination = &intention.destination;

        // Omit the default namespace. Consul's community edition has no namespaces, and its clients compare the fields.
        let omits_namespace = [source, destination].iter().all(|party| party.namespace() == DEFAULT_NAMESPACE);

        Self {
            name: source.name().into(),
            namespace: if omits_namespace { String::new() } else { source.namespace().into() },
            action: match &intention.effect {
                Effect::Action(action) => action.to_string(),
                Effect::Permissions(_) => String::new(),
            },
            permissions: intention.permissions().iter().map(PermissionDraft::from_permission).collect(),
            precedence: intention.precedence(),
            kind: "consul".into(),
            description: intention.description.clone(),
            legacy_id,
            legacy_meta: legacy_id.map(|_| meta.clone()).unwrap_or_default(),
            ..Self::default()
        }
    }
}

impl PermissionDraft {
    /// Converts a stored permission to the form that clients read.
    pub fn from_permission(permission: &Permission) -> Self {
        let mut http = HttpDraft {
            header: permission.headers.iter().map(HeaderDraft::from_header_test).collect(),
            methods: permission.methods.iter().map(|method| method.as_str().to_owned()).collect(),
            ..HttpDraft::default()
        };
        match &permission.path {
            PathTest::Any => {}
            PathTest::Exact(path) => http.path_exact.clone_from(path),
            PathTest::Prefix(path) => http.path_prefix.clone_from(path),
            PathTest::Regex(pattern) => http.path_regex = pattern.as_str().into(),
        }

        let jwt = permission.jwt.as_ref().map(JwtDraft::from_requirement);
        Self { action: permission.action.to_string(), http: Some(http), jwt }
    }
}

impl HeaderDraft {
    fn from_header_test(test: &HeaderTest) -> Self {
        let mut draft = Self {
            name: test.name.clone(),
            invert: test.is_inverted,
            ignore_case: test.ignores_case,
            ..Self::default()
        };

        match &test.value {
            ValueTest::Present => draft.present = true,
            ValueTest::Exact(text) => draft.exact.clone_from(text),
            ValueTest::Prefix(text) => draft.prefix.clone_from(text),
            ValueTest::Suffix(text) => draft.suffix.clone_from(text),
            ValueTest::Contains(text) => draft.contains.clone_from(text),
            ValueTest::Regex(pattern) => draft.regex = pattern.as_str().into(),
        }
        draft
    }
}

impl JwtDraft {
    /// Converts a stored JWT requirement to the form that clients read.
    pub fn from_requirement(requirement: &JwtRequirement) -> Self {
        let claim = |test: &ClaimTest| ClaimDraft { path: test.path.clone(), value: test.value.clone() };
        let provider = |provider: &JwtProvider| JwtProviderDraft {
            name: provider.name.clone(),
            verify_claims: provider.claims.iter().map(claim).collect(),
        };
        Self { providers: requirement.providers.iter().map(provider).collect() }
    }

    /// Converts the draft to a stored JWT requirement.
    pub(super) fn requirement(&self) -> JwtRequirement {
        let claim = |draft: &ClaimDraft| ClaimTest { path: draft.path.clone(), value: draft.value.clone() };
        let provider = |draft: &JwtProviderDraft| JwtProvider {
            name: draft.name.clone(),
            claims: draft.verify_claims.iter().map(claim).collect(),
        };
        JwtRequirement { providers: self.providers.iter().map(provider).collect() }
    }
}

impl HttpDraft {
    pub(super) fn known_methods(&self) -> impl Iterator<Item = (String, Option<Method>)> {
        self.methods.iter().map(|method| {
            let method = method.to_ascii_uppercase();
            let known = Method::from_name(&method);
            (method, known)
        })
    }
}
