//! Parses the HCL or JSON text of a Consul ACL policy into rules. The proposing server does the parsing, never the
//! state machine.

mod pattern_warnings;

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::{
    hcl::{Item, SpannedText, SyntaxError, Value, parse},
    policy::RULES_BYTES_MAX,
};
use crate::{
    spiffe::Name,
    text::{pattern_hints::limit_warnings, redacted::Redacted},
};

/// Maximum number of rules in one policy. Every authorization check scans all of them.
pub const RULES_MAX: usize = 1024;

/// The type of resource that an ACL rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Resource {
    /// Tokens, policies and all other ACL objects.
    Acl,
    /// Agents, by node name.
    Agent,
    /// Events, by name.
    Event,
    /// Workload identities, by name.
    Identity,
    /// Traffic permissions of workload identities: the `intentions` of an `identity` block.
    IdentityIntention,
    /// Intentions, by destination: the `intentions` of a `service` block.
    Intention,
    /// Keys of the key-value store.
    Key,
    /// The gossip keyring.
    Keyring,
    /// Mesh-wide settings.
    Mesh,
    /// Nodes, by name.
    Node,
    /// Cluster operations.
    Operator,
    /// Cluster peerings.
    Peering,
    /// Prepared queries, by name.
    Query,
    /// Services, by name.
    Service,
    /// Sessions, by node name.
    Session,
    /// Namespaces, by name: the `policy` of a `namespace` block.
    Namespace,
    /// The audit log.
    Audit,
}

impl Resource {
    const GLOBAL: [(&'static str, Self); 6] = [
        ("acl", Self::Acl),
        ("audit", Self::Audit),
        ("keyring", Self::Keyring),
        ("mesh", Self::Mesh),
        ("operator", Self::Operator),
        ("peering", Self::Peering),
    ];
    const NAMED: [(&'static str, Self); 8] = [
        ("agent", Self::Agent),
        ("event", Self::Event),
        ("identity", Self::Identity),
        ("key", Self::Key),
        ("node", Self::Node),
        ("query", Self::Query),
        ("service", Self::Service),
        ("session", Self::Session),
    ];

    /// Looks up a resource type by the name that Consul's HTTP API uses for it.
    pub fn from_name(name: &str) -> Option<Self> {
        let others = [("intention", Self::Intention), ("namespace", Self::Namespace)];
        let mut known = Self::GLOBAL.into_iter().chain(Self::NAMED).chain(others);
        known.find(|(known, _)| *known == name).map(|(_, resource)| resource)
    }

    /// Returns whether this resource type is datacenter-wide, and therefore exists only in the `default` namespace.
    pub const fn is_datacenter_wide(self) -> bool {
        !matches!(
            self,
            Self::Acl
                | Self::Identity
                | Self::IdentityIntention
                | Self::Intention
                | Self::Key
                | Self::Service
                | Self::Session
        )
    }

    /// Returns the resource type that the `intentions` setting in this resource's block applies to.
    const fn intentions(self) -> Option<Self> {
        match self {
            Self::Service => Some(Self::Intention),
            Self::Identity => Some(Self::IdentityIntention),
            _ => None,
        }
    }
}

/// The resource names that an ACL rule applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// The whole resource type, for types that have no names.
    All,
    /// The resource with exactly this name.
    Exact(String),
    /// All resources whose names have this prefix.
    Prefix(String),
    /// Resources in explicitly named namespaces. The other variants apply to `default`.
    In {
        namespaces: NamePattern,
        /// The resource names that the ACL rule matches in each of its namespaces.
        names: NamePattern,
    },
}

/// An exact name or a name prefix in an ACL rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename = "Names")]
pub enum NamePattern {
    Exact(String),
    Prefix(String),
}

impl NamePattern {
    pub const fn as_str(&self) -> &str {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text.as_str(),
        }
    }
}

impl Scope {
    /// Returns a copy of this ACL rule's name pattern that applies in `namespaces`.
    fn within(self, namespaces: &NamePattern) -> Self {
        let names = match self {
            Self::All => NamePattern::Prefix(String::new()),
            Self::Exact(name) => NamePattern::Exact(name),
            Self::Prefix(prefix) => NamePattern::Prefix(prefix),
            Self::In { names, .. } => names,
        };
        Self::In { namespaces: namespaces.clone(), names }
    }

