//! The rules of a policy, as facts: what Consul's HCL or JSON text says, extracted by the proposer. Apply never parses.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::{
    hcl::{Item, SyntaxError, Text, Value, parse},
    policy::RULES_BYTES_MAX,
};
use crate::{redacted::Given, spiffe::Name};

/// The most rules of one policy: each decision looks at all of them.
pub const RULES_MAX: usize = 1024;

/// What a rule is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Resource {
    /// Tokens, policies and everything else of access control.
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
    /// What concerns the mesh as a whole.
    Mesh,
    /// Nodes, by name.
    Node,
    /// What operators do.
    Operator,
    /// Peerings.
    Peering,
    /// Prepared queries, by name.
    Query,
    /// Services, by name.
    Service,
    /// Sessions, by node name.
    Session,
    /// Namespaces, by name: the `policy` of a `namespace` block.
    Namespace,
}

impl Resource {
    const GLOBAL: [(&'static str, Self); 5] = [
        ("acl", Self::Acl),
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

    /// The resource of this name, as Consul's routes have it.
    pub fn of_name(name: &str) -> Option<Self> {
        let others = [("intention", Self::Intention), ("namespace", Self::Namespace)];
        let mut known = Self::GLOBAL.into_iter().chain(Self::NAMED).chain(others);
        known.find(|(known, _)| *known == name).map(|(_, resource)| resource)
    }

    /// Whether there is one of it for the whole datacenter, and none in another namespace than `default`.
    pub const fn is_of_datacenter(self) -> bool {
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

    /// What the `intentions` of its block are about.
    const fn intentions(self) -> Option<Self> {
        match self {
            Self::Service => Some(Self::Intention),
            Self::Identity => Some(Self::IdentityIntention),
            _ => None,
        }
    }
}

/// Which of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// All; the resource has no names.
    All,
    /// The one of this name.
    Exact(String),
    /// Those whose names begin so.
    Prefix(String),
    /// Those of other namespaces; the variants before are about `default`.
    In {
        /// Which namespaces.
        namespaces: Names,
        /// Which names there.
        names: Names,
    },
}

/// Some names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Names {
    /// This one.
    Exact(String),
    /// Those that begin so.
    Prefix(String),
}

impl Names {
    /// The text.
    pub const fn as_str(&self) -> &str {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text.as_str(),
        }
    }
}

impl Scope {
    /// The same names in these namespaces.
    fn within(self, namespaces: &Names) -> Self {
        let names = match self {
            Self::All => Names::Prefix(String::new()),
            Self::Exact(name) => Names::Exact(name),
            Self::Prefix(prefix) => Names::Prefix(prefix),
            Self::In { names, .. } => names,
        };
        Self::In { namespaces: namespaces.clone(), names }
    }

    /// How many bytes its names have.
    pub const fn name_bytes(&self) -> usize {
        match self {
            Self::All => 0,
            Self::Exact(name) | Self::Prefix(name) => name.len(),
            Self::In { namespaces, names } => namespaces.as_str().len() + names.as_str().len(),
        }
    }
}

/// What may be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Access {
    /// Nothing.
    Deny,
    /// Read.
    Read,
    /// Read and list; only keys know it.
    List,
    /// Everything.
    Write,
}

impl Access {
    /// Whether this much is enough for what is wanted.
    pub fn allows(self, wanted: Self) -> bool {
        self >= wanted && self != Self::Deny
    }

