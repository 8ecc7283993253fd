//! Sends requests to the primary that it forwards to a secondary. `secrets_stay_in_primary` checks that the secret of
//! the request's token is not forwarded.

use serde_json::json;

use super::{RESPONSE_TIMEOUT, Worker, local::uuid, roles::write};
use crate::{
    client::{ApiRequest, Client},
    coverage::CoveragePoint,
    invariants::observations::{ClientEvent, Observation},
    world::{PRIMARY, datacenter_name},
};

/// Creates a global token with `?dc=`, reads with it in that secondary, and deletes it.
pub(super) async fn run_case(worker: &mut Worker, holder: &mut Client) {
    let get = |path| ApiRequest { method: "GET", path, body: None, within: RESPONSE_TIMEOUT };
    let host = worker.any_server();
    let secondary = datacenter_name(PRIMARY + 1);
    worker.client.set_token(worker.shared.operator_token());

    let Ok(federation) = worker.client.call(&host, get("/v1/carrack/federation")).await else { return };
    let federation = if federation.is_success() { federation.json() } else { return };
    let mut datacenters = federation["Datacenters"].as_array().into_iter().flatten();
    if !datacenters.any(|datacenter| datacenter["Name"] == *secondary) {
        return;
    }

    let accessor = uuid(worker);
    let secret = uuid(worker);
    let chosen = ClientEvent::PrimarySecretChosen(secret.parse().expect("the token secret is not a UUID"));
    worker.shared.observe(Observation::Client(chosen));

    let body = json!({ "AccessorID": accessor, "SecretID": secret, "Policies": [{ "Name": "global-management" }] });
    let [create, status, own] =
        ["acl/token", "carrack/remote/status", "acl/token/self"].map(|route| format!("/v1/{route}?dc={secondary}"));
    let create = ApiRequest { method: "PUT", path: &create, body: Some(body), within: RESPONSE_TIMEOUT };
    if worker.client.call(&host, create).await.is_ok_and(|response| response.is_success()) {
        holder.set_token(Some(secret));
        let responses = [holder.call(&host, get(&status)).await, holder.call(&host, get(&own)).await];
        if responses.iter().all(|response| response.as_ref().is_ok_and(|response| response.is_success())) {
            worker.shared.mark(CoveragePoint::DigestAccepted);
        }
    }

    write(worker, "DELETE", &format!("/v1/acl/token/{accessor}?dc={secondary}"), None).await;
}
