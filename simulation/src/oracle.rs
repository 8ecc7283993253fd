//! Checks that the responses that clients received are consistent. It records histories of register operations, checks
//! each operation as it completes, and checks whole histories for linearizability. This module only processes data: it
//! never waits or uses randomness.

pub mod client;
pub mod history;
pub mod linearizability;

#[cfg(test)]
mod correct_register;
