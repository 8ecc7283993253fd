//! Authorization of requests between datacenters. A secondary's server cannot authenticate with the token digests that
//! it stores, and its own identity permits only a few routes.

use std::time::Duration;

use carrack_authority::{access::acl::token::secret_digest, id::FeatureLevel, levels::readers::Reader};
use carrack_http::forwarding::message::{AttestedCaller, ForwardedRequest};
use carrack_tests::{
    audit,
    cluster::Cluster,
    in_process::{Datacenter, until},
    tokens, wait,
    wan::Wan,
};
use serde_json::json;

/// Sends a `GET` request over the WAN as the first server of `from`, and returns the status.
async fn call(from: &Datacenter, to: &str, path: &str, caller: AttestedCaller) -> anyhow::Result<u16> {
    let request = ForwardedRequest {
        method: "GET".parse()?,
        path_and_query: path.into(),
        headers: Vec::new(),
        body: bytes::Bytes::new(),
        caller: Some(caller),
    };

    let response =
        from.nodes[0].running().context().federation.forwarder.call(to, request, Duration::from_secs(60)).await;
    Ok(response.map_err(|error| anyhow::anyhow!("{error:?}"))?.status.as_u16())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_secondary_accepts_a_token_digest_and_only_from_its_primary() -> anyhow::Result<()> {
    let dc1 = Datacenter::form(1).await?;
    let created = dc1.nodes[0].client().send_async("PUT", "/v1/acl/bootstrap", None).await;
    let secret =
        created.map_err(anyhow::Error::msg)?.json()["SecretID"].as_str().expect("the token has no SecretID").parse()?;

    let dc2 = Datacenter::form_secondary(1, "dc2", &[], &dc1).await?;
    let dc3 = Datacenter::form_secondary(1, "dc3", &[], &dc1).await?;
    let state = |datacenter: &Datacenter| datacenter.nodes[0].running().context().replica.state().state.clone();
    until("every datacenter to know the token and the others", || {
        let states = [&dc1, &dc2, &dc3].map(state);
        states
            .iter()
            .all(|state| state.access().acl().token_count() == 1 && state.federation().datacenters().count() == 2)
    })
    .await?;

    let digest = AttestedCaller::TokenDigest(secret_digest(&secret));
    let server = AttestedCaller::Server;
    for (from, to, path, caller, expected) in [
        (&dc1, "dc2", "/v1/acl/tokens", digest, 200),
        (&dc2, "dc1", "/v1/acl/tokens", digest, 403),
        (&dc2, "dc3", "/v1/acl/tokens", digest, 403),
        (&dc2, "dc1", "/v1/carrack/remote/ca?dc=dc3", digest, 403),
        (&dc1, "dc2", "/v1/carrack/remote/leaves", server, 200),
        (&dc1, "dc2", "/v1/acl/tokens", server, 403),
        (&dc1, "dc2", "/v1/carrack/ca", server, 403),
        (&dc2, "dc3", "/v1/carrack/remote/status", server, 200),
        (&dc2, "dc3", "/v1/carrack/remote/leaves", server, 403),
        (&dc2, "dc1", "/v1/carrack/remote/status", server, 403),
        (&dc2, "dc1", "/v1/carrack/remote/leaves?dc=dc3", server, 403),
    ] {
        // Retry, because one secondary datacenter may not have received the other secondary's server CA yet.
        let mut status = call(from, to, path, caller).await;
        for _ in 0..600 {
            if status.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
            status = call(from, to, path, caller).await;
        }

        assert_eq!(status?, expected, "{to} {path} {caller:?}");
    }

    let primary = state(&dc1);
    let secondary = primary
        .federation()
        .datacenters()
        .find(|datacenter| datacenter.name.as_str() == "dc2")
        .expect("dc2 is missing from the federation");
    let reader = Reader::Datacenter(secondary.name.clone(), secondary.cluster);
    assert!(
        primary.cluster().reader_level_update(reader, FeatureLevel(3)).is_none(),
        "expected no update when a secondary reports a lower feature level"
    );
    Ok(())
}

#[test]
fn remote_status_needs_the_permission_in_that_datacenter_and_a_revoked_server_gets_no_request() {
    let wan = Wan::new(Duration::ZERO);
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let [dc1, dc2] = [&primary, &secondary].map(|cluster| cluster.any().client().with_token(&primary.token));
    let path = "/v1/carrack/remote/status?dc=dc2";
    assert_eq!(wait::until("the status of dc2", || dc1.read(path))["Datacenter"], "dc2");

    for (name, datacenter, is_local, expected) in
        [("a", "dc2", false, 200), ("b", "dc1", false, 403), ("c", "dc2", true, 403)]
    {
        let policy = json!({ "Name": name, "Rules": "operator = \"read\"", "Datacenters": [datacenter] });
        assert_eq!(dc1.send("PUT", "/v1/acl/policy", Some(&policy)).unwrap().status, 200);
        let token = json!({ "Policies": [{ "Name": name }], "Local": is_local });
        let token = tokens::create(&dc1, &token);

        let client = dc1.with_token(tokens::secret(&token));
        assert_eq!(client.send("GET", path, None).unwrap().status, expected, "{name}");
    }
    assert_eq!(primary.any().client().send("GET", path, None).unwrap().status, 403);

    // The primary executes a global write itself, and the client can then read it in the secondary.
    let created = dc1.send("PUT", "/v1/acl/policy?dc=dc2", Some(&json!({ "Name": "global" }))).unwrap();
    let request = created.header("x-carrack-request-id").unwrap();
    let record = audit::one(&primary, &["--request-id", request]);
    assert_eq!((&record["Action"], record.get("Via")), (&json!("policy.create"), None));
    wait::until("the policy in dc2", || dc2.read("/v1/acl/policy/name/global"));

    primary.carrack(&["ca", "revoke", "--server", "dc2/1"]).expect_output();
    for (client, path) in [(&dc1, path), (&dc1, "/v1/acl/tokens?dc=dc2"), (&dc2, "/v1/acl/tokens?dc=dc1")] {
        wait::until(path, || {
            let response = client.send("GET", path, None)?;
            wait::holds(response.status != 200 && response.body.contains("has revoked"), || response.body)
        });
    }

    let prefix = primary.carrack(&["leaf", "revoke", "abcdef12", "--until", "2099-01-01T00:00:00Z"]);
    assert!(prefix.code == Some(2) && prefix.errors.contains("complete serial number"), "{prefix:?}");
}