    /// Returns the total length in bytes of the resource and namespace names in this ACL rule's pattern.
    pub const fn name_bytes(&self) -> usize {
        match self {
            Self::All => 0,
            Self::Exact(name) | Self::Prefix(name) => name.len(),
            Self::In { namespaces, names } => namespaces.as_str().len() + names.as_str().len(),
        }
    }
}

/// The access level that an ACL rule grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Access {
    Deny,
    Read,
    /// Read and list access. Only `key` rules support this level.
    List,
    /// Full access.
    Write,
}

impl Access {
    /// Returns whether this access level includes `required`.
    pub fn allows(self, required: Self) -> bool {
        self >= required && self != Self::Deny
    }

    /// Parses an access level. Like Consul, it ignores case.
    fn parse(text: &SpannedText, has_list: bool) -> Result<Self, RulesError> {
        match text.text.to_ascii_lowercase().as_str() {
            "deny" => Ok(Self::Deny),
            "read" => Ok(Self::Read),
            "list" if has_list => Ok(Self::List),
            "write" => Ok(Self::Write),
            _ => Err(RulesError::UnknownAccess { line: text.line, found: text.text.clone() }),
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deny => "deny",
            Self::Read => "read",
            Self::List => "list",
            Self::Write => "write",
        })
    }
}

/// One rule of an ACL policy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    pub resource: Resource,
    pub scope: Scope,
    pub access: Access,
}

/// An error in the rules of an ACL policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    #[error("the rules are too long: {bytes} bytes, at most {RULES_BYTES_MAX} are allowed")]
    TooLarge { bytes: usize },
    #[error("the policy has more than {RULES_MAX} rules")]
    TooMany,
    /// The text is neither valid HCL nor valid JSON.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// An access level that the resource type does not support.
    #[error(
        "line {line}: `{}` is not a valid access level here; expected deny, read, write, or list (key rules only)",
        Redacted::new(found)
    )]
    UnknownAccess { line: usize, found: String },
    /// A name that contains whitespace. The rule could never match, so other rules would govern the intended resource.
    #[error(
        "line {line}: the `{resource}` rule for `{}` can never match, because names cannot contain white space",
        Redacted::new(name)
    )]
    SpaceInName { line: usize, resource: String, name: String },
    /// A rule inside a namespace that applies to a datacenter-wide resource or to another namespace.
    #[error("line {line}: `{resource}` {why}")]
    NotInNamespace {
        line: usize,
        resource: String,
        /// The reason and the remedy, worded to follow the resource name in the message.
        why: &'static str,
    },
    /// A block without a `policy` setting.
    #[error("line {line}: the `{resource}` block has no `policy`, such as `policy = \"read\"`{}", unknown_setting(unknown.as_deref()))]
    NoPolicy {
        line: usize,
        resource: String,
        /// The first unknown setting in the block, which may be a misspelling of `policy`.
        unknown: Option<String>,
    },
    /// A rule whose syntax does not fit its resource type.
    #[error("line {line}: `{resource}` must be written {expected}")]
    Form {
        line: usize,
        resource: String,
        /// A description of the expected syntax.
        expected: &'static str,
    },
}

fn unknown_setting(name: Option<&str>) -> String {
    name.map_or_else(String::new, |name| format!("; the block contains the unknown setting `{}`", Redacted::new(name)))
}

fn known_resources() -> String {
    let global = Resource::GLOBAL.iter().map(|(name, _)| (*name).to_owned());
    let named = Resource::NAMED.iter().map(|(name, _)| format!("{name}, {name}_prefix"));
    global.chain(named).collect::<Vec<_>>().join(", ")
}

const GLOBAL_FORM: &str = "with a single access level, such as `operator = \"read\"`";
const NAMED_FORM: &str = "with a name and a block, such as `service \"web\" { policy = \"write\" }`";
const NAMESPACE_FORM: &str =
    "with a name and a block, such as `namespace \"team-a\" { service_prefix \"\" { policy = \"read\" } }`";

