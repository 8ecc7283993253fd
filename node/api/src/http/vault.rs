//! A Vault-compatible API for cert-manager, Vault Agent and the Vault CLI: login, certificates, roots, health and token
//! operations. This module only translates Vault's formats. The `login` module performs logins, and the issuance service
//! signs certificates.

mod advice;
mod chain;
pub(crate) mod health;
mod names;
pub(crate) mod roots;
pub(crate) mod sign;
pub(crate) mod token;

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use carrack_client::vault::VaultResponse;
use carrack_http::{
    error::HttpError,
    response::{Reply, ResponseBuilder},
};
use carrack_server::service::random_uuid;
use serde::Serialize;
use serde_json::json;

use super::request::context::RequestContext;

/// Builds a Vault response. A login has its payload in `auth`, and the other routes in `data`.
pub(crate) fn respond<Data: Serialize, Auth: Serialize>(
    request: &RequestContext,
    data: Data,
    auth: Auth,
    warnings: Vec<String>,
) -> Reply<VaultResponse<Data, Auth>> {
    let response = VaultResponse {
        request_id: random_uuid(&request.api_state.context).to_string(),
        lease_id: String::new(),
        renewable: false,
        lease_duration: 0,
        data,
        wrap_info: (),
        warnings: (!warnings.is_empty()).then_some(warnings),
        auth,
    };
    Ok(ResponseBuilder::json(&response, request.parameters.is_pretty)?.with_no_store())
}

/// Converts an error to a response in Vault's format.
pub(crate) fn error_response(error: HttpError) -> Response {
    let body = json!({ "errors": [error_message(&error)] }).to_string();
    let mut response = error.into_response();

    *response.status_mut() = match response.status() {
        // In Vault, 501 means "not initialized", and there is no status code for a conflict.
        StatusCode::NOT_IMPLEMENTED | StatusCode::CONFLICT | StatusCode::REQUEST_TIMEOUT => StatusCode::BAD_REQUEST,
        status => status,
    };
    *response.body_mut() = Body::from(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Adds the phrases that Vault's clients match. For example, Vault Agent logs in again after `invalid token`.
fn error_message(error: &HttpError) -> String {
    match error {
        HttpError::BodyUnread(error) => error_message(error),
        HttpError::AclNotFound | HttpError::TokenGone => format!(
            "{error}: this token does not exist, or has expired; log in again (permission denied, invalid token)"
        ),
        error if error.status_and_code().0 == StatusCode::FORBIDDEN => format!("{error} (permission denied)"),
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::body::to_bytes;
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn errors_use_vaults_body_format_and_status_codes() {
        let busy = HttpError::RateLimited { retry_after: Duration::from_secs(3) };
        for (error, status, message) in [
            (busy, 429, "Rate limit reached"),
            (HttpError::NotImplemented("not here".into()), 400, "not here"),
            (HttpError::Conflict("somebody was faster".into()), 400, "somebody was faster"),
            (HttpError::NoLeader, 503, "No cluster leader"),
            (HttpError::BodyUnread(Box::new(HttpError::AclNotFound)), 403, "has expired; log in again"),
        ] {
            let retry_after = error.clone().into_response().headers().get(header::RETRY_AFTER).cloned();

            let response = error_response(error);
            assert_eq!(response.status().as_u16(), status, "{message}");
            assert_eq!(response.headers().get(header::RETRY_AFTER), retry_after.as_ref(), "{message}");
            let body = to_bytes(response.into_body(), 1024).await.unwrap();
            let body: Value = serde_json::from_slice(&body).unwrap();
            assert!(body["errors"][0].as_str().unwrap().contains(message), "{body}");
        }
    }

    #[test]
    fn denials_contain_the_phrases_that_vault_clients_match() {
        for (error, is_token_invalid) in [
            (HttpError::AclNotFound, true),
            (HttpError::TokenGone, true),
            (HttpError::PermissionDenied("the token lacks service:write".into()), false),
        ] {
            let message = error_message(&error);
            assert!(message.contains("permission denied"), "{message}");
            assert_eq!(message.contains("invalid token"), is_token_invalid, "{message}");
        }
    }
}
