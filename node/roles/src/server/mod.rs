//! The parts of one server: where it issues, what it keeps true about itself, how it reaches other servers and datacenters. `assembly` puts
//! them together.

pub mod acknowledge;
pub mod admission;
pub mod agent_token;
pub mod agents;
pub mod begin;
pub(crate) mod bundle_troubles;
pub mod clocks;
pub mod connected;
pub mod context;
pub mod datacenters;
pub mod desk;
pub mod federation_token;
pub(crate) mod first_contact;
pub mod grpc_client;
pub mod halt_seen;
pub mod join;
pub mod join_primary;
pub mod join_token;
pub mod jwt_key_task;
pub mod jwt_keys;
pub mod leaderless;
pub mod linkerd;
pub mod observe;
pub mod overdue_agents;
pub mod own_issuer;
pub mod own_leaf;
pub mod own_record;
mod peer_dialer;
mod peers;
pub mod ports;
pub(crate) mod presence;
pub mod refresh_hint;
pub mod search;
pub mod secondary;
pub mod silence;
pub mod space;
pub mod staying;
pub mod task;
pub mod token_text;
pub mod topics;
pub mod traffic;
pub mod transport;
pub mod trust_task;
pub mod wan;

pub use self::ports::ServerPorts;