    /// In any letter case, as Consul reads them.
    fn read(text: &Text, has_list: bool) -> Result<Self, RulesError> {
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

/// One rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    /// What it is about.
    pub resource: Resource,
    /// Which of them.
    pub scope: Scope,
    /// What may be done.
    pub access: Access,
}

/// Why a policy's text is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    /// Too much text.
    #[error("the rules have {bytes} bytes, at most {RULES_BYTES_MAX} are allowed")]
    TooLarge {
        /// Its size.
        bytes: usize,
    },
    /// Too many rules.
    #[error("the policy has more than {RULES_MAX} rules")]
    TooMany,
    /// Neither HCL nor JSON.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// An access level that the resource does not have.
    #[error(
        "line {line}: `{}` is not a level of access here; known are deny, read, write, and for keys list",
        Given::new(found)
    )]
    UnknownAccess {
        /// The line.
        line: usize,
        /// What was read.
        found: String,
    },
    /// A name that nothing has: what it is meant for would be left to other rules.
    #[error(
        "line {line}: `{resource}` names `{}`, which has white space in it: nothing has such a name",
        Given::new(name)
    )]
    SpaceInName {
        /// The line.
        line: usize,
        /// The resource.
        resource: String,
        /// The name.
        name: String,
    },
    /// A right over what no namespace but `default` has, or over another namespace.
    #[error("line {line}: `{resource}` {why}")]
    NotInNamespace {
        /// The line.
        line: usize,
        /// The resource.
        resource: String,
        /// Why it cannot be, and what to do.
        why: &'static str,
    },
    /// A block that does not say what may be done.
    #[error("line {line}: the `{resource}` block has no `policy`, such as `policy = \"read\"`{}", unknown_setting(unknown.as_deref()))]
    NoPolicy {
        /// The line.
        line: usize,
        /// The resource.
        resource: String,
        /// A setting that it has, and that nobody knows: `policy` misspelt, perhaps.
        unknown: Option<String>,
    },
    /// A rule in another form than its resource's.
    #[error("line {line}: `{resource}` is written {expected}")]
    Form {
        /// The line.
        line: usize,
        /// The resource.
        resource: String,
        /// The form.
        expected: &'static str,
    },
}

fn unknown_setting(name: Option<&str>) -> String {
    name.map_or_else(String::new, |name| format!("; its setting `{}` is unknown", Given::new(name)))
}

fn known_resources() -> String {
    let global = Resource::GLOBAL.iter().map(|(name, _)| (*name).to_owned());
    let named = Resource::NAMED.iter().map(|(name, _)| format!("{name}, {name}_prefix"));
    global.chain(named).collect::<Vec<_>>().join(", ")
}

const GLOBAL_FORM: &str = "with one level of access, such as `operator = \"read\"`";
const NAMED_FORM: &str = "with a name and a block, such as `service \"web\" { policy = \"write\" }`";
const NAMESPACE_FORM: &str =
    "with a name and a block, such as `namespace \"team-a\" { service_prefix \"\" { policy = \"read\" } }`";

/// What Consul's Enterprise edition refuses in a namespace too: operators alone may give it away, for the whole datacenter.
const OF_OPERATORS: [Resource; 4] = [Resource::Event, Resource::Keyring, Resource::Operator, Resource::Query];

/// What the text of a policy says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadRules {
    /// Its rules, sorted, each once.
    pub rules: Vec<Rule>,
    /// What Consul ignores, and so does this: a sentence each.
    pub ignored: Vec<String>,
}

/// Reads the text of a policy, in Consul's HCL or as JSON, as Consul reads it: names of settings have no letter case, and what it does not
/// know is ignored. No text is no rule.
pub fn parse_rules(source: &str) -> Result<ReadRules, RulesError> {
    read_rules(source, None)
}

/// The same of a policy that lies in a namespace: its rules hold there and nowhere else.
pub fn parse_rules_of(namespace: &Name, source: &str) -> Result<ReadRules, RulesError> {
    read_rules(source, (!namespace.is_default()).then(|| Names::Exact(namespace.to_string())))
}

fn read_rules(source: &str, within: Option<Names>) -> Result<ReadRules, RulesError> {
    if source.len() > RULES_BYTES_MAX {
        return Err(RulesError::TooLarge { bytes: source.len() });
    }
    let mut rules = Rules { within, ..Rules::default() };
    for item in parse(source)? {
        rules.take(&item)?;
    }
    Ok(ReadRules { rules: rules.found.into_iter().collect(), ignored: rules.ignored })
}

/// The most that is told of what is ignored.
const IGNORED_MAX: usize = 8;

#[derive(Default)]
struct Rules {
    found: BTreeSet<Rule>,
    ignored: Vec<String>,
    /// The namespaces that the rules which come now are about; `None`: `default`.
    within: Option<Names>,
}

