//! Invariants of pod agents. They compare the servers' records and responses with the pods that run.

pub(crate) mod ended_pod_leaves_nothing;
pub(crate) mod pod_agent_is_restricted;
pub(crate) mod pod_model;
pub(crate) mod running_pod_is_kept;
