//! The command line. Servers and agents come from the crates below `node/`.

pub mod cli;
#[cfg(test)]
#[path = "../base/src/tests/manual_tables.rs"]
mod manual_tables;
#[cfg(test)]
mod tests;
