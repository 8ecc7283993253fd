//! Invariant: a datacenter with data of any feature level raises that level before a server with the current release
//! serves, and keeps every acknowledged write. It keeps the downgrade to the previous release possible unless a server
//! is missing.
//!
//! The operator's script checks the levels while it waits, and finally lists the written policies through each server's
//! API. `same_index_same_state` compares the servers, whose snapshots end at different indexes.

use carrack_authority::id::FeatureLevel;

use crate::world::{PRIMARY, shared::RunContext};

pub(crate) const NAME: &str = "old_data_opens_whole";

/// Fails the run if a server with the current release serves below the oldest level.
pub(crate) fn check_serving_servers(shared: &RunContext) {
    for server in shared.servers_of(PRIMARY) {
        let Some(context) = server.context() else { continue };
        let level = context.replica.state().state.cluster().feature_level();

        if context.replica.supported_level() == FeatureLevel::SUPPORTED && level < FeatureLevel::OLDEST {
            shared.violate(NAME, format!("{} serves at feature level {level}", server.host));
        }
    }
}
