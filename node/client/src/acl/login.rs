//! Logins, auth methods and binding rules.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{TemplateVariables, TenancyFields};
use crate::value::{GoDuration, Ignored, Secret, Unsupported};

/// A platform credential to exchange for an ACL token.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LoginRequest {
    /// Required. The name of the auth method.
    pub auth_method: Option<String>,
    /// Required. The platform's JWT, of at most 16 KiB.
    pub bearer_token: Option<Secret>,
    /// Added to the token's description.
    pub meta: BTreeMap<String, String>,
    pub namespace: Unsupported,
    pub partition: Unsupported,
}

/// A login to evaluate, with either `BearerToken` or `Attributes`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BindingTestRequest {
    /// The name of the auth method.
    pub auth_method: Option<String>,
    /// A platform JWT of at most 16 KiB, which carrack verifies as it does for a login.
    pub bearer_token: Option<Secret>,
    /// The login attributes to assume, such as `{"serviceaccount.name": "web"}`. A value is a string, or an array of
    /// strings if the attribute's name starts with `list.`.
    pub attributes: Option<Map<String, Value>>,
    /// Accepted and ignored, so that the body of a login can be tested unchanged.
    pub meta: BTreeMap<String, String>,
    pub namespace: Unsupported,
    pub partition: Unsupported,
}

/// An auth method to create or replace.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AuthMethodRequest {
    /// Required to create an auth method. In an update, it must match the name in the path if it is set.
    pub name: Option<String>,
    /// Required. `kubernetes`, `jwt`, `oidc` or `unix`.
    #[serde(rename = "Type")]
    pub kind: Option<String>,
    /// A human-readable name. Logins use `Name` instead.
    pub display_name: String,
    /// A free-form note about the auth method.
    pub description: String,
    /// The lifetime of a login's token, from `1m` to `24h`. By default, a token expires one `LeafCertTTL` after the
    /// last certificate issued with it. For the type `oidc`, the default is `8h`.
    #[serde(rename = "MaxTokenTTL")]
    pub max_token_ttl: GoDuration,
    /// `local` or `global`. The default is `local`, except for a new `oidc` auth method in the primary datacenter.
    pub token_locality: Option<String>,
    /// The settings of the auth method's type.
    pub config: Value,
    /// The rules that choose the namespace of a login's token. The first matching rule applies.
    pub namespace_rules: Vec<NamespaceRuleEntry>,
    /// Must be empty or `default`.
    pub namespace: Value,
    /// Must be empty or `default`.
    pub partition: Value,
    /// A template that Consul 1.22.7 added. It is not stored.
    pub token_name_format: String,
    pub create_index: Ignored,
    pub modify_index: Ignored,
    pub warning: Ignored,
}

/// A binding rule to create or replace.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BindingRuleRequest {
    /// The rule's UUID. Omit it to create a rule. In an update, it must match the ID in the path if it is set.
    #[serde(rename = "ID")]
    pub id: Option<String>,
    /// The name of the auth method whose logins the rule applies to. Required to create a rule.
    pub auth_method: Option<String>,
    /// Required. `service`, `node`, `role`, `policy` or `templated-policy`.
    pub bind_type: String,
    /// Required. The name of the service, node, role, policy or template to grant. Except for a template's name, it can
    /// contain login attributes, as in `${serviceaccount.name}`.
    pub bind_name: Option<String>,
    /// The template's variables, if `BindType` is `templated-policy`.
    pub bind_vars: TemplateVariables,
    /// A free-form note about the rule.
    pub description: String,
    /// An expression that the login's attributes must match. An empty selector matches every login.
    pub selector: String,
    /// Must be empty or `default`.
    pub namespace: Value,
    /// Must be empty or `default`.
    pub partition: Value,
    pub create_index: Ignored,
    pub modify_index: Ignored,
    pub warning: Ignored,
}

