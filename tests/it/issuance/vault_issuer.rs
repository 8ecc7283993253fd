//! Replays the requests of cert-manager's Vault issuer, with CSRs like those of its `Certificate` resources. Splits
//! each response as cert-manager does: one chain for `tls.crt` and one root for `ca.crt`.

mod pki;

use std::{fs, path::Path};

use carrack_authority::{
    key::Der,
    x509::{CertificateFacts, pem},
};
use carrack_tests::{
    cluster::Cluster,
    csr::{self, CsrKey, San},
    http::HttpResponse,
    kubernetes::Kubernetes,
    leaf::LeafFiles,
    openssl::{assert_verified, expect_openssl},
    server::Server,
    wait,
};
use serde_json::{Value, json};

/// cert-manager's default duration for a `Certificate`.
const DURATION: &str = "2160h0m0s";
const SIGN: &str = "/v1/pki/sign/web";

fn vault_request(server: &Server, token: Option<&str>, method: &str, path: &str, body: &Value) -> HttpResponse {
    let client = server.client().with_header("X-Vault-Request", "true");
    let client = token.map_or_else(|| client.clone(), |token| client.with_header("X-Vault-Token", token));
    client.send(method, path, Some(body).filter(|body| !body.is_null())).expect("the server did not respond")
}

#[track_caller]
fn assert_refused(response: &HttpResponse, status: u16, phrase: &str) {
    let errors = response.json()["errors"].clone();
    let has_message =
        errors.as_array().is_some_and(|errors| errors.len() == 1) && errors[0].to_string().contains(phrase);
    assert!(response.status == status && has_message, "{phrase}: {} {}", response.status, response.body);
}

/// Forms a cluster with the auth method `kubernetes`. Its binding rule maps each service account in the namespace
/// `shop` to the service of the same name.
fn cluster_with_auth_method(kubernetes: &Kubernetes, reviewer: &str, size: usize) -> Cluster {
    let cluster = Cluster::form(size);

    let config = json!({
        "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer,
        "BoundAudiences": ["carrack"],
    });
    let method = json!({ "Name": "kubernetes", "Type": "kubernetes", "MaxTokenTTL": "10m", "Config": config });
    let rule = json!({ "AuthMethod": "kubernetes", "Selector": "serviceaccount.namespace == shop",
        "BindType": "service", "BindName": "${serviceaccount.name}" });

    for (path, body) in [("/v1/acl/auth-method", method), ("/v1/acl/binding-rule", rule)] {
        let client = cluster.client();
        let created = client.send("PUT", path, Some(&body)).expect("the server did not respond");
        assert_eq!(created.status, 200, "{}", created.body);
    }
    cluster
}

/// Logs in as cert-manager does before each request. The service account token has cert-manager's default audiences and
/// one from the Issuer's `audiences` field.
fn log_in(server: &Server, kubernetes: &Kubernetes, role: &str) -> HttpResponse {
    let jwt = kubernetes.token("shop", "web", &["carrack", "vault://shop/carrack", "https://carrack.example.org:8501"]);
    vault_request(server, None, "POST", "/v1/auth/kubernetes/login", &json!({ "role": role, "jwt": jwt }))
}

#[track_caller]
fn token(server: &Server, kubernetes: &Kubernetes) -> String {
    let response = log_in(server, kubernetes, "web");
    let token = response.json()["auth"]["client_token"].as_str().map(str::to_owned);
    token.unwrap_or_else(|| panic!("{} {}", response.status, response.body))
}

/// Builds the body that cert-manager sends with a CSR. Every field is a string.
fn request(csr: &str, common_name: &str, uris: &str) -> Value {
    json!({ "common_name": common_name, "alt_names": "", "ip_sans": "", "uri_sans": uris, "ttl": DURATION, "csr": csr,
        "exclude_cn_from_sans": "true" })
}

/// The Kubernetes Secret of a `Certificate`, stored as files.
struct Secret {
    files: LeafFiles,
    serial: String,
}

