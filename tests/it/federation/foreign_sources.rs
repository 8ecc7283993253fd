//! Intentions whose source is an identity of a federated trust domain, as `authorize` and ext_authz enforce them.

mod agreement;

use std::fs;

use carrack_proto::envoy_auth::{
    AttributeContext, CheckRequest, HttpRequest, Peer, Request, authorization_client::AuthorizationClient,
};
use carrack_tests::{agent::Agent, cluster::Cluster, http::runtime, leaf::LeafFiles, socket, wait};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::getuid;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::transport::Channel;

const AUTHORIZE: &str = "/v1/agent/connect/authorize";
const PARTNER_API: &str = "spiffe://partner.test/ns/default/dc/dc1/svc/api";
const PARTNER_ACCOUNT: &str = "spiffe://partner.test/ns/shop/sa/api";
const PARTNER_WORKLOAD: &str = "spiffe://partner.test/billing";
const PARTNERS: [&str; 3] = [PARTNER_API, PARTNER_ACCOUNT, PARTNER_WORKLOAD];

/// The trust domain `ours.test`, which trusts `partner.test`, with an agent that proxies for `web`.
struct Federation {
    ours: Cluster,
    partner: Cluster,
    agent: Agent,
    channel: Channel,
    directory: TempDir,
}

impl Federation {
    fn form(default_policy: &str) -> Self {
        let ours = Cluster::builder(1)
            .flags(&["--trust-domain", "ours.test", "--default-intention-policy", default_policy])
            .form();
        let partner = Cluster::builder(1).flags(&["--trust-domain", "partner.test"]).form();
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let bundle = directory.path().join("partner.json");
        let socket = directory.path().join("agent.sock");

        fs::write(&bundle, partner.carrack(&["bundle", "show"]).expect_output())
            .expect("failed to save the trust bundle");
        ours.carrack(&["bundle", "set", "partner.test", &bundle.display().to_string()]).expect_output();

        let selector = format!("unix.uid == {}", getuid().as_raw());
        let rule = ["--method", "unix", "--selector", &selector, "--bind-type", "service", "--bind-name", "web"];
        ours.carrack(&[&["acl", "binding-rule", "create"], &rule[..]].concat()).expect_output();

        let mut agent = Agent::new("n1", directory.path());
        agent.flags = vec!["--listen-socket".into(), socket.display().to_string()];
        agent.start(Some(&ours.agent_token("n1")));
        agent.wait_until_ready();

        // The agent binds its socket after it starts its HTTP listener.
        let channel = wait::until("the agent's socket", || {
            runtime().block_on(socket::connect(&socket)).map_err(|error| format!("{error:?}"))
        });

        Self { ours, partner, agent, channel, directory }
    }

    fn run(&self, line: &str) -> String {
        self.ours.carrack(&line.split(' ').collect::<Vec<_>>()).expect_output()
    }

    /// The decisions of the server's and the agent's `authorize`.
    fn authorize(&self, request: &Value) -> [bool; 2] {
        [self.ours.any().client(), self.agent.client()].map(|client| {
            let response = client.with_token(&self.ours.token).send("POST", AUTHORIZE, Some(request));
            let response = response.expect("the HTTP request failed");
            assert_eq!(response.status, 200, "{}", response.body);
            response.json()["Authorized"] == true
        })
    }

    fn ext_authz(&self, client: &str, http: Option<HttpRequest>) -> Result<bool, String> {
        self.ext_authz_with_leaf(client, "", http)
    }

    /// Asks ext_authz whether `client` is allowed. `certificate` is the client's leaf as URL-encoded PEM.
    fn ext_authz_with_leaf(&self, client: &str, certificate: &str, http: Option<HttpRequest>) -> Result<bool, String> {
        let attributes = AttributeContext {
            source: Some(Peer { principal: client.into(), certificate: certificate.into() }),
            request: Some(Request { http }),
            ..AttributeContext::default()
        };

        let mut stub = AuthorizationClient::new(self.channel.clone());
        let response = runtime().block_on(stub.check(CheckRequest { attributes: Some(attributes) }));
        let response = response.map_err(|status| status.to_string())?.into_inner();

        let status = response.status.expect("the ext_authz response has no status");
        Ok(status.code == 0)
    }

    /// Waits until `ext_authz` decides as `expected`, then checks that `authorize` and the CLI agree.
    #[track_caller]
    fn expect(&self, client: &str, expected: bool) {
        wait::until("ext_authz to decide as expected", || {
            wait::holds(self.ext_authz(client, None)? == expected, || {
                format!("{client} should have allowed={expected}")
            })
        });
        assert_eq!(self.authorize(&json!({ "Target": "web", "ClientCertURI": client })), [expected; 2], "{client}");

        let source = client.strip_prefix("spiffe://ours.test/ns/default/dc/dc1/svc/").unwrap_or(client);
        for command in ["check", "explain"] {
            let response = self.ours.carrack(&["intention", command, source, "web", "--format", "json"]).expect_json();
            assert_eq!(response["Allowed"], expected, "{command} {client}");
        }
    }
}

