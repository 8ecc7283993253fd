//! The command line. Servers and agents come from the crates below `node/`.

pub mod cli;
#[cfg(test)]
mod manual;
#[cfg(test)]
#[path = "../base/src/printed.rs"]
mod printed;
#[cfg(test)]
mod tests;
