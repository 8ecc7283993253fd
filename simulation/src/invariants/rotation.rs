//! Invariants of root rotation.

pub(crate) mod acknowledgement_covers_agents;
pub(crate) mod every_live_leaf_verifies;
pub(crate) mod exactly_one_active_root;
pub(crate) mod partner_wait_observed;
pub(crate) mod proxies_verify_each_other;
pub(crate) mod prune_after_dependants;
pub(crate) mod published_before_used;
pub(crate) mod rotation_resumes;
