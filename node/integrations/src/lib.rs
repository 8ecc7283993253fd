//! What carrack relies on outside of its log: the providers that hold root keys, and the platforms that vouch for workloads.

#![expect(missing_docs, reason = "only this workspace uses it as a library: a comment says what the code cannot")]

pub mod auth;
pub mod provider;