#[test]
fn only_an_intention_with_the_full_id_admits_a_partner() {
    let federation = Federation::form("allow");
    for source in ["*", "*/*", "api"] {
        federation.run(&format!("intention create --allow {source} web"));
    }
    federation.expect("spiffe://ours.test/ns/default/dc/dc1/svc/api", true);

    for (index, client) in PARTNERS.into_iter().enumerate() {
        federation.expect(client, false);
        federation.run(&format!("intention create --allow {client} web"));
        federation.expect(client, true);
        PARTNERS[index + 1..].iter().for_each(|other| federation.expect(other, false));
    }

    federation.expect("spiffe://partner.test/ns/default/dc/dc2/svc/api", false);
    assert_eq!(federation.ext_authz("spiffe://stranger.test/billing", None), Ok(false));
    let unknown_path = json!({ "Target": "web", "ClientCertURI": "spiffe://stranger.test/billing" });
    for client in [federation.ours.any().client(), federation.agent.client()] {
        let response = client.with_token(&federation.ours.token).send("POST", AUTHORIZE, Some(&unknown_path));
        assert_eq!(response.expect("the HTTP request failed").status, 400);
    }
    assert!(federation.run("intention list").contains(PARTNER_WORKLOAD));

    // Deleting the partner's trust bundle keeps the intentions, but all of the partner's clients are now denied.
    federation.run("bundle delete partner.test");
    PARTNERS.iter().for_each(|client| federation.expect(client, false));
    federation.run(&format!("intention delete {PARTNER_WORKLOAD} web"));
    assert!(!federation.run("intention list").contains(PARTNER_WORKLOAD));
}

#[test]
fn a_source_that_could_never_match_is_refused_with_the_remedy() {
    let federation = Federation::form("deny");
    for (source, destination, remedy) in [
        ("spiffe://stranger.test/billing", "web", "carrack bundle federate"),
        ("spiffe://ours.test/billing", "web", "use the plain service name"),
        ("spiffe://partner.test", "web", "add the path"),
        ("spiffe://partner.test/*", "web", "name each identity in full"),
        ("api", PARTNER_WORKLOAD, "is not a valid service name"),
    ] {
        let created = federation.ours.carrack(&["intention", "create", "--allow", source, destination]);
        let error = created.output_or_reason().expect_err(source);
        assert!(error.contains(remedy), "{error}");
    }
}

#[test]
fn a_partners_chain_must_lead_to_the_partners_own_bundle() {
    let federation = Federation::form("deny");
    federation.run(&format!("intention create --allow {PARTNER_API} web"));
    federation.expect(PARTNER_API, true);

    let impostor = Cluster::builder(1).flags(&["--trust-domain", "partner.test"]).form();
    for (issuer, expected) in [(&federation.partner, true), (&impostor, false)] {
        let leaf = LeafFiles::generate(issuer, "api", &federation.directory.path().join(expected.to_string()));
        let chain = fs::read_to_string(leaf.leaf).expect("failed to read the leaf file");
        let request = json!({ "Target": "web", "ClientCertURI": PARTNER_API, "ClientCert": chain });
        assert_eq!(federation.authorize(&request), [expected; 2]);
    }
}

/// Envoy verifies a certificate only during the handshake, and a SPIRE leaf has no intermediate that would trigger a
/// check in the agent.
#[test]
fn ext_authz_verifies_a_partners_leaf_that_was_presented_without_intermediates() {
    let federation = Federation::form("deny");
    federation.run(&format!("intention create --allow {PARTNER_API} web"));
    federation.expect(PARTNER_API, true);

    let files = LeafFiles::generate(&federation.partner, "api", federation.directory.path());
    let chain = fs::read_to_string(files.leaf).expect("failed to read the leaf file");
    let leaf = chain.split_inclusive("-----END CERTIFICATE-----\n").next().expect("the chain has no certificate");
    let encode = |pem: &str| utf8_percent_encode(pem, NON_ALPHANUMERIC).to_string();

    // A leaf without intermediates does not chain to the partner's root, so it is denied. A request without the
    // `x-forwarded-client-cert` header is allowed, because the proxy may have omitted the intermediates.
    for (presented, expected) in [(Some(chain.as_str()), true), (Some(leaf), false), (None, true)] {
        let header = presented.map(|pem| ("x-forwarded-client-cert".into(), format!("Chain=\"{}\"", encode(pem))));
        let method = "GET".into();
        let path = "/".into();
        let headers = header.into_iter().collect();
        let http = HttpRequest { method, path, headers, ..HttpRequest::default() };
        assert_eq!(federation.ext_authz_with_leaf(PARTNER_API, &encode(leaf), Some(http)), Ok(expected));
    }
}

#[test]
fn traffic_reports_and_suggestions_name_a_partner_by_its_full_id() {
    let federation = Federation::form("allow");
    // Our trust domain has no namespace `shop`.
    let partner_shop = "spiffe://partner.test/ns/shop/dc/dc1/svc/api";
    let stranger = "spiffe://stranger.test/ns/default/dc/dc1/svc/api";
    for client in [PARTNER_API, partner_shop, stranger, PARTNER_WORKLOAD] {
        federation.expect(client, false);
    }

    let edges = wait::until("the agent's report", || {
        let edges = federation.ours.carrack(&["edges", "--format", "json"]).expect_json();
        wait::holds(edges.as_array().is_some_and(|edges| edges.len() == 3), || edges.to_string()).map(|()| edges)
    });
    for (edge, source) in
        edges.as_array().expect("the edges are not a JSON array").iter().zip([PARTNER_API, partner_shop, stranger])
    {
        assert_eq!((&edge["Source"], &edge["AllowedNow"]), (&json!(source), &json!(false)));
    }

    assert!(!federation.run("intention suggest").contains("create"));
    let suggested = [PARTNER_API, partner_shop].map(|id| format!("carrack intention create --allow {id} web\n"));
    assert_eq!(federation.run("intention suggest --denied"), suggested.concat());

    let metrics = federation.agent.client().send("GET", "/metrics", None).expect("failed to read the metrics").body;
    assert!(metrics.contains(&format!("carrack_agent_flows_total{{source=\"{PARTNER_WORKLOAD}\"")), "{metrics}");
}
