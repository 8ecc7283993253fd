//! Invariants of tokens, logins, namespaces and intentions.

pub(crate) mod acme_is_single_use;
pub(crate) mod any_server_finishes_sign_in;
pub(crate) mod deny_takes_effect;
pub(crate) mod login_is_reviewed;
pub(crate) mod namespace_is_contained;
pub(crate) mod no_issue_after_delete;
pub(crate) mod offboarding_removes_access;
pub(crate) mod pod_is_on_proven_node;
pub(crate) mod port_denial_holds;
pub(crate) mod sign_in_is_bound_to_client;
pub(crate) mod upstream_datacenter_matches;
