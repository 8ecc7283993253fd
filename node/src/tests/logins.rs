//! Logins: a workload exchanges a JWT that its platform signed for an ACL token.

use axum::{Router, routing::get};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use rcgen::{KeyPair, PublicKeyData};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::datacenter::Datacenter;

/// A mock platform that signs JWTs for its workloads.
struct Platform {
    key: KeyPair,
    now: i64,
}

impl Platform {
    /// Creates a platform whose clock is set to the datacenter's cluster time.
    fn new(datacenter: &Datacenter) -> Self {
        let now = datacenter.server.context().replica.cluster_time().seconds();
        Self { key: KeyPair::generate().unwrap(), now: i64::try_from(now).unwrap() }
    }

    fn key_set(&self, id: &str) -> Value {
        // An uncompressed point: 4, x, y.
        let point = self.key.der_bytes();
        let part = |from: usize| URL_SAFE_NO_PAD.encode(&point[from..from + 32]);
        let other = json!({ "kty": "new-kind", "kid": "later" });
        json!({ "keys": [other, { "kty": "EC", "crv": "P-256", "kid": id, "use": "sig", "alg": "ES256", "x": part(1), "y": part(33) }] })
    }

    /// Signs a Kubernetes service account token.
    fn token(&self, id: &str, namespace: &str, account: &str, expires_in: i64) -> String {
        let now = self.now;
        let claims = json!({
            "iss": "https://kubernetes.default.svc", "aud": ["carrack"], "iat": now + expires_in.min(0) - 10, "exp": now + expires_in,
            "sub": format!("system:serviceaccount:{namespace}:{account}"),
            "kubernetes.io": { "namespace": namespace, "serviceaccount": { "name": account } },
        });
        self.sign(id, &claims)
    }

    fn sign(&self, id: &str, claims: &Value) -> String {
        let header = Header { kid: Some(id.into()), ..Header::new(Algorithm::ES256) };
        encode(&header, claims, &EncodingKey::from_ec_pem(self.key.serialize_pem().as_bytes()).unwrap()).unwrap()
    }

    /// Serves its key set on loopback.
    async fn serve(&self, id: &str) -> String {
        let keys = self.key_set(id).to_string();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();

        let document =
            json!({ "issuer": format!("http://{address}"), "jwks_uri": format!("http://{address}/openid/v1/jwks") });
        let router = Router::new()
            .route("/openid/v1/jwks", get(keys))
            .route("/.well-known/openid-configuration", get(document.to_string()));

        tokio::spawn(async move { axum::serve(listener, router).await });
        format!("http://{address}/openid/v1/jwks")
    }
}

/// The definition of a JWT auth method for a Kubernetes cluster.
fn kubernetes(url: &str) -> Value {
    json!({ "Name": "kubernetes", "Type": "jwt", "Config": {
        "JWKSURL": url, "BoundIssuer": "https://kubernetes.default.svc", "BoundAudiences": ["carrack"],
        "ClaimMappings": { "/kubernetes.io/namespace": "namespace", "/kubernetes.io/serviceaccount/name": "account" },
    }})
}