/// The tokens of an auth method that are extended regardless of its binding rules.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UncheckedLogins {
    /// The total number of such tokens, including those that `Tokens` omits.
    pub count: usize,
    /// At most 1,000 of the tokens.
    pub tokens: Vec<UncheckedLogin>,
}

/// A login token that is extended regardless of the binding rules.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UncheckedLogin {
    /// The token's public ID, a UUID.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// A free-form note about the token.
    pub description: String,
}

/// The response of a binding rule test: the grants that a login would receive.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BindingTest {
    /// The verified or assumed attributes, which selectors and bind names can use.
    #[serde(rename = "Proven")]
    pub attributes: Value,
    /// The result of each binding rule of the auth method.
    pub rules: Vec<RuleResultEntry>,
    /// An additional remark about the verified token. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// The result of one binding rule for a tested login.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RuleResultEntry {
    /// The binding rule's UUID.
    #[serde(rename = "ID")]
    pub id: String,
    /// The identity, role or policy that the rule grants.
    #[serde(rename = "Gives")]
    pub grant: Option<String>,
    /// The reason why the rule grants nothing. Either this field or `Gives` is `null`.
    pub why_not: Option<String>,
}

/// An auth method in Consul's JSON format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct MethodEntry {
    /// The name by which logins and binding rules refer to the auth method.
    pub name: String,
    /// `kubernetes`, `jwt`, `oidc` or `unix`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// A human-readable name. Omitted if it is empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// A free-form note about the auth method.
    pub description: String,
    /// The lifetime of a login's token, such as `1h0m0s`. If it is omitted, a token expires one `LeafCertTTL` after the
    /// last certificate issued with it.
    #[serde(rename = "MaxTokenTTL", skip_serializing_if = "Option::is_none")]
    pub max_token_ttl: Option<String>,
    /// Whether logins create `local` or `global` tokens. If it is omitted, they are local.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_locality: Option<String>,
    /// The rules that choose the namespace of a login's token. The first matching rule applies. Omitted if there are
    /// none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub namespace_rules: Vec<NamespaceRuleEntry>,
    /// The auth method's type-specific settings. Omitted in list responses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<Value>,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    /// The Raft index at which the auth method was created.
    pub create_index: u64,
    /// The Raft index at which the auth method was last changed.
    pub modify_index: u64,
    /// Problems that affect logins but did not prevent the auth method from being saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A rule that chooses the namespace of a login's token.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NamespaceRuleEntry {
    /// An expression that the login's attributes must match. An empty selector matches every login.
    pub selector: String,
    /// The token's namespace. It can contain login attributes, as in `${serviceaccount.namespace}`.
    pub bind_namespace: String,
}

/// A binding rule in Consul's JSON format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RuleEntry {
    /// The rule's UUID.
    #[serde(rename = "ID")]
    pub id: String,
    /// A free-form note about the rule.
    pub description: String,
    /// The name of the auth method whose logins the rule applies to.
    pub auth_method: String,
    /// An expression that the login's attributes must match. An empty selector matches every login.
    pub selector: String,
    /// The kind of grant: `service`, `node`, `role`, `policy` or `templated-policy`.
    pub bind_type: String,
    /// The name of the granted service, node, role, policy or template, before login attributes are substituted.
    pub bind_name: String,
    /// The template's variables. Omitted unless `BindType` is `templated-policy`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_vars: Option<TemplateVariables>,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    /// The Raft index at which the rule was created.
    pub create_index: u64,
    /// The Raft index at which the rule was last changed.
    pub modify_index: u64,
    /// A warning about effects of the rule that its author may not intend.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl RuleEntry {
    /// Returns the type and the name that the rule binds. A templated policy counts as the identity that it grants.
    pub fn binding(&self) -> (&str, &str) {
        match &self.bind_vars {
            Some(variables) if self.bind_name == super::NODE_TEMPLATE => ("node", &variables.name),
            Some(variables) => ("service", &variables.name),
            None => (&self.bind_type, &self.bind_name),
        }
    }
}
