//! The replicated state machine of a datacenter and the types that it operates on. The crate is pure: it reads no
//! clock, uses no randomness and performs no I/O.

pub mod acl;
pub mod agent;
pub mod audit;
pub mod backoff;
pub mod ca_config;
pub mod clock;
pub mod command;
pub mod compromise;
pub mod error_text;
pub mod exposure;
pub mod external_ca;
pub mod federation;
pub mod formation;
pub mod id;
pub mod import;
pub mod intention;
pub mod issuance;
pub mod issuer;
pub mod join_secret;
pub mod key;
pub mod leaf;
pub mod levels;
pub mod login;
pub mod member;
pub mod outcome;
pub mod parameters;
pub mod partners;
pub mod plan;
pub mod redacted;
pub mod restore;
pub mod revocation;
pub mod root;
pub mod rotation;
pub mod service_names;
pub mod spiffe;
pub mod stable_text;
pub mod state;
pub mod takeover;
pub mod time;
pub mod traffic;
pub mod trust;
pub mod x509;

pub use command::{Command, Entry, Proposal};
pub use outcome::{Applied, Outcome, Rejection, WatchKey};
pub use state::State;
