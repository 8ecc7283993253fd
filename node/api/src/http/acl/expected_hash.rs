//! `?expected-hash=`: check-and-set for tokens and roles. Unlike `ModifyIndex`, `Hash` is the same in all datacenters.

use carrack_client::endpoints::EXPECTED_HASH;
use carrack_http::error::HttpError;

use crate::http::request::context::RequestContext;

pub(super) fn check(request: &RequestContext, current_hash: &str) -> Result<(), HttpError> {
    if request.parameters.text(EXPECTED_HASH.name).is_none_or(|expected| expected == current_hash) {
        return Ok(());
    }

    Err(HttpError::Conflict("nothing was changed, because the object was modified after it was read; try again".into()))
}
