//! Consul's built-in policies, with Consul's names and IDs. They have no record in the state.

use std::sync::LazyLock;

use super::{
    Policy, PolicyId,
    policy::{GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY},
    rules::{Access, NamePattern, Resource, Rule, Scope},
};
use crate::{id::Revision, spiffe::DEFAULT_NAMESPACE};

/// The rules that are shown for the `global-management` policy. They grant the same permissions as the built-in policy.
const GLOBAL_MANAGEMENT_RULES: &str = "\
acl = \"write\"
agent_prefix \"\" { policy = \"write\" }
event_prefix \"\" { policy = \"write\" }
identity_prefix \"\" { policy = \"write\" intentions = \"write\" }
key_prefix \"\" { policy = \"write\" }
keyring = \"write\"
mesh = \"write\"
node_prefix \"\" { policy = \"write\" }
operator = \"write\"
peering = \"write\"
query_prefix \"\" { policy = \"write\" }
service_prefix \"\" { policy = \"write\" intentions = \"write\" }
session_prefix \"\" { policy = \"write\" }
";

/// The rules with which `builtin/global-read-only` extends to other namespaces.
const READ_NAMESPACES_RULES: &str = r#"namespace_prefix "" {
  acl = "read"
  identity_prefix "" { policy = "read" }
  key_prefix "" { policy = "read" }
  service_prefix "" { policy = "read" }
  session_prefix "" { policy = "read" }
}
"#;

/// Returns the built-in policy that allows everything.
pub fn global_management() -> &'static Policy {
    static POLICY: LazyLock<Policy> = LazyLock::new(|| Policy {
        id: PolicyId::GLOBAL_MANAGEMENT,
        name: GLOBAL_MANAGEMENT.into(),
        description: "Builtin Policy that grants unlimited access".into(),
        source: GLOBAL_MANAGEMENT_RULES.into(),
        rules: [].into(),
        datacenters: Vec::new(),
        created: Revision(1),
        modified: Revision(1),
    });
    &POLICY
}

/// Returns the built-in policy that allows reading everything except the audit log.
pub fn global_read_only() -> &'static Policy {
    static POLICY: LazyLock<Policy> = LazyLock::new(|| Policy {
        id: PolicyId::GLOBAL_READ_ONLY,
        // Without the prefix, `builtin` would be taken for the namespace.
        name: format!("{DEFAULT_NAMESPACE}/{GLOBAL_READ_ONLY}"),
        description: "Builtin Policy that grants read-only access".into(),
        source: GLOBAL_MANAGEMENT_RULES.replace("write", "read") + READ_NAMESPACES_RULES,
        rules: read_only_rules().collect(),
        ..global_management().clone()
    });
    &POLICY
}

/// Builds the rules directly, because the state machine evaluates them and must not depend on the parser.
fn read_only_rules() -> impl Iterator<Item = Rule> {
    use Resource::{
        Acl, Agent, Event, Identity, IdentityIntention, Intention, Key, Keyring, Mesh, Node, Operator, Peering, Query,
        Service, Session,
    };

    let any_name = || NamePattern::Prefix(String::new());
    let unnamed = [Acl, Keyring, Mesh, Operator, Peering].map(|resource| (resource, Scope::All));
    let named = [Agent, Event, Identity, IdentityIntention, Intention, Key, Node, Query, Service, Session];
    let named = named.map(|resource| (resource, Scope::Prefix(String::new())));

    let namespaced = [Acl, Identity, IdentityIntention, Intention, Key, Service, Session];
    let namespaced = namespaced.map(|resource| (resource, Scope::In { namespaces: any_name(), names: any_name() }));

    let all = unnamed.into_iter().chain(named).chain(namespaced);
    all.map(|(resource, scope)| Rule { resource, scope, access: Access::Read })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::parse_rules;

    #[test]
    fn displayed_rules_are_valid_and_match_the_effective_rules() {
        assert!(parse_rules(&global_management().source).unwrap().ignored.is_empty());

        let mut effective = global_read_only().rules.to_vec();
        effective.sort();
        assert_eq!(parse_rules(&global_read_only().source).unwrap().rules, effective);
    }
}
