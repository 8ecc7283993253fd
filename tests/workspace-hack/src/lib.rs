//! A workspace-hack crate: it has no code, only dependencies. Cargo unifies features over the packages of one command,
//! and rebuilds a dependency for each set of features. This crate enables the union, so `cargo test -p CRATE` reuses
//! the build of `cargo test --workspace`, which reuses the build of the quick start. Only tests and the `quick-start`
//! feature depend on it, so it adds nothing to the release binary. `tests/tidy/features.rs` checks both properties.
