//! Access control: the subset of Consul's ACL tokens, policies and roles that is needed to issue certificates and
//! operate the cluster.

pub mod annotations;
pub mod built_in;
pub mod hcl;
pub mod namespace;
pub mod policy;
pub mod resolve;
pub mod role;
pub mod rules;
pub mod secrets;
mod store;
pub mod token;

pub use hcl::SyntaxError;
pub use namespace::Namespace;
pub use policy::{Policy, PolicyId};
pub use resolve::{Authorizer, MissingPermission};
pub use role::Role;
pub use rules::{ParsedRules, Rule, RulesError, parse_namespaced_rules, parse_rules};
pub use store::Acl;
pub use token::{AccessorId, NodeIdentity, RoleId, ServiceIdentity, Token};
