//! Generates UUIDs for the API and reports invalid ones.

use carrack_daemon::server::context::ServerContext;
use uuid::Uuid;

use super::context::RequestContext;
use crate::http::error::HttpError;

/// Generates a random version 4 UUID (RFC 9562 section 5.4).
pub(crate) fn random_uuid(call: &RequestContext) -> Uuid {
    generate_uuid(&call.api_state.context)
}

pub(crate) fn generate_uuid(context: &ServerContext) -> Uuid {
    let mut bytes = [0; 16];
    context.entropy.fill(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}

/// Returns the error for an invalid UUID. The error does not echo the input, because users paste secrets where accessor
/// IDs belong.
pub(crate) fn not_uuid(what: &str) -> HttpError {
    HttpError::BadRequest(format!("the {what} is not a UUID"))
}
