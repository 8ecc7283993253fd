//! Invariants of the replicated state machine, and of the watches and the audit log that follow it.

pub(crate) mod audit_log_complete;
pub(crate) mod cluster_time_monotonic;
pub(crate) mod no_premature_expiry;
pub(crate) mod no_spurious_wakeup;
pub(crate) mod old_data_opens_whole;
pub(crate) mod queues_bounded;
pub(crate) mod rejected_changes_nothing;
pub(crate) mod same_index_same_state;
pub(crate) mod state_revisions_consistent;
