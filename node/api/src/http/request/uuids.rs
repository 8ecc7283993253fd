//! UUIDs, which the API gives and takes.

use uuid::Uuid;

use super::context::Call;
use crate::http::error::HttpError;

/// A random UUID of version 4 (RFC 9562 section 5.4).
pub(crate) fn random_uuid(call: &Call) -> Uuid {
    let mut bytes = [0; 16];
    call.edge.context.entropy.fill(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}

/// The text is not repeated: people paste secrets where accessor ids belong.
pub(crate) fn not_uuid(what: &str) -> HttpError {
    HttpError::BadRequest(format!("the {what} is not a UUID"))
}
