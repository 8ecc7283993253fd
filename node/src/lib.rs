//! The `carrack` command line. The server and agent are implemented in the crates under `node/`.
//!
//! Start reading at [`cli::Cli`]. Most commands are clients of the HTTP API. The long-running ones, such as
//! `carrack server`, are in `cli/server/run.rs`, and use `carrack_startup` to assemble their components.

pub mod cli;
#[cfg(test)]
#[path = "../base/src/tests/manual_tables.rs"]
mod manual_tables;
#[cfg(test)]
mod tests;