/// Resource types that a namespace cannot grant, as in Consul Enterprise. Only operators can grant them, for the whole
/// datacenter.
const OPERATOR_RESOURCES: [Resource; 5] =
    [Resource::Audit, Resource::Event, Resource::Keyring, Resource::Operator, Resource::Query];

/// The result of parsing a policy's text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ParsedRules {
    /// The rules, sorted and deduplicated.
    pub rules: Vec<Rule>,
    /// One warning for each setting that was ignored. Consul ignores the same settings.
    pub ignored: Vec<String>,
    /// Warnings about rules that no valid name can match. `rules` still contains those rules.
    pub unmatchable: Vec<String>,
}

/// Parses the HCL or JSON text of a policy as Consul does: setting names are case-insensitive, and unknown settings are
/// ignored. Empty text yields no rules.
pub fn parse_rules(source: &str) -> Result<ParsedRules, RulesError> {
    read_rules(source, None)
}

/// Parses the text of a policy that belongs to `namespace`. The resulting rules apply only in that namespace.
pub fn parse_namespaced_rules(namespace: &Name, source: &str) -> Result<ParsedRules, RulesError> {
    read_rules(source, (!namespace.is_default()).then(|| NamePattern::Exact(namespace.to_string())))
}

fn read_rules(source: &str, within: Option<NamePattern>) -> Result<ParsedRules, RulesError> {
    if source.len() > RULES_BYTES_MAX {
        return Err(RulesError::TooLarge { bytes: source.len() });
    }

    let mut parser = RulesParser { within, ..RulesParser::default() };
    for item in parse(source)? {
        parser.parse_item(&item)?;
    }

    Ok(ParsedRules {
        rules: parser.found.into_iter().collect(),
        ignored: parser.ignored,
        unmatchable: limit_warnings(parser.unmatchable),
    })
}

/// Maximum number of warnings about ignored settings.
const IGNORED_MAX: usize = 8;

#[derive(Default)]
struct RulesParser {
    found: BTreeSet<Rule>,
    ignored: Vec<String>,
    unmatchable: Vec<String>,
    /// The namespaces that the rules being parsed apply to. `None` means `default`.
    within: Option<NamePattern>,
}

impl RulesParser {
    /// Records a warning about an ignored setting. The key `//` is exempt, because it is a common way to write comments
    /// in JSON.
    fn ignore(&mut self, key: &SpannedText, reason: &str) {
        if key.text != "//" && self.ignored.len() < IGNORED_MAX {
            self.ignored.push(format!("line {}: `{}` has no effect: {reason}", key.line, Redacted::new(&key.text)));
        }
    }

    fn parse_item(&mut self, item: &Item) -> Result<(), RulesError> {
        let (key, names) = item.keys.split_first().expect("the parser gives each item a key");
        let resource = &SpannedText { text: key.text.to_ascii_lowercase(), line: key.line };
        let find = |name: &str, known: &[(&str, Resource)]| {
            known.iter().find(|(known, _)| *known == name).map(|(_, resource)| *resource)
        };

        if let Some(global) = find(&resource.text, &Resource::GLOBAL) {
            let (Value::Text(access), []) = (&item.value, names) else { return Err(wrong_form(resource, GLOBAL_FORM)) };
            self.check_namespace(resource, global)?;

            // If a setting is repeated, the last value wins, as in any HCL or JSON object.
            let scope = self.scoped(Scope::All);
            self.found.retain(|rule| rule.resource != global || rule.scope != scope);
            if access.text.is_empty() {
                return Ok(());
            }
            return self.add(global, Scope::All, Access::parse(access, false)?);
        }

        let (name, scope): (&str, fn(String) -> Scope) = match resource.text.strip_suffix("_prefix") {
            Some(name) => (name, Scope::Prefix),
            None => (&resource.text, Scope::Exact),
        };
        match resource.text.as_str() {
            "namespace" => return self.parse_namespace_blocks(resource, NamePattern::Exact, names, &item.value),
            "namespace_prefix" => {
                return self.parse_namespace_blocks(resource, NamePattern::Prefix, names, &item.value);
            }
            _ => {}
        }

        let Some(named) = find(name, &Resource::NAMED) else {
            let reason = match resource.text.as_str() {
                "partition" | "partition_prefix" => "carrack has only one partition, `default`".into(),
                _ => format!("the known resource types are {}", known_resources()),
            };
            self.ignore(key, &reason);
            return Ok(());
        };

        self.check_namespace(resource, named)?;
        let kind = BlockKind { resource: named, key: resource, scope };
        match names {
            [] => self.parse_map(&kind, &item.value),
            [name] => self.parse_named_block(&kind, name, &item.value),
            _ => Err(wrong_form(resource, NAMED_FORM)),
        }
    }

