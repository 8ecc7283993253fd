//! Reports, in Consul's format, how far a secondary has replicated the primary's tokens, policies and roles.

use carrack_authority::{federation::Table, time::Timestamp};
use carrack_client::acl::AclReplicationStatus;
use carrack_http::response::Reply;

use crate::http::request::context::RequestContext;

/// Go's zero time, which Consul reports for an event that never happened.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// `GET /v1/acl/replication`
pub(crate) async fn read(request: RequestContext) -> Reply<AclReplicationStatus> {
    let view = request.local_view()?;
    let state = view.state();
    let primary = state.cluster().primary();
    let [policies, tokens] =
        [Table::Policies, Table::Tokens].map(|table| state.federation().replication_progress(table));
    let contact = policies.last_contact.min(tokens.last_contact);

    let replication = AclReplicationStatus {
        enabled: primary.is_some(),
        running: primary.is_some(),
        source_datacenter: primary.map(ToString::to_string).unwrap_or_default(),
        replication_type: if primary.is_some() { "tokens" } else { "" }.into(),
        replicated_index: policies.cursor.revision.0,
        // Roles are replicated in the same table as policies.
        replicated_role_index: policies.cursor.revision.0,
        replicated_token_index: tokens.cursor.revision.0,
        last_success: if contact == Timestamp::EPOCH { NEVER.into() } else { contact.to_string() },
        last_error: NEVER.into(),
    };
    request.json(&replication)
}