impl Secret {
    /// Requests a certificate for a new key and one URI, and writes the files that cert-manager derives from the
    /// response.
    fn issue(server: &Server, kubernetes: &Kubernetes, id: &str, common_name: &str, directory: &Path) -> Self {
        fs::create_dir(directory).expect("failed to create the directory");
        let path = |name: &str| directory.join(name).display().to_string();

        let subject = if common_name.is_empty() { "/".to_owned() } else { format!("/CN={common_name}") };
        // The subject alternative name extension must be critical if the subject is empty (RFC 5280 section 4.2.1.6).
        let critical = if common_name.is_empty() { "critical," } else { "" };
        let names = format!("subjectAltName={critical}URI:{id}");
        let create_csr = ["req", "-new", "-newkey", "rsa:2048", "-nodes", "-subj", &subject, "-addext", &names];
        let usages = ["-addext", "keyUsage=critical,digitalSignature,keyEncipherment"];
        expect_openssl(&[&create_csr[..], &usages, &["-keyout", &path("tls.key"), "-out", &path("csr")]].concat());
        let csr = fs::read_to_string(path("csr")).expect("failed to read the file");

        let token = token(server, kubernetes);
        let response = vault_request(server, Some(&token), "POST", SIGN, &request(&csr, common_name, id));
        assert_eq!(response.status, 200, "{}", response.body);

        let response = response.json();
        let data = &response["data"];
        let ordered = ordered_chain(data);
        let (root, chain) = ordered.split_last().expect("the certificate chain is empty");
        let write = |name: &str, certificates: &[Der]| {
            fs::write(path(name), pem::encode_certificates(certificates)).expect("failed to write the file");
        };
        write("ca.crt", std::slice::from_ref(root));
        write("tls.crt", chain);
        write("chain", &chain[1..]);

        // cert-manager checks that the certificate matches the Secret's private key.
        let of_leaf = expect_openssl(&["x509", "-in", &path("tls.crt"), "-noout", "-pubkey"]);
        assert_eq!(of_leaf, expect_openssl(&["pkey", "-in", &path("tls.key"), "-pubout"]));

        // cert-manager schedules renewal from the certificate's expiry, which the response's `expiration` must match.
        let facts = CertificateFacts::read(chain[0].as_bytes()).expect("failed to parse the leaf certificate");
        assert_eq!((&facts.uris[..], facts.not_after.seconds()), (&[id.to_owned()][..], seconds(&data["expiration"])));
        assert_eq!((&response["lease_duration"], &response["renewable"]), (&json!(0), &json!(false)));
        let warnings = response["warnings"].to_string();
        assert!(warnings.contains("ttl 2160h exceeds the maximum certificate lifetime"), "{warnings}");
        assert_eq!(warnings.contains("does not include `web`"), !common_name.is_empty(), "{warnings}");

        let files = LeafFiles {
            identity: id.into(),
            roots: path("ca.crt"),
            chain: path("chain"),
            leaf: path("tls.crt"),
            key: path("tls.key"),
        };
        Self { files, serial: data["serial_number"].as_str().expect("the response has no serial_number").to_owned() }
    }
}

fn seconds(value: &Value) -> u64 {
    value.as_u64().expect("the value is not a number of seconds")
}

