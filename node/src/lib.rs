//! The `carrack` command line. The server and agent are implemented in the crates under `node/`.

pub mod cli;
#[cfg(test)]
#[path = "../base/src/tests/manual_tables.rs"]
mod manual_tables;
#[cfg(test)]
mod tests;
