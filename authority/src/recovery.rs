//! The records of a takeover, a promotion, a rollback, a switchover and a restore. `state/recovery` stores them.

pub mod command;
pub mod history;
pub mod lost_changes;
pub mod promotion;
pub mod restore;
pub mod switchover;
pub mod takeover;
