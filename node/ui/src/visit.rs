//! A request of a signed-in user.

use std::time::Duration;

use axum::{
    http::{Method, StatusCode},
    response::Response,
};
use carrack_authority::{spiffe::DEFAULT_NAMESPACE, time::Timestamp};
use carrack_client::{
    acl::TokenEntry,
    endpoints::{LIST_NAMESPACES, READ_OWN_TOKEN},
};
use carrack_server::audit::record::parse_time;
use serde_json::{Value, json};
use subtle::ConstantTimeEq;

use crate::{
    Ui,
    api::{Api, Failure, permission},
    browser::BrowserRequest,
    session::TokenSource,
    sign_in, templates,
};

/// Pages warn for this long before the session expires.
const EXPIRY_WARNING: Duration = Duration::from_secs(600);

pub(crate) struct Visit<'a> {
    pub(crate) ui: &'a Ui,
    pub(crate) request: &'a BrowserRequest,
    pub(crate) api: Api<'a>,
    /// The user's token, without its secret.
    pub(crate) token: TokenEntry,
    pub(crate) token_source: TokenSource,
    /// These permissions only select what a page offers. The API checks every request itself.
    pub(crate) may_operate: bool,
    pub(crate) may_inspect: bool,
    pub(crate) may_audit: bool,
    /// Whether the token may read the ACLs of any namespace, and of `default`, which also has the auth methods.
    pub(crate) may_read_acls: bool,
    may_read_logins: bool,
    csrf_token: String,
    /// The expiry of the cookie or of the token, whichever comes first.
    expires_at: Timestamp,
}

impl<'a> Visit<'a> {
    /// Returns `None` if the request has no valid session, or if its token was deleted or has expired.
    pub(crate) async fn authenticate(ui: &'a Ui, request: &'a BrowserRequest) -> Result<Option<Self>, Failure> {
        let Some(session) = request.session(ui)? else { return Ok(None) };
        let has_csrf_token = bool::from(request.field("csrf").as_bytes().ct_eq(session.csrf_token.as_bytes()));
        if request.method() != Method::GET && !has_csrf_token {
            return Err(request.refuse_forgery(ui, "the form belongs to another session; open its page again"));
        }

        let api = Api::new(ui, request, session.token);
        let follows_write = request.fields.contains_key("done");
        let Some(token) = read_own_token(&api, follows_write).await? else { return Ok(None) };

        let checks = [("operator", "write"), ("operator", "read"), ("audit", "read"), ("acl", "read")];
        let allowed = api.check(checks.map(|(resource, access)| permission(resource, access, None)).into());
        let [may_operate, may_inspect, may_audit, may_read_logins] = allowed.await?.try_into().unwrap_or_default();
        let may_read_acls = may_read_logins || may_read_any_acls(&api).await?;
        let csrf_token = session.csrf_token;

        let token_expiry = token.expiration_time.as_deref().and_then(parse_time);
        let expires_at = token_expiry.unwrap_or(session.expires_at).min(session.expires_at);

        Ok(Some(Self {
            ui,
            request,
            api,
            token,
            token_source: session.source,
            may_operate,
            may_inspect,
            may_audit,
            may_read_acls,
            may_read_logins,
            csrf_token,
            expires_at,
        }))
    }

    /// Returns the token's namespace. As in the CLI, a name without a namespace belongs to it.
    pub(crate) fn namespace(&self) -> &str {
        self.token.tenancy.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE)
    }

    /// Returns the namespaces to which the person can switch by signing in again.
    fn other_namespaces(&self) -> Vec<&String> {
        match &self.token_source {
            TokenSource::User => Vec::new(),
            TokenSource::Oidc { namespaces } => namespaces.iter().filter(|name| *name != self.namespace()).collect(),
        }
    }

    pub(crate) fn field(&self, name: &str) -> &str {
        self.request.field(name)
    }

    pub(crate) fn datacenter(&self) -> &str {
        self.ui.context.identity.datacenter.as_str()
    }

    pub(crate) fn is_in_secondary(&self) -> bool {
        self.ui.context.replica.state().state.cluster().primary().is_some()
    }

    /// Renders a template with `values`, a JSON object, and with the values that every page has.
    pub(crate) fn render(&self, template: &str, mut values: Value) -> Result<Response, Failure> {
        let context = &self.ui.context;
        let now = context.replica.cluster_time();
        values["now"] = json!(now.to_string());
        values["query"] = json!(self.request.fields);
        values["path"] = json!(self.request.path());
        values["csrf"] = json!(self.csrf_token);
        values["limits"] = self.api.limits.template_values();
        values["is_traffic_incomplete"] = json!(self.api.is_traffic_incomplete);
        values["user"] = json!({
            "accessor": self.token.accessor_id,
            "description": self.token.description,
            "name": self.token.person.as_ref().map(|person| &person.name),
            "auth_method": self.token.auth_method,
            "other_namespaces": self.other_namespaces(),
            "is_valid_in_primary": !(self.token.local && self.is_in_secondary()),
            "may_operate": self.may_operate,
            "namespace": self.namespace(),
            "may_inspect": self.may_inspect,
            "may_audit": self.may_audit,
            "may_read_acls": self.may_read_acls,
            "may_read_logins": self.may_read_logins,
        });
        values["session"] = json!({
            "expires_at": self.expires_at.to_string(),
            "seconds_left": self.expires_at.since(now).as_secs(),
            "warning_seconds": EXPIRY_WARNING.as_secs(),
            "renewal": sign_in::renewal_address(self),
        });
        values["site"] = json!({
            "datacenter": self.datacenter(),
            "server": context.identity.name.as_str(),
            "trust_domain": context.identity.trust_domain.as_str(),
            "has_leader": context.replica.reachable_leader().is_some(),
        });

        templates::render(template, &values)
    }

    pub(crate) fn failure_page(&self, failure: &Failure) -> Response {
        let values = json!({ "status": failure.status.as_u16(), "message": failure.message });
        let mut response = self.render("failure.html", values).unwrap_or_else(|error| templates::failure_page(&error));
        *response.status_mut() = failure.status;
        response
    }
}

/// Returns `None` if the token was deleted or has expired.
///
/// Behind a load balancer, this server may not have applied the sign-in or the write that another server just handled.
/// In both cases, a consistent read makes it catch up before the page reads the local state.
async fn read_own_token(api: &Api<'_>, follows_write: bool) -> Result<Option<TokenEntry>, Failure> {
    let local = match api.get(&READ_OWN_TOKEN, &[]).await {
        Err(Failure { status: StatusCode::FORBIDDEN, .. }) => None,
        token => Some(token?),
    };
    if local.is_some() && !follows_write {
        return Ok(local);
    }

    match api.read_consistent(READ_OWN_TOKEN.request()).await {
        Ok(token) => Ok(Some(token)),
        Err(Failure { status: StatusCode::FORBIDDEN, .. }) => Ok(None),
        // Without a quorum, the local state decides, so that the user still gets the page or the sign-in form.
        Err(_) => Ok(local),
    }
}

async fn may_read_any_acls(api: &Api<'_>) -> Result<bool, Failure> {
    let namespaces = api.look_up(&LIST_NAMESPACES, &[]).await?;
    let checks = namespaces.iter().map(|namespace| permission("acl", "read", Some(&namespace.name)));
    Ok(api.check(Vec::from_iter(checks)).await?.contains(&true))
}
