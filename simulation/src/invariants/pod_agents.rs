//! Invariants of pod agents. They compare the servers' records and responses with the pods that run.

pub(crate) mod ended_pod_leaves_nothing;
pub(crate) mod login_resumes_only_in_outage;
pub(crate) mod outage_removes_no_pod;
pub(crate) mod pod_agent_is_restricted;
pub(crate) mod pod_health_follows_kubernetes;
pub(crate) mod pod_model;
pub(crate) mod running_pod_is_kept;
pub(crate) mod traffic_is_reported_by_its_service;
