//! The records of a takeover, a promotion, a switchover and a restore. `state/recovery` stores them.

pub mod promotion;
pub mod restore;
pub mod switchover;
pub mod takeover;
