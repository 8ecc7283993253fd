//! OpenBao as an OpenID provider, with the user alice in the group `operators`.

use std::path::Path;

use carrack_tests::{
    http::Http,
    oidc::{self, CLI_REDIRECT_URI},
    vault_server::VaultServer,
};
use reqwest::Url;
use serde_json::{Value, json};

const PROVIDER_PATH: &str = "identity/oidc/provider/company";
const CLIENT_PATH: &str = "identity/oidc/client/carrack";

pub(super) struct OpenBaoProvider {
    server: VaultServer,
}

impl OpenBaoProvider {
    pub(super) fn start(program: &Path) -> Self {
        let provider = Self { server: VaultServer::start(program) };
        provider.create_user();

        let email = r#"{"email": {{identity.entity.metadata.email}}}"#;
        let groups = r#"{"groups": {{identity.entity.groups.names}}}"#;
        provider.write("identity/oidc/scope/email", &json!({ "template": email }));
        provider.write("identity/oidc/scope/groups", &json!({ "template": groups }));

        provider.write(CLIENT_PATH, &json!({ "redirect_uris": [CLI_REDIRECT_URI], "assignments": ["allow_all"] }));
        provider.write(PROVIDER_PATH, &json!({ "allowed_client_ids": ["*"], "scopes_supported": ["email", "groups"] }));
        provider
    }

    /// Returns an auth method with the client credentials that OpenBao generated.
    pub(super) fn method(&self, name: &str) -> Value {
        let client = self.server.send_request("GET", CLIENT_PATH, None).expect("failed to read the client");
        let issuer = format!("{}/v1/{PROVIDER_PATH}", self.server.address);

        let mut method = oidc::auth_method(name, &issuer, &[CLI_REDIRECT_URI]);
        method["Config"]["OIDCClientID"] = client["data"]["client_id"].clone();
        method["Config"]["OIDCClientSecret"] = client["data"]["client_secret"].clone();
        method
    }

    /// Sends the API request that OpenBao's web UI sends for an authorization URL. Returns the redirect URL.
    pub(super) fn authorize(&self, auth_url: &str) -> String {
        let session = self.log_in();
        let token = session["client_token"].as_str().expect("the login has no token");
        let address = self.server.address.trim_start_matches("http://").parse().expect("invalid address");
        let user = Http::new(address).with_header("X-Vault-Token", token);

        let (_, query) = auth_url.split_once('?').expect("the authorization URL has no query");
        let grant = user.read(&format!("/v1/{PROVIDER_PATH}/authorize?{query}")).expect("OpenBao refused the request");

        let parameters = ["code", "state"].map(|name| (name, grant[name].as_str().expect("the grant is incomplete")));
        Url::parse_with_params(CLI_REDIRECT_URI, parameters).expect("invalid redirect URI").into()
    }

    fn create_user(&self) {
        self.write("sys/auth/userpass", &json!({ "type": "userpass" }));
        self.write("auth/userpass/users/alice", &json!({ "password": "password" }));

        // The first login creates the user's entity.
        let session = self.log_in();
        let entity = session["entity_id"].as_str().expect("the login has no entity");
        self.write(&format!("identity/entity/id/{entity}"), &json!({ "metadata": { "email": "alice@example.com" } }));
        self.write("identity/group", &json!({ "name": "operators", "member_entity_ids": [entity] }));
    }

    fn log_in(&self) -> Value {
        self.write("auth/userpass/login/alice", &json!({ "password": "password" }))["auth"].take()
    }

    fn write(&self, path: &str, body: &Value) -> Value {
        self.server.send_request("POST", path, Some(body)).expect("a request to OpenBao failed")
    }
}
