//! What the leader keeps true: the CA is initialised, requests are signed, roots rotate and are pruned, keys are sealed, servers come and go.
//! One file per reconciler; each observes, takes a pure plan of `authority`, and acts.

pub mod compromise;
pub mod federated_bundles;
pub mod initialize;
pub mod members;
pub mod merge_intentions;
pub mod namespaces;
pub mod provider_health;
pub mod prune;
pub mod publish_server_ca;
pub mod reviewer_tokens;
pub mod rotate;
pub mod seal;
pub mod server_ca;
pub mod service_accounts;
pub mod sign;
pub mod survivor;
