//! The progress of a takeover or a restore. A takeover begins with a recovery from a backup or with a promotion.
//!
//! # Invariants
//!
//! - A takeover expires only after every secondary has handed back its records, and once its lost servers cannot sign
//!   under a root in the trust bundle or an operator has dismissed them.
//! - From feature level 4, the lost servers of recent takeovers are remembered, so that they are fenced if they return.
//! - The handback hold exists only during a takeover.
//! - At most one restore is staged, and its chunks have no gap.

mod handback;
mod staged_restore;
mod takeover;
