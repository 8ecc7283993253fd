//! Reads the variable in a request's path.

use axum::{
    RequestExt,
    extract::{RawPathParams, Request},
};
use carrack_authority::spiffe::Name;

use crate::error::HttpError;

pub async fn variable(request: &mut Request) -> Result<Option<String>, HttpError> {
    let variables = request.extract_parts::<RawPathParams>().await;
    let variables = variables.map_err(|_| HttpError::BadRequest("the path cannot be decoded".into()))?;
    Ok(variables.iter().last().map(|(_, value)| value.to_owned()))
}

/// Parses a service name from a path. The name must not contain a slash, even an escaped one, because the namespace is
/// passed separately.
pub fn parse_path_service(text: &str) -> Result<Name, HttpError> {
    Name::parse("service", text).map_err(|error| HttpError::BadRequest(error.to_string()))
}
