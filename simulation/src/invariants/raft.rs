//! Invariants of the Raft log, elections and votes.

pub(crate) mod committed_immutable;
pub(crate) mod committed_on_quorum;
pub(crate) mod connected_majority_elects;
pub(crate) mod election_safety;
pub(crate) mod index_order;
pub(crate) mod leader_completeness;
pub(crate) mod log_matching;
pub(crate) mod progress_monotonic;
pub(crate) mod stale_copy_is_fenced;
pub(crate) mod stale_leader_harmless;
pub(crate) mod state_machine_safety;
pub(crate) mod vote_monotonic;
