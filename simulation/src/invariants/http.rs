//! Invariants of the HTTP rules that `carrack proxy` enforces. They compare what clients and applications observe with
//! the rules that the operator has written.

pub(crate) mod connection_counters_agree;
pub(crate) mod drain_loses_no_request;
pub(crate) mod forwarded_request_is_allowed;
pub(crate) mod identity_header_is_verified;
pub(crate) mod model;
pub(crate) mod request_counters_are_exact;
pub(crate) mod rule_change_ends_requests;
