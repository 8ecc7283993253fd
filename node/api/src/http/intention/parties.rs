//! Parses the source and destination of an intention from query parameters and paths.

use carrack_authority::{
    intention::{Party, party_of_path, source_of_path},
    spiffe::Name,
};

use crate::http::error::HttpError;

/// Parses a destination name. The error echoes the text only if it could be a name.
pub(crate) fn party(what: &str, text: &str, namespace: &Name) -> Result<Party, HttpError> {
    party_of_path(text, namespace).map_err(|error| HttpError::BadRequest(format!("{what} is invalid: {error}")))
}

/// Like [`party`], but parses a source name.
pub(crate) fn source(what: &str, text: &str, namespace: &Name) -> Result<Party, HttpError> {
    source_of_path(text, namespace).map_err(|error| HttpError::BadRequest(format!("{what} is invalid: {error}")))
}
