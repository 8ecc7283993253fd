//! Access control: tokens, policies, roles and what they allow, as far as issuing and operating need them.

pub mod hcl;
pub mod namespace;
pub mod policy;
pub mod resolve;
pub mod role;
pub mod rules;
mod store;
pub mod token;

pub use hcl::SyntaxError;
pub use namespace::Namespace;
pub use policy::{Policy, PolicyId};
pub use resolve::{Authorizer, Lacks};
pub use role::Role;
pub use rules::{ReadRules, Rule, RulesError, parse_rules, parse_rules_of};
pub use store::Acl;
pub use token::{AccessorId, NodeIdentity, RoleId, ServiceIdentity, Token};
