//! Parses the source and destination of an intention from query parameters and paths.

use carrack_authority::{
    access::intention::{Party, parse_destination_param, parse_source_param},
    spiffe::Name,
};
use carrack_http::error::HttpError;

/// Parses the name of an intention's destination. The error echoes the text only if it could be a name.
pub(crate) fn party(what: &str, text: &str, namespace: &Name) -> Result<Party, HttpError> {
    parse_destination_param(text, namespace)
        .map_err(|error| HttpError::BadRequest(format!("{what} is invalid: {error}")))
}

/// Parses the name of an intention's source.
pub(crate) fn source(what: &str, text: &str, namespace: &Name) -> Result<Party, HttpError> {
    parse_source_param(text, namespace).map_err(|error| HttpError::BadRequest(format!("{what} is invalid: {error}")))
}
