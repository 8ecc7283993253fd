//! A value that is not a token's secret grants no access over HTTP or gRPC.

use carrack_authority::access::acl::token::secret_digest;
use carrack_tests::{
    csr::{CsrKey, San, pem},
    grpc::Signer,
    raw,
};
use serde_json::json;
use tonic::Code;
use uuid::Uuid;

use super::{Target, assert_error_message, assert_refused};

/// CVE-2019-8336 (Consul): the redaction marker was accepted as a token secret.
#[test]
fn invalid_secrets_are_refused_and_a_token_signs_only_for_its_service() {
    let mut target = Target::new();
    let signer = Signer::of(target.server()).expect("failed to connect to the gRPC port");
    let csr = CsrKey::generate().request(&[San::Uri(&target.id("web"))]);
    let body = json!({ "Csr": pem(&csr) });
    let token = target.token_of("db");
    let text = |field: &str| token[field].as_str().expect("the token lacks a field").to_owned();
    let secret = text("SecretID");
    let accessor = text("AccessorID");
    let management: Uuid = target.cluster.token.parse().expect("the token's secret is not a UUID");
    let digest = secret_digest(&management);
    let digest_as_uuid = Uuid::from_slice(&digest.0[..16]).expect("failed to build a UUID from the digest").to_string();

    for invalid in [
        "<hidden>",
        "anonymous",
        "null",
        "*",
        &accessor,
        &digest.to_string(),
        &digest_as_uuid,
        "00000000-0000-0000-0000-000000000000",
        "00000000-0000-0000-0000-000000000001",
        "00000000-0000-0000-0000-000000000002",
        &management.simple().to_string(),
        &management.braced().to_string(),
        &management.urn().to_string(),
        &format!("{management}x"),
        &target.cluster.token[..35],
        &"a".repeat(4096),
    ] {
        for path in ["/v1/carrack/sign", "/v1/acl/token", "/v1/connect/ca/configuration", "/v1/carrack/join-token"] {
            let response = target.server().client().with_token(invalid).send("PUT", path, Some(&body));
            assert_refused(
                &format!("{path} with {invalid:?}"),
                &response.expect("the HTTP request failed"),
                403,
                "ACL not found",
            );
        }
        let status = signer.sign(invalid, &csr).expect_err(invalid);
        assert_eq!((status.code(), status.message()), (Code::PermissionDenied, "ACL not found"), "{invalid:?}");
    }

    let none = target.server().client().send("PUT", "/v1/carrack/sign", Some(&body)).expect("the HTTP request failed");
    assert_refused("no secret", &none, 403, "Permission denied: anonymous token");
    let empty = target.server().client().with_token("").send("PUT", "/v1/carrack/sign", Some(&body));
    assert_refused(
        "an empty secret",
        &empty.expect("the HTTP request failed"),
        403,
        "Permission denied: anonymous token",
    );
    assert_eq!(signer.sign("", &csr).expect_err("a CSR was signed without a token").code(), Code::Unauthenticated);
    let headers = [("X-Consul-Token", "\u{1}\u{7f}"), ("Content-Length", "0")];
    assert_eq!(raw::send_request(target.server().http, "PUT /v1/carrack/sign", &headers, &[]).0, 400);

    let denial = format!("token with AccessorID '{accessor}' lacks permission 'service:write' on \"web\"");
    let other = target.server().client().with_token(&secret);
    let response = other.send("PUT", "/v1/carrack/sign", Some(&body)).expect("the HTTP request failed");
    assert_refused("another service's token", &response, 403, &denial);
    let response = other.send("GET", "/v1/agent/connect/ca/leaf/web", None).expect("the HTTP request failed");
    assert_refused("another service's token", &response, 403, &denial);
    let status = signer.sign(&secret, &csr).expect_err("a CSR was signed with another service's token");
    assert_eq!(status.code(), Code::PermissionDenied);
    assert_error_message("another service's token", status.message(), &denial);

    let dns = format!("web.default.serviceaccount.identity.linkerd.{}", target.trust_domain);
    let linkerd = json!({ "Csr": pem(&CsrKey::generate().request(&[San::Dns(&dns)])) });
    let response =
        target.management().send("PUT", "/v1/carrack/sign", Some(&linkerd)).expect("the HTTP request failed");
    assert_refused("a Linkerd name", &response, 403, "not to DNS names");
    target.assert_unharmed();
}