/// Orders the certificates of a response from leaf to root. cert-manager rejects them unless they form a single chain
/// without branches.
#[track_caller]
fn ordered_chain(data: &Value) -> Vec<Der> {
    let text = |value: &Value| value.as_str().expect("the PEM field is not a string").to_owned();
    let chain = data["ca_chain"].as_array().expect("the value is not a JSON array").iter().map(text);
    let texts = chain.chain([text(&data["issuing_ca"])]).collect::<Vec<_>>().join("\n");
    let mut others = pem::decode_certificates(&texts).expect("failed to decode the PEM text");
    others.sort_by(|one, other| one.as_bytes().cmp(other.as_bytes()));
    others.dedup();

    let mut ordered = pem::decode_certificates(&text(&data["certificate"])).expect("failed to decode the PEM text");
    loop {
        let last =
            CertificateFacts::read(ordered[ordered.len() - 1].as_bytes()).expect("failed to parse the certificate");
        let is_parent = |other: &Der| {
            let facts = CertificateFacts::read(other.as_bytes()).expect("failed to parse the certificate");
            facts.subject == last.issuer && facts.key_id == last.authority_key_id
        };
        let parents: Vec<usize> = (0..others.len()).filter(|position| is_parent(&others[*position])).collect();
        match parents[..] {
            [position] => ordered.push(others.remove(position)),
            [] => break,
            _ => panic!("the chain has a branch: {data}"),
        }
    }

    let root =
        CertificateFacts::read(ordered[ordered.len() - 1].as_bytes()).expect("failed to parse the root certificate");
    assert!(others.is_empty() && root.is_self_issued(), "the chain is broken: {data}");
    ordered
}

fn identity(cluster: &Cluster, service: &str) -> String {
    let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
    format!(
        "spiffe://{}/ns/default/dc/dc1/svc/{service}",
        status["TrustDomain"].as_str().expect("the status has no trust domain")
    )
}

#[test]
fn a_certificate_is_issued_and_renewed_while_the_root_is_rotated() {
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let cluster = cluster_with_auth_method(&kubernetes, &reviewer, 1);
    let server = cluster.any();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let id = identity(&cluster, "web");
    assert_eq!(vault_request(server, None, "GET", "/v1/sys/health", &Value::Null).status, 200);

    let issue =
        |name: &str, common_name| Secret::issue(server, &kubernetes, &id, common_name, &directory.path().join(name));
    let first = issue("first", "");
    assert_verified(&first.files, &first.files.roots);

    // Workloads with old and renewed certificates verify each other, each with its own `ca.crt`.
    let rotation = server.carrack(&cluster.token, &["ca", "rotate", "--format", "json"]).expect_json();
    let status = || server.client().with_token(&cluster.token).read("/v1/carrack/ca");
    wait::until("the rotation to finish", || {
        let status = status()?;
        let last = &status["LastRotation"];
        wait::holds(last["ID"] == rotation["ID"] && last["Phase"] == "finished", || status["Rotation"].to_string())
    });

    let second = issue("second", "web");
    let chain = fs::read_to_string(&second.files.chain).expect("failed to read the file");
    assert_eq!(chain.matches("BEGIN").count(), 2, "expected the issuer and a cross-signed certificate");
    for (leaf, roots) in [(&first, &second), (&second, &first)] {
        assert_verified(&leaf.files, &roots.files.roots);
    }

    // `ca.crt` holds the previous root while leaves still use it. After that root is revoked, it holds the new root.
    let ca_status = status().expect("failed to read the server's status");
    let unattended = ca_status["Roots"].to_string();
    assert!(unattended.contains(&first.serial) && !unattended.contains(&second.serial), "{unattended}");

    let former = ca_status["LastRotation"]["FormerRootID"].as_str().expect("the last rotation has no FormerRootID");
    server.carrack(&cluster.token, &["ca", "revoke", "--root", former, "--force"]).expect_output();
    let last = issue("last", "");
    assert_verified(&last.files, &last.files.roots);
    assert_ne!(
        fs::read(&last.files.roots).expect("failed to read ca.crt"),
        fs::read(&first.files.roots).expect("failed to read ca.crt")
    );

    let bundle = directory.path().join("bundle");
    let response =
        server.client().send("GET", "/v1/connect/ca/roots?pem=true", None).expect("the server did not respond");
    fs::write(&bundle, response.body).expect("failed to write the file");
    assert_verified(&second.files, &bundle.display().to_string());
}

