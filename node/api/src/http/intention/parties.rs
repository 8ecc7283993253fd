//! Both ends of an intention, as queries and paths name them.

use carrack_authority::{
    intention::{Party, party_of_path, source_of_path},
    spiffe::Name,
};

use crate::http::error::HttpError;

/// A name in a query, which is repeated only if it can be one.
pub(crate) fn party(what: &str, text: &str, namespace: &Name) -> Result<Party, HttpError> {
    party_of_path(text, namespace).map_err(|error| HttpError::BadRequest(format!("{what} is invalid: {error}")))
}

/// The same of a source.
pub(crate) fn source(what: &str, text: &str, namespace: &Name) -> Result<Party, HttpError> {
    source_of_path(text, namespace).map_err(|error| HttpError::BadRequest(format!("{what} is invalid: {error}")))
}