impl Rules {
    /// JSON has no comments, and people write them under this name.
    fn ignore(&mut self, key: &Text, why: &str) {
        if key.text != "//" && self.ignored.len() < IGNORED_MAX {
            self.ignored.push(format!("line {}: `{}` has no effect: {why}", key.line, Given::new(&key.text)));
        }
    }

    fn take(&mut self, item: &Item) -> Result<(), RulesError> {
        let (key, names) = item.keys.split_first().expect("the parser gives each item a key");
        let resource = &Text { text: key.text.to_ascii_lowercase(), line: key.line };
        let find = |name: &str, known: &[(&str, Resource)]| {
            known.iter().find(|(known, _)| *known == name).map(|(_, resource)| *resource)
        };
        if let Some(global) = find(&resource.text, &Resource::GLOBAL) {
            let (Value::Text(access), []) = (&item.value, names) else { return Err(form(resource, GLOBAL_FORM)) };
            self.check_namespace(resource, global)?;
            // Of two settings of one name the last one holds, as in every object of HCL and JSON.
            let scope = self.scoped(Scope::All);
            self.found.retain(|rule| rule.resource != global || rule.scope != scope);
            if access.text.is_empty() {
                return Ok(());
            }
            return self.add(global, Scope::All, Access::read(access, false)?);
        }
        let (name, scope): (&str, fn(String) -> Scope) = match resource.text.strip_suffix("_prefix") {
            Some(name) => (name, Scope::Prefix),
            None => (&resource.text, Scope::Exact),
        };
        match resource.text.as_str() {
            "namespace" => return self.take_namespaces(resource, Names::Exact, names, &item.value),
            "namespace_prefix" => return self.take_namespaces(resource, Names::Prefix, names, &item.value),
            _ => {}
        }
        let Some(named) = find(name, &Resource::NAMED) else {
            let why = match resource.text.as_str() {
                "partition" | "partition_prefix" => "there is one partition here, `default`".into(),
                _ => format!("known are {}", known_resources()),
            };
            self.ignore(key, &why);
            return Ok(());
        };
        self.check_namespace(resource, named)?;
        let kind = Named { resource: named, key: resource, scope };
        match names {
            [] => self.take_map(&kind, &item.value),
            [name] => self.take_block(&kind, &name.text, &item.value),
            _ => Err(form(resource, NAMED_FORM)),
        }
    }

    /// `namespace "team-a" { ... }`, and the maps and lists of such blocks that JSON has.
    fn take_namespaces(
        &mut self,
        key: &Text,
        of: fn(String) -> Names,
        names: &[Text],
        value: &Value,
    ) -> Result<(), RulesError> {
        if self.within.is_some() {
            let why = "cannot be here: the rules of a policy hold in its own namespace alone, and no namespace is in another; write \
                       such rules as a policy of `default`";
            return Err(RulesError::NotInNamespace { line: key.line, resource: key.text.clone(), why });
        }
        match (names, value) {
            ([name], Value::Object(items)) => {
                let name = name.text.to_ascii_lowercase();
                self.within = Some(of(name));
                let taken = items.iter().try_for_each(|item| self.take_in_namespace(item));
                self.within = None;
                taken
            }
            (_, Value::List(values)) => values.iter().try_for_each(|value| self.take_namespaces(key, of, names, value)),
            ([], Value::Object(items)) => {
                items.iter().try_for_each(|item| self.take_namespaces(key, of, &item.keys, &item.value))
            }
            _ => Err(form(key, NAMESPACE_FORM)),
        }
    }

    /// The `policy` of a namespace is the right to change the namespace itself.
    fn take_in_namespace(&mut self, item: &Item) -> Result<(), RulesError> {
        let ([key], Value::Text(access)) = (item.keys.as_slice(), &item.value) else { return self.take(item) };
        if !key.text.eq_ignore_ascii_case("policy") || access.text.is_empty() {
            return self.take(item);
        }
        let access = Access::read(access, false)?;
        let scope = match &self.within {
            Some(Names::Exact(name)) => Scope::Exact(name.clone()),
            Some(Names::Prefix(prefix)) => Scope::Prefix(prefix.clone()),
            None => Scope::All,
        };
        self.insert(Rule { resource: Resource::Namespace, scope, access })
    }