    /// Parses `namespace "team-a" { ... }`, and the equivalent maps and lists of blocks in JSON.
    fn parse_namespace_blocks(
        &mut self,
        key: &SpannedText,
        to_pattern: fn(String) -> NamePattern,
        names: &[SpannedText],
        value: &Value,
    ) -> Result<(), RulesError> {
        if self.within.is_some() {
            let why = "is not allowed here: namespaces cannot be nested, and a policy in a namespace applies only to that \
                 namespace; put these rules in a policy in `default`";
            return Err(RulesError::NotInNamespace { line: key.line, resource: key.text.clone(), why });
        }

        match (names, value) {
            ([name], Value::Object(items)) => {
                self.unmatchable.extend(pattern_warnings::for_rule(&key.text, name));

                let name = name.text.to_ascii_lowercase();
                self.within = Some(to_pattern(name));
                let result = items.iter().try_for_each(|item| self.parse_namespace_item(item));
                self.within = None;
                result
            }
            (_, Value::List(values)) => {
                values.iter().try_for_each(|value| self.parse_namespace_blocks(key, to_pattern, names, value))
            }
            ([], Value::Object(items)) => {
                items.iter().try_for_each(|item| self.parse_namespace_blocks(key, to_pattern, &item.keys, &item.value))
            }
            _ => Err(wrong_form(key, NAMESPACE_FORM)),
        }
    }

    /// Parses one item of a `namespace` block. The block's `policy` setting grants access to the namespace object
    /// itself.
    fn parse_namespace_item(&mut self, item: &Item) -> Result<(), RulesError> {
        let ([key], Value::Text(access)) = (item.keys.as_slice(), &item.value) else { return self.parse_item(item) };
        if !key.text.eq_ignore_ascii_case("policy") || access.text.is_empty() {
            return self.parse_item(item);
        }

        let access = Access::parse(access, false)?;
        let scope = match &self.within {
            Some(NamePattern::Exact(name)) => Scope::Exact(name.clone()),
            Some(NamePattern::Prefix(prefix)) => Scope::Prefix(prefix.clone()),
            None => Scope::All,
        };
        self.insert(Rule { resource: Resource::Namespace, scope, access })
    }

    fn check_namespace(&self, key: &SpannedText, resource: Resource) -> Result<(), RulesError> {
        if self.within.is_none() || !OPERATOR_RESOURCES.contains(&resource) {
            return Ok(());
        }

        let why = "is an operator permission, which cannot be granted in a namespace; put the rule in a policy in \
             `default`, outside any `namespace` block";
        Err(RulesError::NotInNamespace { line: key.line, resource: key.text.clone(), why })
    }

    fn scoped(&self, scope: Scope) -> Scope {
        match &self.within {
            Some(namespaces) => scope.within(namespaces),
            None => scope,
        }
    }

    /// Parses the JSON form `service = { "web" = { ... } }`, or a list of such maps.
    fn parse_map(&mut self, kind: &BlockKind<'_>, value: &Value) -> Result<(), RulesError> {
        match value {
            Value::Text(_) | Value::Word(_) => Err(wrong_form(kind.key, NAMED_FORM)),
            Value::List(values) => values.iter().try_for_each(|value| match value {
                Value::Object(_) => self.parse_map(kind, value),
                _ => Err(wrong_form(kind.key, NAMED_FORM)),
            }),
            Value::Object(items) => items.iter().try_for_each(|item| match item.keys.as_slice() {
                [name] => self.parse_named_block(kind, name, &item.value),
                _ => Err(wrong_form(kind.key, NAMED_FORM)),
            }),
        }
    }