#[test]
fn a_refusal_names_the_field_of_the_certificate_or_of_the_issuer() {
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let cluster = cluster_with_auth_method(&kubernetes, &reviewer, 1);
    let server = cluster.any();
    let web = identity(&cluster, "web");
    let db = identity(&cluster, "db");
    let token = token(server, &kubernetes);
    let key = CsrKey::generate();
    let sign = |path: &str, names: &[San<'_>]| {
        vault_request(server, Some(&token), "POST", path, &request(&csr::pem(&key.request(names)), "", ""))
    };

    let uri = San::Uri(&web);
    let write = format!("write `uris: [{web}]` in the Certificate");
    for (names, phrase) in [
        (&[uri, San::Dns("web.example.org")][..], "assign it with `carrack service names web --dns web.example.org`"),
        (&[uri, San::Dns("*.example.org")], "leave it out of `dnsNames`"),
        (&[San::Dns("web.example.org")], "is not assigned to service `web`"),
        (&[uri, San::Ip([10, 0, 0, 1])], "leave `ipAddresses` out"),
        (&[uri, San::Email("web@example.org")], "leave `emailAddresses` out"),
        (&[uri, San::Uri(&db)], &write),
        (&[San::Uri("https://example.org/web")], &write),
        (&[San::Uri(&db)], "or end the Issuer's `path` with the name of the service"),
    ] {
        assert_refused(&sign(SIGN, names), 400, phrase);
    }

    assert_refused(&sign("/v1/pki/sign/db", &[San::Uri(&db)]), 403, "lacks permission 'service:write' on \\\"db\\\"");
    assert_eq!(sign(SIGN, &[]).status, 200, "a CSR without names must get the identity from the path");
    assert_eq!(sign("/v1/pki_int/sign/web", &[uri]).status, 200, "expected the server to accept any Vault mount name");

    let csr = csr::pem(&key.request(&[uri]));
    for (body, phrase) in [
        (json!({ "csr": "" }), "`csr` is missing"),
        (json!({ "csr": "none" }), "the CSR is invalid"),
        (json!({ "csr": csr, "ttl": "soon" }), "`ttl`"),
        (json!({ "csr": csr, "format": "der" }), "pem or pem_bundle"),
        (json!({ "csr": csr, "not_after": "2040-01-01T00:00:00Z" }), "not_after"),
    ] {
        assert_refused(&vault_request(server, Some(&token), "PUT", SIGN, &body), 400, phrase);
    }

    assert_refused(&vault_request(server, Some(&token), "GET", SIGN, &Value::Null), 405, "allowed: POST, PUT");
    let tenant = server.client().with_header("X-Vault-Token", &token).with_header("X-Vault-Namespace", "team-a");
    let response = tenant.send("POST", SIGN, Some(&json!({ "csr": csr }))).expect("the server did not respond");
    assert_refused(&response, 400, "leave `namespace` out of the Issuer");

    // Invalid logins are refused with an error that explains the cause.
    assert_refused(&log_in(server, &kubernetes, "db"), 403, "the binding rules grant only the service web");
    let app_role = json!({ "role_id": "a", "secret_id": "b" });
    let no_app_role = "AppRole is not supported; in the `auth` section of the cert-manager Issuer, use `kubernetes`";
    for (path, body, status, phrase) in [
        ("/v1/auth/approle/login", app_role, 400, no_app_role),
        ("/v1/auth/kubernetes/login", json!({ "jwt": "a" }), 400, "is missing `role`"),
        ("/v1/auth/kubernetes/login", json!({ "role": "web" }), 400, "is missing `jwt`"),
        ("/v1/auth/kubernetes/login", json!({ "role": "web", "jwt": "a.b.c" }), 400, "is not a valid JWT"),
        ("/v1/auth/k8s/login", json!({ "role": "web", "jwt": "a.b.c" }), 403, "auth method \\\"k8s\\\" not found"),
    ] {
        assert_refused(&vault_request(server, None, "POST", path, &body), status, phrase);
    }

    // A revoked token is rejected, and an operator's token from `tokenSecretRef` works. Routes outside the Vault API
    // ignore `X-Vault-Token`.
    assert_eq!(vault_request(server, Some(&token), "POST", "/v1/auth/token/revoke-self", &Value::Null).status, 204);
    assert_refused(&sign(SIGN, &[uri]), 403, "has expired; log in again");
    assert_refused(&vault_request(server, None, "POST", SIGN, &json!({ "csr": csr })), 403, "anonymous token");
    assert_eq!(vault_request(server, Some(&cluster.token), "POST", SIGN, &json!({ "csr": csr })).status, 200);
    assert_eq!(vault_request(server, Some(&cluster.token), "GET", "/v1/acl/tokens", &Value::Null).status, 403);

    // While the CA is halted, the Vault health check reports `sealed`. cert-manager rechecks an issuer that is not
    // ready, whereas it waits an hour after a failed request.
    server.carrack(&cluster.token, &["ca", "halt"]).expect_output();
    assert_eq!(vault_request(server, None, "GET", "/v1/sys/health", &Value::Null).json()["sealed"], true);
    assert_refused(
        &vault_request(server, Some(&cluster.token), "POST", SIGN, &json!({ "csr": csr })),
        503,
        "issuing is halted",
    );
}

