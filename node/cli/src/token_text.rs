//! Reads a join token from an argument, or from the file that it names.

use carrack_agent::enroll::token_format::TOKEN_TEXT_BYTES_MAX;

use crate::{
    error::{CliError, token_path},
    files,
};

pub fn token_text(text: &str) -> Result<String, CliError> {
    if token_path::is_path(text) {
        return Err(CliError::usage("the token looks like a file path without a leading `@`", token_path::ADVICE));
    }

    let Some(path) = text.strip_prefix('@') else { return Ok(text.trim().into()) };
    let token = files::secret_text(path.as_ref())?;
    match token.trim() {
        token if token.len() <= TOKEN_TEXT_BYTES_MAX && !token.is_empty() => Ok(token.into()),
        _ => Err(CliError::usage(
            format!("the file {path} does not contain a valid token"),
            "create one with `carrack token join` or `carrack token agent`, or with `carrack federation token` in \
             the primary",
        )),
    }
}
