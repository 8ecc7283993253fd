//! Login through Vault's `kubernetes` and `jwt` auth API. It works like a normal login, except that the request names a
//! role, which must match one of the grants from the binding rules.

use axum::response::Response;
use carrack_authority::{State, redacted::Redacted};
use carrack_base::json_fields::Fields;
use carrack_integrations::auth::binding_rules::BindingGrant;
use serde::Serialize;
use serde_json::{Map, json};

use super::{
    super::{
        acl::json::{NewSecret, granted_names},
        error::HttpError,
        request::context::RequestContext,
        vault,
    },
    LoginRequest, LoginResult, log_in,
};

/// Request fields that identify unsupported Vault auth methods, each with the method's name.
const UNSUPPORTED_LOGIN_FIELDS: [(&str, &str); 5] = [
    ("role_id", "AppRole"),
    ("secret_id", "AppRole"),
    ("password", "user name and password"),
    ("iam_http_request_method", "AWS"),
    ("name", "client certificates"),
];

#[derive(Serialize)]
struct Auth {
    client_token: NewSecret,
    accessor: String,
    policies: Vec<String>,
    token_policies: Vec<String>,
    metadata: serde_json::Value,
    lease_duration: u64,
    renewable: bool,
    entity_id: &'static str,
    token_type: &'static str,
    orphan: bool,
    mfa_requirement: Option<()>,
    num_uses: u64,
}

/// `POST /v1/auth/<auth method>/login`
pub(crate) async fn login(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the login request", &call.body)?;
    let (role, jwt) = (fields.non_empty_text("role")?, fields.non_empty_text("jwt")?);
    for (field, method) in UNSUPPORTED_LOGIN_FIELDS {
        if fields.take(field).is_some() && jwt.is_none() {
            return Err(HttpError::BadRequest(format!(
                "login with {method} is not supported; in the `auth` section of the cert-manager Issuer, use \
                 `kubernetes` with a `serviceAccountRef`, or a token in `tokenSecretRef`"
            )));
        }
    }
    fields.finish()?;
    let lacks = |field: &str| HttpError::BadRequest(format!("the login request is missing `{field}`"));
    let role = role.ok_or_else(|| lacks("role"))?;
    let jwt = jwt.ok_or_else(|| lacks("jwt"))?;
    let shown = LoginRequest { method: Some(call.text().to_owned()), token: Some(jwt), meta: Map::new() };
    let LoginResult { token, secret, index, note } = log_in(&call, &shown, Some(&role)).await?;
    let applied = call.state_after(index).await.unwrap_or_else(|| call.api_state.context.replica.state());
    let policies = granted_names(&token, &applied.state);
    let auth = Auth {
        client_token: NewSecret::new(&secret),
        accessor: token.accessor.to_string(),
        token_policies: policies.clone(),
        policies,
        metadata: json!({ "role": role }),
        lease_duration: token.expires_at.map_or(0, |end| end.since(call.now()).as_secs()),
        renewable: false,
        entity_id: "",
        token_type: "service",
        orphan: true,
        mfa_requirement: None,
        num_uses: 0,
    };
    vault::auth(&call, auth, note.into_iter().collect())
}

/// Returns the grants whose name matches the requested Vault role, or an error if there are none.
pub(crate) fn filter_by_role(
    granted: Vec<BindingGrant>,
    role: &str,
    state: &State,
) -> Result<Vec<BindingGrant>, HttpError> {
    let (fitting, others): (Vec<BindingGrant>, Vec<BindingGrant>) =
        granted.into_iter().partition(|granted| granted.matches_role_name(role));
    if !fitting.is_empty() {
        return Ok(fitting);
    }
    let given: Vec<String> = others.iter().map(|granted| granted.describe(state)).collect();
    Err(HttpError::PermissionDenied(format!(
        "the login requests the role `{}`, but the binding rules grant only {}; set `role` to one of these names",
        Redacted::new(role),
        given.join(", ")
    )))
}