    fn check_namespace(&self, key: &Text, resource: Resource) -> Result<(), RulesError> {
        if self.within.is_none() || !OF_OPERATORS.contains(&resource) {
            return Ok(());
        }
        let why = "is a right of operators, which no namespace gives away; write the rule outside of `namespace`, in a policy of `default`";
        Err(RulesError::NotInNamespace { line: key.line, resource: key.text.clone(), why })
    }

    fn scoped(&self, scope: Scope) -> Scope {
        match &self.within {
            Some(namespaces) => scope.within(namespaces),
            None => scope,
        }
    }

    /// `service = { "web" = { ... } }`, or a list of such maps, as JSON writes it.
    fn take_map(&mut self, kind: &Named<'_>, value: &Value) -> Result<(), RulesError> {
        match value {
            Value::Text(_) | Value::Word(_) => Err(form(kind.key, NAMED_FORM)),
            Value::List(values) => values.iter().try_for_each(|value| match value {
                Value::Object(_) => self.take_map(kind, value),
                _ => Err(form(kind.key, NAMED_FORM)),
            }),
            Value::Object(items) => items.iter().try_for_each(|item| match item.keys.as_slice() {
                [name] => self.take_block(kind, &name.text, &item.value),
                _ => Err(form(kind.key, NAMED_FORM)),
            }),
        }
    }

    fn take_block(&mut self, kind: &Named<'_>, name: &str, value: &Value) -> Result<(), RulesError> {
        let items = match value {
            Value::Object(items) => items,
            Value::List(blocks) if blocks.iter().all(|block| matches!(block, Value::Object(_))) => {
                return blocks.iter().try_for_each(|block| self.take_block(kind, name, block));
            }
            _ => return Err(form(kind.key, NAMED_FORM)),
        };
        let (mut policy, mut intentions, mut unknown) = (None, None, None);
        for item in items {
            let setting = item.keys.first().expect("the parser gives each item a key");
            let slot = match setting.text.to_ascii_lowercase().as_str() {
                "policy" => &mut policy,
                "intentions" if kind.resource.intentions().is_some() => &mut intentions,
                _ => {
                    self.ignore(setting, &format!("`{}` has no such setting", kind.key.text));
                    unknown = unknown.or_else(|| Some(setting.text.clone()).filter(|name| name != "//"));
                    continue;
                }
            };
            let ([_], Value::Text(access)) = (item.keys.as_slice(), &item.value) else {
                return Err(form(kind.key, NAMED_FORM));
            };
            // Of two settings of one name the last one holds.
            *slot = match access.text.as_str() {
                "" => None,
                _ => Some(Access::read(access, kind.resource == Resource::Key)?),
            };
        }
        let Some(policy) = policy else {
            return Err(RulesError::NoPolicy { line: kind.key.line, resource: kind.key.text.clone(), unknown });
        };
        let is_ours = matches!(kind.resource, Resource::Service | Resource::Node | Resource::Agent);
        if is_ours && name.contains(char::is_whitespace) {
            let (line, resource) = (kind.key.line, kind.key.text.clone());
            return Err(RulesError::SpaceInName { line, resource, name: name.to_owned() });
        }
        if self.within.is_some() && kind.resource == Resource::Node && policy == Access::Write {
            let why = "cannot be written in a namespace: nodes belong to the whole datacenter; write the rule outside of `namespace`, in a \
                       policy of `default`";
            let (line, resource) = (kind.key.line, kind.key.text.clone());
            return Err(RulesError::NotInNamespace { line, resource, why });
        }
        self.add(kind.resource, (kind.scope)(name.to_owned()), policy)?;
        let Some(resource) = kind.resource.intentions() else { return Ok(()) };
        // Consul's default: who may see a service may see its intentions, and no more.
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

struct Named<'a> {
    resource: Resource,
    key: &'a Text,
    scope: fn(String) -> Scope,
}

fn form(resource: &Text, expected: &'static str) -> RulesError {
    RulesError::Form { line: resource.line, resource: resource.text.clone(), expected }
}

#[cfg(test)]
mod tests;
