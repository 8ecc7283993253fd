//! Login through Vault's `kubernetes` and `jwt` auth API. It works like a normal login, except that the request names a
//! role, which must match one of the grants from the binding rules.

use carrack_client::{
    acl::LoginRequest,
    vault::{VaultAuth, VaultLoginRequest, VaultResponse},
};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::{
    Session,
    acl::entries::granted_names,
    login::{LoginResult, LoginScope, log_in},
};
use serde_json::json;

use crate::http::{request::context::RequestContext, vault};

/// Refusing the header would break the clients that send it, and that accept an unwrapped response.
const UNWRAPPED_WARNING: &str = "X-Vault-Wrap-TTL is ignored, because carrack does not support response wrapping; this \
    response contains the token itself, so handle it as a secret";

/// `POST /v1/auth/<auth method>/login`
pub(crate) async fn login(request: RequestContext, body: VaultLoginRequest) -> Reply<VaultResponse<(), VaultAuth>> {
    let unsupported = [
        (body.role_id, "AppRole"),
        (body.secret_id, "AppRole"),
        (body.password, "user name and password"),
        (body.iam_http_request_method, "AWS"),
        (body.name, "client certificates"),
    ];
    if let Some((_, method)) = unsupported.iter().find(|(field, _)| !field.is_null() && body.jwt.is_none()) {
        return Err(HttpError::BadRequest(format!(
            "login with {method} is not supported; in the `auth` section of the cert-manager Issuer, use \
         `kubernetes` with a `serviceAccountRef`, or a token in `tokenSecretRef`"
        )));
    }

    let missing = |field: &str| HttpError::BadRequest(format!("the login request is missing `{field}`"));
    let role = body.role.ok_or_else(|| missing("role"))?;
    let jwt = body.jwt.ok_or_else(|| missing("jwt"))?;

    let login =
        LoginRequest { auth_method: Some(request.text().into()), bearer_token: Some(jwt), ..LoginRequest::default() };
    let scope = LoginScope { namespace: request.parameters.explicit_namespace.as_ref(), role: Some(&role) };
    let LoginResult { token, secret, index, note } = log_in(&request, &login, scope).await?;

    let applied = request.latest_state_after(index).await;
    let policies = granted_names(&token, &applied.state);
    let auth = VaultAuth {
        client_token: secret.to_string().into(),
        accessor: token.accessor.to_string(),
        token_policies: policies.clone(),
        policies,
        metadata: json!({ "role": role }),
        lease_duration: token.expires_at.map_or(0, |expiry| expiry.since(request.now()).as_secs()),
        token_type: "service".into(),
        orphan: true,
        ..VaultAuth::default()
    };

    let mut warnings = Vec::from_iter(note);
    if request.parameters.requests_wrapping {
        warnings.push(UNWRAPPED_WARNING.into());
    }
    vault::respond(&request, (), auth, warnings)
}
