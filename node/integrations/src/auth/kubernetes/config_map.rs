//! The server CA in a ConfigMap, where pods find it: an agent or a client that starts there trusts the servers, also after that CA got
//! another root.

use carrack_authority::{redacted::Given, spiffe::Name};
use reqwest::StatusCode;
use serde_json::json;

use super::{Kubernetes, Trouble, settings::Settings, subject};
use crate::auth::http_client::Asked;

/// The ConfigMap's name in each namespace.
pub(crate) const CONFIG_MAP: &str = "carrack-server-ca";
/// Its one key; servers have a file of this name, too.
const KEY: &str = "server-ca.pem";

impl Kubernetes {
    /// Makes the ConfigMap of a namespace, or changes it to these roots. Other keys in it stay.
    pub async fn publish_server_ca(
        &self,
        method: &Name,
        settings: &Settings,
        namespace: &str,
        roots: &str,
    ) -> Result<(), Trouble> {
        let reviewer = self.reviewer(method, settings).await?;
        let _turn = reviewer.server.turn(reviewer.deadline).await?;
        // Kubernetes' server-side apply: it makes what is not there, and answers the same when nothing changes.
        let path = format!("/api/v1/namespaces/{namespace}/configmaps/{CONFIG_MAP}?fieldManager=carrack&force=true");
        let map = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": CONFIG_MAP }, "data": { KEY: roots },
        });
        let asked = Asked::Apply(map.to_string().into_bytes());
        let answer = reviewer.server.ask((&path, asked), &reviewer.token, reviewer.deadline).await?;
        match answer.status {
            StatusCode::FORBIDDEN => {
                let user = subject(&reviewer.token);
                let user = user.as_deref().map_or("its account".into(), |user| Given::new(user).to_string());
                Err(Trouble::Reviewer(format!(
                    "{user} may not create and patch configmaps in the namespace {namespace} of Kubernetes: give it a Role there that allows that"
                )))
            }
            StatusCode::NOT_FOUND => Err(Trouble::Away(format!("it has no namespace {namespace}"))),
            status => reviewer.expect(status, "patch configmaps"),
        }
    }
}