#[test]
fn a_refusal_names_is_ca_and_common_name() {
    /// The DER of a key usage extension with `digitalSignature`, `keyEncipherment` and `keyCertSign`.
    const CA_KEY_USAGE: [u8; 13] = [0x30, 11, 6, 3, 0x55, 0x1d, 0x0f, 4, 4, 3, 2, 2, 0xa4];

    let cluster = Cluster::form(1);
    let key = CsrKey::generate();

    for (extension, common_name, phrase) in [
        (CA_KEY_USAGE.to_vec(), "", "remove `isCA`"),
        (csr::alternative_names(&[]), "web", "leave it out of `dnsNames` and `commonName`"),
        (csr::alternative_names(&[]), "My App", "the common name must be absent"),
    ] {
        let body = request(&csr::pem(&key.request_with(&key.spki(), &[extension])), common_name, "");
        assert_refused(&vault_request(cluster.any(), Some(&cluster.token), "POST", SIGN, &body), 400, phrase);
    }
}

#[test]
fn health_distinguishes_the_leader_followers_and_a_server_without_quorum() {
    let mut cluster = Cluster::form(3);
    let leader = cluster.leader();
    let followers = cluster.followers();
    let health = |server: &Server, query: &str| {
        let response = vault_request(server, None, "GET", &format!("/v1/sys/health{query}"), &Value::Null);
        (response.status, response.json())
    };
    // Older cert-manager versions send this health check query, and expect a success status in every state.
    let legacy_query = "?uninitcode=299&sealedcode=299&standbycode=299&drsecondarycode=299&performancestandbycode=299";

    wait::until("the leader to report active and the followers standby", || {
        let states = cluster.servers.iter().map(|server| {
            let (status, body) = health(server, "");
            assert_eq!(body["initialized"], true);
            (server.name == leader, status, body["standby"] == true)
        });
        let states: Vec<_> = states.collect();
        let is_expected = |(is_leader, status, is_standby): &(bool, u16, bool)| {
            if *is_leader { (*status, *is_standby) == (200, false) } else { (*status, *is_standby) == (429, true) }
        };
        wait::holds(states.iter().all(is_expected), || format!("{states:?}"))
    });

    let follower = cluster.server(&followers[0]);
    assert_eq!(health(follower, "?standbyok=true&perfstandbyok=true").0, 200);
    assert_eq!(health(follower, legacy_query).0, 299);
    assert_refused(
        &vault_request(follower, None, "GET", "/v1/sys/health?standbycode=7", &Value::Null),
        400,
        "standbycode",
    );

    for name in [&leader, &followers[1]] {
        cluster.server(name).kill();
    }
    let follower = cluster.server(&followers[0]);
    wait::until("the server without quorum to report sealed", || {
        let (status, body) = health(follower, "");
        wait::holds(status == 503 && body["sealed"] == true, || format!("{status} {body}"))
    });
    assert_eq!(health(follower, legacy_query).0, 299);
}
