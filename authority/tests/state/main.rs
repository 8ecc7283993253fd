//! The replicated state from outside: transcripts of commands, a model of what must hold after any of them, snapshots, cost.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod acknowledgements;
mod agents;
mod bounds;
mod chooser;
mod compromised;
mod configuration;
mod cost;
mod exposed_roots;
mod federation;
mod followed_intentions;
mod following;
mod future_roots;
mod intentions;
mod letter_case;
mod logins;
mod model;
mod namespaces;
mod own_issuers;
mod reissue;
mod restored_primary;
mod revisions;
mod revocations;
mod revoked_issuers;
mod roles;
mod roll_backs;
mod rotations;
mod service_names;
mod snapshots;
mod stories;
mod thousand_rotations;
mod traffic;
mod transcript;
mod trust;
mod unused_tokens;
mod world;
