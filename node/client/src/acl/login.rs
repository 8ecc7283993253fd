//! Logins, auth methods and binding rules.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{TemplateVariables, TenancyFields};
use crate::value::{GoDuration, Ignored, Secret, Unsupported};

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
    pub meta: BTreeMap<String, String>,
    pub namespace: Unsupported,
    pub partition: Unsupported,
}

#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AuthMethodRequest {
    pub name: Option<String>,
    /// Required. `kubernetes`, `jwt` or `unix`.
    #[serde(rename = "Type")]
    pub kind: Option<String>,
    pub display_name: String,
    pub description: String,
    #[serde(rename = "MaxTokenTTL")]
    pub max_token_ttl: GoDuration,
    /// `local` or `global`.
    pub token_locality: Option<String>,
    /// The settings of the auth method's type.
    pub config: Value,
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

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BindingRuleRequest {
    #[serde(rename = "ID")]
    pub id: Option<String>,
    /// Required to create a rule.
    pub auth_method: Option<String>,
    /// Required. `service`, `node`, `role`, `policy` or `templated-policy`.
    pub bind_type: String,
    /// Required.
    pub bind_name: Option<String>,
    pub bind_vars: TemplateVariables,
    pub description: String,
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
    pub count: usize,
    /// At most 1,000 of the tokens.
    pub tokens: Vec<UncheckedLogin>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UncheckedLogin {
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    pub description: String,
}

/// The response of a binding rule test: the grants that a login would receive.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BindingTest {
    /// The verified or assumed attributes, which selectors and bind names can use.
    #[serde(rename = "Proven")]
    pub attributes: Value,
    pub rules: Vec<RuleResultEntry>,
    /// An additional remark about the verified token. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RuleResultEntry {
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
    pub name: String,
    #[serde(rename = "Type")]
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    pub description: String,
    #[serde(rename = "MaxTokenTTL", skip_serializing_if = "Option::is_none")]
    pub max_token_ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_locality: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub namespace_rules: Vec<NamespaceRuleEntry>,
    /// The auth method's type-specific settings. Omitted in list responses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<Value>,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    pub create_index: u64,
    pub modify_index: u64,
    /// Problems that affect logins but did not prevent the auth method from being saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NamespaceRuleEntry {
    pub selector: String,
    pub bind_namespace: String,
}

/// A binding rule in Consul's JSON format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RuleEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub description: String,
    pub auth_method: String,
    pub selector: String,
    pub bind_type: String,
    pub bind_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_vars: Option<TemplateVariables>,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    pub create_index: u64,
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
