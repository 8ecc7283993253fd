//! The replicated state machine of a datacenter and the types that it operates on. The crate is pure: it reads no
//! clock, uses no randomness and performs no I/O.
//!
//! # How it works
//!
//! A server validates a request and proposes a [`Command`]. Raft commits several commands as one [`Entry`], and every
//! server passes that entry to [`State::apply`]. The result is the same on every server: an [`Outcome`] for each
//! command, and a [`WatchKey`] for each table that changed. A [`Rejection`] is a normal outcome, and changes nothing.
//!
//! Background work, such as rotating a root, is decided by the functions in [`plan`]. They read the state and return
//! the next step, which the caller carries out.
//!
//! # Where to start reading
//!
//! - [`command`] lists every possible change, and [`state`] applies them.
//! - [`root`], [`issuer`] and [`leaf`] are the three tiers of certificates. [`issuance`] records every leaf.
//! - [`acl`] evaluates the permissions of tokens, and [`intention`] authorizes connections between services.
//! - [`catalog`] has the registered instances of each service.
//! - [`federation`] replicates the primary datacenter's tables to the secondaries.
//! - [`levels`] has the compatibility rules. Read it before changing anything that is stored or sent.

pub mod acl;
pub mod acme;
pub mod agent;
pub mod audit;
pub mod backoff;
pub mod ca_config;
pub mod capacity;
pub mod catalog;
pub mod clock;
pub mod command;
pub mod compromise;
pub mod crl;
pub mod duration;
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
pub mod mesh;
pub mod outcome;
pub mod parameters;
pub mod partners;
pub mod party;
pub mod pattern_hints;
pub mod plan;
pub mod promotion;
pub mod redacted;
pub mod restore;
pub mod revocation;
pub mod root;
pub mod rotation;
pub mod service_names;
pub mod spiffe;
pub mod stable_text;
pub mod state;
pub mod switchover;
pub mod takeover;
pub mod time;
pub mod tombstone;
pub mod traffic;
pub mod trust;
pub mod x509;

pub use command::{Command, Entry, Proposal};
pub use outcome::{Applied, Outcome, Rejection, WatchKey};
pub use state::State;