async fn rule(datacenter: &Datacenter, body: Value) -> Value {
    datacenter.put("/v1/acl/binding-rule").managed().json(&body).ok().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_selector_does_not_match_after_its_claim_mapping_is_removed() {
    let datacenter = Datacenter::begin().await;
    let platform = Platform::new(&datacenter);
    let mut method = kubernetes(&platform.serve("k1").await);
    datacenter.put("/v1/acl/auth-method").managed().json(&method).ok().await;
    let selector = "value.namespace != sandbox or value.account == admin";
    rule(
        &datacenter,
        json!({ "AuthMethod": "kubernetes", "BindType": "service", "BindName": "web", "Selector": selector }),
    )
    .await;

    let login = async |namespace, account| {
        let body = json!({ "AuthMethod": "kubernetes", "BearerToken": platform.token("k1", namespace, account, 600) });
        datacenter.ask("POST", "/v1/acl/login").json(&body).send().await.status
    };
    assert_eq!([login("shop", "web").await, login("sandbox", "web").await], [200, 403]);

    method["Config"]["ClaimMappings"] = json!({ "/kubernetes.io/serviceaccount/name": "account" });
    datacenter.put("/v1/acl/auth-method").managed().json(&method).ok().await;
    assert_eq!([login("sandbox", "admin").await, login("sandbox", "web").await], [200, 403]);
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_logs_in_with_a_service_account_token_and_gets_its_service_leaf() {
    let datacenter = Datacenter::begin().await;
    let platform = Platform::new(&datacenter);
    let url = platform.serve("k1").await;

    let method = datacenter.put("/v1/acl/auth-method").managed().json(&kubernetes(&url)).ok().await;
    assert_eq!((&method["Type"], &method["Config"]["JWKSURL"]), (&json!("jwt"), &json!(url)));
    // An upsert, as Consul's is.
    assert_eq!(datacenter.put("/v1/acl/auth-method").managed().json(&method).ok().await, method);
    let listed = datacenter.get("/v1/acl/auth-methods").managed().ok().await;
    assert_eq!((listed[0]["Name"].as_str(), listed[0].get("Config")), (Some("kubernetes"), None));

    let login = |token: String| {
        let body = json!({ "AuthMethod": "kubernetes", "BearerToken": token, "Meta": { "pod": "web-1" } });
        // A token in the header is ignored, because Consul's CLI always sends its configured token.
        datacenter.ask("POST", "/v1/acl/login").token("11111111-2222-3333-4444-555555555555").json(&body)
    };
    let refused = login(platform.token("k1", "shop", "web", 600)).expect(403).await;
    assert_eq!((refused.code(), refused.reason()), ("permission_denied", "no_binding_rule"));
    assert!(refused.text.contains("`carrack acl binding-rule test --method kubernetes"), "{}", refused.text);

    let service = json!({
        "AuthMethod": "kubernetes", "BindType": "service", "BindName": "${value.account}", "Selector": "value.namespace == shop",
    });
    let service = rule(&datacenter, service).await;
    let created = login(platform.token("k1", "shop", "web", 600)).ok().await;
    assert_eq!(
        (&created["ServiceIdentities"], &created["Local"], &created["AuthMethod"], &created["Description"]),
        (
            &json!([{ "ServiceName": "web" }]),
            &json!(true),
            &json!("kubernetes"),
            &json!("token created via login: {\"pod\":\"web-1\"}")
        )
    );
    assert!(created["ExpirationTime"].is_string());

    let secret = created["SecretID"].as_str().unwrap();
    datacenter.get("/v1/agent/connect/ca/leaf/web").token(secret).expect(200).await;
    datacenter.get("/v1/agent/connect/ca/leaf/api").token(secret).expect(403).await;

    let listed = datacenter.get("/v1/acl/tokens?authmethod=kubernetes").managed().ok().await;
    assert_eq!(listed.as_array().map(Vec::len), Some(1));
    let filter = "filter=AuthMethod==kubernetes+and+ServiceIdentities+is+not+empty";
    assert_eq!(datacenter.get(&format!("/v1/acl/tokens?{filter}")).managed().ok().await, listed);
    let others = datacenter.get("/v1/acl/tokens?filter=AuthMethod+is+empty").managed().ok().await;
    assert_eq!(others.as_array().map(Vec::len), Some(2), "expected the anonymous token and the bootstrap token");
    datacenter.get("/v1/acl/tokens?filter=Authmethod+is+empty").managed().expect(400).await;

    // A login token can be updated, but not cloned or created directly.
    let path = format!("/v1/acl/token/{}", created["AccessorID"].as_str().unwrap());
    let mut read = datacenter.get(&path).managed().ok().await;
    read["Description"] = json!("noted");
    assert_eq!(datacenter.put(&path).managed().json(&read).ok().await["Description"], "noted");
    datacenter.put(&format!("{path}/clone")).managed().json(&json!({})).expect(400).await;
    datacenter.put("/v1/acl/token").managed().json(&json!({ "AuthMethod": "kubernetes" })).expect(400).await;

    // The binding test agrees with a real login.
    let body = json!({ "AuthMethod": "kubernetes", "BearerToken": platform.token("k1", "other", "web", 600) });
    let tested = datacenter.ask("POST", "/v1/carrack/acl/binding-test").managed().json(&body).ok().await;
    assert_eq!(tested["Proven"]["value"], json!({ "namespace": "other", "account": "web" }));
    let reason = "the rule's selector does not match this login";
    assert_eq!(tested["Rules"], json!([{ "ID": service["ID"], "Gives": null, "WhyNot": reason }]));
    login(platform.token("k1", "other", "web", 600)).expect(403).await;

    assert_eq!(datacenter.ask("POST", "/v1/acl/logout").token(secret).ok().await, json!(true));
    datacenter.get("/v1/agent/connect/ca/leaf/web").token(secret).expect(403).await;
    datacenter.ask("POST", "/v1/acl/logout").managed().expect(403).await;

    // Deleting an auth method deletes its rules and tokens.
    let again = login(platform.token("k1", "shop", "web", 600)).ok().await;
    datacenter.delete("/v1/acl/auth-method/kubernetes").managed().ok().await;
    datacenter.get("/v1/agent/connect/ca/leaf/web").token(again["SecretID"].as_str().unwrap()).expect(403).await;
    assert_eq!(datacenter.get("/v1/acl/binding-rules").managed().ok().await, json!([]));
    let gone = login(platform.token("k1", "shop", "web", 600)).expect(403).await;
    gone.assert_error("acl_not_found", "kubernetes");
    assert_eq!(gone.reason(), "auth_method_not_found");

    // The error does not echo a secret that was pasted as the auth method's name.
    let secret = "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6";
    let body = json!({ "AuthMethod": secret, "BearerToken": "x.y.z" });
    for path in
        ["/v1/acl/login", "/v1/carrack/agent-login", "/v1/carrack/pod-agent-login", &format!("/v1/auth/{secret}/login")]
    {
        let body = if path.contains("/v1/auth/") { json!({ "jwt": "x.y.z", "role": "x" }) } else { body.clone() };
        let refused = datacenter.ask("POST", path).json(&body).expect(403).await.text;
        assert!(refused.contains("36 characters, not repeated here") && !refused.contains(secret), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn login_rejects_a_jwt_with_invalid_signature_expiry_audience_or_issuer() {
    let datacenter = Datacenter::begin().await;
    let platform = Platform::new(&datacenter);
    let stranger = Platform::new(&datacenter);
    let url = platform.serve("k1").await;
    datacenter.put("/v1/acl/auth-method").managed().json(&kubernetes(&url)).ok().await;
    rule(&datacenter, json!({ "AuthMethod": "kubernetes", "BindType": "service", "BindName": "web" })).await;

    let login = |token: String| {
        datacenter.ask("POST", "/v1/acl/login").json(&json!({ "AuthMethod": "kubernetes", "BearerToken": token }))
    };
    login(platform.token("k1", "shop", "web", 600)).expect(200).await;

    let good = platform.token("k1", "shop", "web", 600);
    let (signed, signature) = good.rsplit_once('.').unwrap();
    let parts: Vec<&str> = signed.split('.').collect();
    let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
    let shared = URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256","kid":"k1"}"#);
    for (token, status, reason) in [
        (stranger.token("k1", "shop", "web", 600), 403, "the token's signature is invalid"),
        (stranger.token("k2", "shop", "web", 600), 403, "the token's key ID (kid) `k2` is not in the key set"),
        (platform.token("k1", "shop", "web", -3600), 403, "the JWT expired at"),
        (format!("{none}.{}.", parts[1]), 400, "is not a valid JWT"),
        (format!("{shared}.{}.{signature}", parts[1]), 403, "the token is signed with HS256"),
        ("no token".into(), 400, "is not a valid JWT"),
        ("a".repeat(20_000), 400, "more than 16384 bytes"),
    ] {
        let refused = login(token.clone()).expect(status).await.text;
        assert!(refused.contains(reason) && !refused.contains(&token), "{refused}");
    }

    // A valid signature is not enough if the audience or issuer differs.
    for (setting, other, reason) in [
        ("BoundAudiences", json!(["vault"]), "the JWT matches none of the audiences vault"),
        ("BoundIssuer", json!("https://elsewhere.example"), "the JWT's issuer is not https://elsewhere.example"),
    ] {
        let mut method = kubernetes(&url);
        method["Config"][setting] = other;
        datacenter.put("/v1/acl/auth-method").managed().json(&method).ok().await;
        let refused = login(good.clone()).expect(403).await.text;
        assert!(refused.contains(reason), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_binds_the_issuer_and_only_discovery_accepts_any_audience() {
    let datacenter = Datacenter::begin().await;
    let platform = Platform::new(&datacenter);
    let url = platform.serve("k1").await;
    let issuer = url.trim_end_matches("/openid/v1/jwks");
    let put = |config: Value| {
        datacenter.put("/v1/acl/auth-method").managed().json(&json!({ "Name": "m", "Type": "jwt", "Config": config }))
    };
    let login = |mut claims: Value| {
        (claims["aud"], claims["iat"], claims["exp"]) =
            (json!("other"), json!(platform.now), json!(platform.now + 600));
        let body = json!({ "AuthMethod": "m", "BearerToken": platform.sign("k1", &claims) });
        datacenter.ask("POST", "/v1/acl/login").json(&body)
    };

    put(json!({ "OIDCDiscoveryURL": format!("{issuer}/") })).ok().await;
    rule(&datacenter, json!({ "AuthMethod": "m", "BindType": "service", "BindName": "web" })).await;
    login(json!({ "iss": issuer })).ok().await;
    for claims in [json!({}), json!({ "iss": format!("{issuer}/") }), json!({ "iss": format!("{issuer}/tenant") })] {
        let refused = login(claims).expect(403).await.text;
        assert!(refused.contains("the JWT's issuer is not"), "{refused}");
    }

    put(json!({ "OIDCDiscoveryURL": issuer, "BoundIssuer": "https://sts.example" })).ok().await;
    login(json!({ "iss": "https://sts.example" })).ok().await;
    login(json!({ "iss": issuer })).expect(403).await;

    put(json!({ "JWKSURL": url })).ok().await;
    let refused = login(json!({})).expect(403).await.text;
    assert!(refused.contains("no BoundAudiences"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_auth_methods_and_binding_rules_are_rejected_on_write() {
    let datacenter = Datacenter::begin().await;
    let put = |path: &str, body: &Value| datacenter.put(path).managed().json(body);
    let method = |config: Value| json!({ "Name": "m", "Type": "jwt", "Config": config });
    let public_key = KeyPair::generate().unwrap().public_key_pem();

    for (body, reason) in [
        (method(json!({})), "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set"),
        (method(json!({ "JWKSURL": "http://keys.example/jwks" })), "the URL must begin with https://"),
        (method(json!({ "JWTValidationPubKeys": ["none"] })), "JWTValidationPubKeys"),
        (
            method(json!({ "JWTValidationPubKeys": [public_key], "JWTSupportedAlgs": ["HS256"] })),
            "is not supported; use one of RS256",
        ),
        (json!({ "Name": "m", "Type": "ldap", "Config": {} }), "unknown Type \"ldap\""),
        (
            json!({ "Name": "m", "Type": "jwt", "MaxTokenTTL": "5s", "Config": {} }),
            "MaxTokenTTL must be from 1m to 24h",
        ),
    ] {
        let refused = put("/v1/acl/auth-method", &body).expect(400).await.text;
        assert!(refused.contains(reason), "{refused}");
    }

    put("/v1/acl/auth-method", &json!({ "Name": "m", "Type": "aws-iam", "Config": {} })).expect(501).await;
    let refused =
        put("/v1/acl/auth-method", &json!({ "Name": "m", "Type": "kubernetes", "Config": {} })).expect(400).await;
    assert!(refused.text.contains("Host is required"), "{}", refused.text);

    // Ansible capitalizes the setting names this way.
    let config = json!({ "Jwtvalidationpubkeys": [public_key], "Claimmappings": { "svc": "service" } });
    put("/v1/acl/auth-method", &method(config)).ok().await;

    let rule = |kind: &str, name: &str, selector: &str| json!({ "AuthMethod": "m", "BindType": kind, "BindName": name, "Selector": selector });
    for (body, reason) in [
        (rule("team", "a", ""), "unknown BindType \"team\""),
        (rule("service", "${value.x}", ""), "invalid BindName: unknown variable accessed: value.x"),
        (rule("service", "${value.service", ""), "invalid BindName"),
        (rule("service", "a", "value.service = a"), "Selector is invalid: unexpected character `=`"),
        (rule("service", "a", "value.svc == a"), "Selector is invalid: unknown variable accessed: value.svc"),
        (
            json!({ "AuthMethod": "x", "BindType": "service", "BindName": "a" }),
            "cannot find auth method with name \"x\"",
        ),
    ] {
        let refused = put("/v1/acl/binding-rule", &body).expect(400).await.text;
        assert!(refused.contains(reason), "{refused}");
    }

    let created = put("/v1/acl/binding-rule", &rule("service", "${value.service}", "")).ok().await;
    let path = format!("/v1/acl/binding-rule/{}", created["ID"].as_str().unwrap());
    let changed = put(&path, &rule("role", "shop", "value.service != \"\"")).ok().await;
    assert_eq!((&changed["BindType"], &changed["CreateIndex"]), (&json!("role"), &created["CreateIndex"]));
    assert_eq!(datacenter.get("/v1/acl/binding-rules?authmethod=m").managed().ok().await, json!([changed]));

    assert_eq!(datacenter.delete(&path).managed().ok().await, json!(true));
    datacenter.get(&path).managed().expect(404).await;
}

/// As in Consul, the first matching rule selects the token's namespace.
#[tokio::test(flavor = "multi_thread")]
async fn namespace_rules_select_the_namespace_of_a_login_token() {
    let datacenter = Datacenter::begin().await;
    let platform = Platform::new(&datacenter);
    let url = platform.serve("k1").await;
    datacenter.put("/v1/namespace").managed().json(&json!({ "Name": "team-shop" })).ok().await;
    let put = |rules: Value| {
        let mut method = kubernetes(&url);
        method["NamespaceRules"] = rules;
        datacenter.put("/v1/acl/auth-method").managed().json(&method)
    };

    for (rules, reason) in [
        (json!([{ "Selector": "value.namespace ==", "BindNamespace": "x" }]), "Selector is invalid"),
        (json!([{ "Selector": "value.team == x", "BindNamespace": "x" }]), "unknown variable accessed: value.team"),
        (json!([{ "BindNamespace": "${value.team}" }]), "invalid BindNamespace"),
        (json!([{ "Selector": "value.namespace == x" }]), "lacks its BindNamespace"),
    ] {
        let refused = put(rules).expect(400).await.text;
        assert!(refused.contains(reason), "{reason}: {refused}");
    }

    let rules = json!([
        { "Selector": "value.namespace == shop", "BindNamespace": "team-${value.namespace}" },
        { "Selector": "value.namespace == lost", "BindNamespace": "nowhere" },
    ]);
    assert_eq!(put(rules.clone()).ok().await["NamespaceRules"], rules);
    rule(&datacenter, json!({ "AuthMethod": "kubernetes", "BindType": "service", "BindName": "${value.account}" }))
        .await;

    let login = |namespace: &str| {
        let token = platform.token("k1", namespace, "web", 600);
        datacenter.ask("POST", "/v1/acl/login").json(&json!({ "AuthMethod": "kubernetes", "BearerToken": token }))
    };
    assert_eq!(login("shop").ok().await["Namespace"], "team-shop");
    assert_eq!(login("other").ok().await.get("Namespace"), None, "the token belongs to `default` if no rule matches");
    login("lost").expect(403).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn binding_rule_warns_if_it_can_lock_out_another_namespace() {
    let datacenter = Datacenter::begin().await;
    datacenter.put("/v1/namespace").managed().json(&json!({ "Name": "team-b" })).ok().await;
    let bind = |name: &str| {
        let body =
            json!({ "AuthMethod": "unix", "Selector": "unix.uid == 1", "BindType": "service", "BindName": name });
        rule(&datacenter, body)
    };

    let stock = bind("Stock").await;
    assert_eq!((stock.get("Warning"), bind("orders").await.get("Warning")), (None, None));

    let cart = bind("team-b/cart").await;
    let warning = cart["Warning"].as_str().unwrap_or_default();
    for word in ["`team-b`", "`default`", "matches both rules fails", "unix.user"] {
        assert!(warning.contains(word), "{cart}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_without_bound_audiences_is_reported_when_written_and_in_status() {
    let datacenter = Datacenter::begin().await;
    for (audiences, is_reported) in [(json!([]), true), (json!("carrack"), false)] {
        // Keys are fetched only for a login.
        let config = json!({ "OIDCDiscoveryURL": "https://issuer.invalid", "BoundAudiences": audiences });
        let method = json!({ "Name": "oidc", "Type": "jwt", "Config": config });

        let written = datacenter.put("/v1/acl/auth-method").managed().json(&method).ok().await;
        let status = datacenter.get("/v1/carrack/status").managed().ok().await;
        for text in [&written["Warning"], &status["Problems"]] {
            assert_eq!(text.to_string().contains("no BoundAudiences"), is_reported, "{text}");
        }
    }
}