    fn parse_named_block(&mut self, kind: &BlockKind<'_>, name: &SpannedText, value: &Value) -> Result<(), RulesError> {
        self.unmatchable.extend(pattern_warnings::for_rule(&kind.key.text, name));
        self.parse_block(kind, &name.text, value)
    }

    fn parse_block(&mut self, kind: &BlockKind<'_>, name: &str, value: &Value) -> Result<(), RulesError> {
        let items = match value {
            Value::Object(items) => items,
            Value::List(blocks) if blocks.iter().all(|block| matches!(block, Value::Object(_))) => {
                return blocks.iter().try_for_each(|block| self.parse_block(kind, name, block));
            }
            _ => return Err(wrong_form(kind.key, NAMED_FORM)),
        };

        let mut policy = None;
        let mut intentions = None;
        let mut unknown = None;
        for item in items {
            let setting = item.keys.first().expect("the parser gives each item a key");
            let slot = match setting.text.to_ascii_lowercase().as_str() {
                "policy" => &mut policy,
                "intentions" if kind.resource.intentions().is_some() => &mut intentions,
                _ => {
                    self.ignore(setting, &format!("a `{}` block has no such setting", kind.key.text));
                    unknown = unknown.or_else(|| Some(setting.text.clone()).filter(|name| name != "//"));
                    continue;
                }
            };
            let ([_], Value::Text(access)) = (item.keys.as_slice(), &item.value) else {
                return Err(wrong_form(kind.key, NAMED_FORM));
            };
            // If a setting is repeated, the last value wins.
            *slot = match access.text.as_str() {
                "" => None,
                _ => Some(Access::parse(access, kind.resource == Resource::Key)?),
            };
        }

        let Some(policy) = policy else {
            return Err(RulesError::NoPolicy { line: kind.key.line, resource: kind.key.text.clone(), unknown });
        };

        let has_validated_names = matches!(kind.resource, Resource::Service | Resource::Node | Resource::Agent);
        if has_validated_names && name.contains(char::is_whitespace) {
            let line = kind.key.line;
            let resource = kind.key.text.clone();
            return Err(RulesError::SpaceInName { line, resource, name: name.to_owned() });
        }

        if self.within.is_some() && kind.resource == Resource::Node && policy == Access::Write {
            let why = "cannot have write access in a namespace, because nodes are datacenter-wide; put the rule in a \
                 policy in `default`, outside any `namespace` block";
            let line = kind.key.line;
            let resource = kind.key.text.clone();
            return Err(RulesError::NotInNamespace { line, resource, why });
        }

        self.add(kind.resource, (kind.scope)(name.to_owned()), policy)?;

        let Some(resource) = kind.resource.intentions() else { return Ok(()) };
        // As in Consul, any access to a service implies read-only access to its intentions by default.
        let default = if policy == Access::Deny { Access::Deny } else { Access::Read };
        self.add(resource, (kind.scope)(name.to_owned()), intentions.unwrap_or(default))
    }

    fn add(&mut self, resource: Resource, scope: Scope, access: Access) -> Result<(), RulesError> {
        let scope = self.scoped(scope);
        self.insert(Rule { resource, scope, access })
    }

    fn insert(&mut self, rule: Rule) -> Result<(), RulesError> {
        self.found.insert(rule);
        if self.found.len() > RULES_MAX { Err(RulesError::TooMany) } else { Ok(()) }
    }
}

struct BlockKind<'a> {
    resource: Resource,
    key: &'a SpannedText,
    scope: fn(String) -> Scope,
}

fn wrong_form(resource: &SpannedText, expected: &'static str) -> RulesError {
    RulesError::Form { line: resource.line, resource: resource.text.clone(), expected }
}

#[cfg(test)]
mod tests;
