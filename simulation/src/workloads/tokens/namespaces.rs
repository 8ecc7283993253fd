//! Tests two namespaces that each have a service named `web`. Neither may get certificates for the other's service, and
//! no certificate may be issued in a deleted namespace. `no_issue_after_delete` checks both rules.

use carrack_authority::access::acl::AccessorId;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    Worker,
    roles::{request_leaf, write},
};
use crate::{
    client::Client,
    coverage::CoveragePoint,
    invariants::{
        authorization::namespace_is_contained::WRITTEN_BY,
        observations::{ClientEvent, Observation},
    },
};

/// Creates two namespaces and a token in the first. Requests leaves inside and outside that namespace with the token,
/// deletes the namespace, and then uses the token again.
pub(super) async fn run_case(worker: &mut Worker, holder: &mut Client, number: u32) {
    let own = format!("ns-{}-{number}", worker.host);
    let other = format!("{own}-b");
    worker.client.set_token(worker.shared.operator_token());

    let rules = format!("namespace \"{own}\" {{ service_prefix \"\" {{ policy = \"write\" }} }}");
    let policy = json!({ "Name": own, "Rules": rules });
    if write(worker, "PUT", "/v1/acl/policy", Some(policy)).await.is_none() {
        return;
    }

    let defaults = json!({ "PolicyDefaults": [{ "Name": own }] });
    let is_created =
        write(worker, "PUT", "/v1/namespace", Some(json!({ "Name": own, "ACLs": defaults }))).await.is_some();
    write(worker, "PUT", "/v1/namespace", Some(json!({ "Name": other }))).await;

    // A token in one namespace must get no leaf for a service in another, even if it lists that service identity.
    let cross_namespace = json!({ "Namespace": own, "ServiceIdentities": [{ "ServiceName": format!("{other}/web") }] });
    if let Some(token) = write(worker, "PUT", "/v1/acl/token", Some(cross_namespace)).await {
        use_token(worker, holder, &token);
        request_leaf(worker, holder, &format!("{other}/web")).await;
    }

    if is_created {
        write_as_administrator(worker, &own, &other).await;
    }

    let web = json!({ "Namespace": own, "ServiceIdentities": [{ "ServiceName": "web" }] });
    if is_created && let Some(token) = write(worker, "PUT", "/v1/acl/token", Some(web)).await {
        use_token(worker, holder, &token);
        for service in [format!("{own}/web"), format!("{own}/api"), "web".into()] {
            request_leaf(worker, holder, &service).await;
        }

        if write(worker, "DELETE", &format!("/v1/namespace/{own}"), None).await.is_some() {
            worker.shared.mark(CoveragePoint::NamespaceDeleted);
        }
        request_leaf(worker, holder, &format!("{own}/web")).await;
    }

    sleep(worker.shared.scenario.think * worker.random.random_range(0..4)).await;
}

/// Creates an administrator token for the namespace `own`, and uses it to write tokens in the namespaces `own`, `other`
/// and `default`, including the anonymous token. `namespace_is_contained` checks which of these writes commit.
async fn write_as_administrator(worker: &mut Worker, own: &str, other: &str) {
    let policy = json!({ "Namespace": own, "Name": "administrators", "Rules": "acl = \"write\"" });
    write(worker, "PUT", "/v1/acl/policy", Some(policy)).await;
    let token = json!({ "Namespace": own, "Policies": [{ "Name": "administrators" }] });
    let Some(token) = write(worker, "PUT", "/v1/acl/token", Some(token)).await else { return };

    let secret = token["SecretID"].as_str().unwrap_or_default();
    worker.shared.observe(Observation::Client(ClientEvent::secret("the token of a namespace's administrator", secret)));
    worker.client.set_token(Some(secret.to_owned()));

    let description = format!("{WRITTEN_BY}{own}");
    for namespace in [own, other, "default"] {
        let token = json!({ "Namespace": namespace, "Description": description });
        write(worker, "PUT", "/v1/acl/token", Some(token)).await;
    }
    let anonymous = format!("/v1/acl/token/{}", AccessorId::ANONYMOUS);
    write(worker, "PUT", &anonymous, Some(json!({ "Description": description }))).await;

    worker.client.set_token(worker.shared.operator_token());
}

fn use_token(worker: &Worker, holder: &mut Client, token: &Value) {
    let secret = token["SecretID"].as_str().unwrap_or_default();
    worker.shared.observe(Observation::Client(ClientEvent::secret("a token of a namespace", secret)));
    holder.set_token(Some(secret.to_owned()));
}
