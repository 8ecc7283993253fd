//! Every route of the HTTP API. The server's route table refers to these constants, so the compiler checks the types of
//! each handler against them.

mod acl;
mod ca;
mod catalog;
mod cluster;
mod intention;

pub use self::{acl::*, ca::*, catalog::*, cluster::*, intention::*};
use crate::{Parameter, ParameterType};

const fn flag(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, kind: ParameterType::Boolean, description }
}

const fn number(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, kind: ParameterType::Integer, description }
}

const fn text(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, kind: ParameterType::String, description }
}

pub const DATACENTER: Parameter = text("dc", "Forwards the request to this datacenter.");
pub const SERVER: Parameter = text("server", "Forwards the request to this server of the datacenter.");
pub const NAMESPACE: Parameter = text("ns", "The namespace. The default is the token's. A list also accepts `*`.");
pub const STALE: Parameter = flag("stale", "Reads the server's local state, without contacting the leader.");
pub const FILTER: Parameter = text("filter", "A boolean expression that selects rows.");
const INDEX: Parameter = number("index", "Blocks until the response's `X-Consul-Index` is above this value.");
const HASH: Parameter = text("hash", "Blocks until the response's `X-Consul-ContentHash` differs from this value.");
const WAIT: Parameter = text("wait", "The longest time to block, such as `30s`. The default is 5 minutes.");
const BLOCKING: [Parameter; 2] = [INDEX, WAIT];

/// Returns the path pattern of every endpoint. A caller does not link the endpoints' schemas.
pub fn paths() -> impl Iterator<Item = &'static str> {
    [
        acl::ACCESS_PATHS,
        acl::LOGINS_PATHS,
        acl::VAULT_PATHS,
        ca::ROTATION_PATHS,
        ca::REVOCATION_PATHS,
        ca::CERTIFICATES_PATHS,
        ca::TRUST_PATHS,
        catalog::CATALOG_PATHS,
        cluster::STATUS_PATHS,
        cluster::SERVERS_PATHS,
        cluster::DATACENTERS_PATHS,
        cluster::BACKUPS_PATHS,
        cluster::AUDIT_PATHS,
        cluster::CONSUL_ONLY_PATHS,
        intention::INTENTIONS_PATHS,
    ]
    .into_iter()
    .flatten()
    .copied()
}

/// Returns the path patterns of the Vault-compatible API.
pub const fn vault_paths() -> &'static [&'static str] {
    acl::VAULT_PATHS
}
