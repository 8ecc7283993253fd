//! Reports, in Consul's format, how far a secondary has replicated the primary's tokens, policies and roles.

use axum::response::Response;
use carrack_authority::{federation::Table, time::Timestamp};
use serde::Serialize;

use crate::http::{error::HttpError, request::context::RequestContext};

/// Go's zero time, which Consul reports for an event that never happened.
const NEVER: &str = "0001-01-01T00:00:00Z";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AclReplicationStatus {
    enabled: bool,
    running: bool,
    source_datacenter: String,
    replication_type: &'static str,
    replicated_index: u64,
    replicated_role_index: u64,
    replicated_token_index: u64,
    last_success: String,
    /// Consul's field for the time of the last replication error. It is always Go's zero time, because `carrack status`
    /// reports replication errors instead.
    last_error: &'static str,
}

/// `GET /v1/acl/replication`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.local_view()?;
    let state = view.state();
    let primary = state.primary();
    let [policies, tokens] = [Table::Policies, Table::Tokens].map(|table| state.replication_progress(table));
    let heard = policies.heard_at.min(tokens.heard_at);
    let replication = AclReplicationStatus {
        enabled: primary.is_some(),
        running: primary.is_some(),
        source_datacenter: primary.map(ToString::to_string).unwrap_or_default(),
        replication_type: if primary.is_some() { "tokens" } else { "" },
        replicated_index: policies.cursor.revision.0,
        // Roles are replicated in the same table as policies.
        replicated_role_index: policies.cursor.revision.0,
        replicated_token_index: tokens.cursor.revision.0,
        last_success: if heard == Timestamp::EPOCH { NEVER.into() } else { heard.to_string() },
        last_error: NEVER,
    };
    Ok(call.json(&replication)?.into_response())
}
