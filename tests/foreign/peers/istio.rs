//! Istio's `pilot-agent` gets certificates as in docs/guides/linkerd-istio.md, and serves them to Envoy. A static Envoy
//! configuration replaces istiod, and a mock API server reviews the tokens.

mod pod;

use std::{fs, net::SocketAddr};

use carrack_tests::{
    cluster::Cluster, kubernetes::Kubernetes, ports::free_address, roots, server::Start, steady::SteadyLoad, wait,
};
use serde_json::json;

use self::pod::Pod;
use super::required_program;
use crate::{envoy::get, isolation};

/// Environment variables of a sidecar, as in Istio's `proxyMetadata`.
type Settings = [(&'static str, &'static str)];

/// Renews every three seconds, without the risk that a certificate expires on a busy machine.
const FREQUENT_RENEWAL: &Settings = &[
    ("SECRET_TTL", "10m"),
    ("SECRET_GRACE_PERIOD_RATIO", "0.995"),
    ("SECRET_GRACE_PERIOD_RATIO_JITTER", "0"),
    ("ECC_SIGNATURE_ALGORITHM", "ECDSA"),
];

/// One server with an Istio listener, and its Kubernetes cluster.
struct Datacenter {
    cluster: Cluster,
    kubernetes: Kubernetes,
    address: SocketAddr,
    server_ca: String,
}

impl Datacenter {
    fn primary() -> Self {
        Self::primary_with(&[])
    }

    fn primary_with(settings: &[&str]) -> Self {
        Self::form(|flags| {
            Cluster::builder(1).flags(&[flags, settings, &["--trust-domain", "cluster.local"]].concat()).form()
        })
    }

    fn form(form_cluster: impl FnOnce(&[&str]) -> Cluster) -> Self {
        let address = free_address();
        let cluster = form_cluster(&["--listen-istio", &address.to_string()]);
        let server_ca = fs::read_to_string(cluster.any().data_directory().join("server-ca.pem"));

        let (kubernetes, reviewer) = Kubernetes::with_reviewer();
        kubernetes.create_account("shop", "api");

        let host = kubernetes.address.to_string();
        let config = json!({ "Host": host, "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer });
        let method = json!({ "Name": "k8s", "Type": "kubernetes", "Config": config });
        let client = cluster.client();
        let created = client.send("PUT", "/v1/acl/auth-method", Some(&method)).expect("the server did not respond");
        assert_eq!(created.status, 200, "{}", created.body);

        Self { cluster, kubernetes, address, server_ca: server_ca.expect("failed to read server-ca.pem") }
    }

    #[track_caller]
    fn run(&self, arguments: &[&str]) -> String {
        self.cluster.carrack(arguments).expect_output()
    }

    #[track_caller]
    fn wait_for_text(&self, arguments: &[&str], expected: &str) {
        wait::until(expected, || {
            let result = self.cluster.carrack(arguments);
            let output = result.errors + &result.output;
            wait::holds(output.contains(expected), || output.clone())
        });
    }

    #[track_caller]
    fn wait_until_healthy(&self) {
        wait::until("a healthy status", || self.cluster.carrack(&["status", "--quiet"]).output_or_reason());
    }
}

fn run_isolated(scenario: impl FnOnce()) {
    required_program("pilot-agent");
    pod::envoy();
    isolation::on_loopback(scenario);
}

/// Keeps opening mTLS connections in both directions.
fn start_traffic(web: &Pod, api: &Pod) -> SteadyLoad {
    web.wait_for_mtls();
    api.wait_for_mtls();

    let addresses = [web.outbound, api.outbound];
    SteadyLoad::start(move || addresses.into_iter().try_for_each(|address| get(address).map(drop)))
}

#[test]
#[ignore = "run by .ci/full peers"]
fn no_connection_fails_during_two_rotations_and_a_server_outage() {
    run_isolated(|| {
        let mut datacenter = Datacenter::primary();
        let (mut web, mut api) = Pod::pair();
        web.start(&datacenter, FREQUENT_RENEWAL);
        api.start(&datacenter, FREQUENT_RENEWAL);
        let traffic = start_traffic(&web, &api);

        for flag in ["--key-type=rsa-2048", "--without-cross-signing"] {
            datacenter.run(&["ca", "rotate", "--watch", flag]);
            web.wait_for_renewal();
            api.wait_for_renewal();
        }

        // The sidecars reconnect with their outdated copy of the server CA.
        datacenter.run(&["ca", "rotate", "--server-ca"]);
        datacenter.cluster.kill_all();
        web.wait_for_log("failed to sign CSR");
        datacenter.cluster.servers[0].start(Start::Again);
        web.wait_for_renewal();
        api.wait_for_renewal();

        traffic.expect_no_failure();
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn a_second_rotation_waits_for_an_outdated_sidecar_in_a_secondary() {
    run_isolated(|| {
        let primary = Datacenter::primary();
        let secondary =
            Datacenter::form(|flags| Cluster::builder(1).secondary("dc2", &primary.cluster).flags(flags).form());
        let (mut web, mut api) = Pod::pair();
        web.start(&primary, FREQUENT_RENEWAL);
        api.start(&secondary, &[]);
        let traffic = start_traffic(&web, &api);

        // `api` trusts only the first root, so it needs the cross-signed certificate.
        primary.run(&["ca", "rotate", "--watch"]);
        web.wait_for_renewal();

        primary.run(&["ca", "rotate"]);
        primary.wait_for_text(&["ca", "status"], "waiting: 1 Istio proxy cannot verify the new root");
        web.wait_for_renewal();
        traffic.expect_no_failure();

        api.start(&secondary, &[]);
        primary.run(&["ca", "status", "--watch"]);
        web.wait_for_renewal();
        api.wait_for_mtls();
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn a_sidecar_rejects_a_revoked_root_after_its_renewal() {
    run_isolated(|| {
        let datacenter = Datacenter::primary();
        let (mut web, mut api) = Pod::pair();
        web.start(&datacenter, FREQUENT_RENEWAL);
        api.start(&datacenter, &[]);
        api.wait_for_mtls();

        let root = &roots::active_id(&datacenter.cluster);
        datacenter.run(&["ca", "rotate", "--watch"]);
        datacenter.run(&["ca", "revoke", "--root", root, "--force"]);

        wait::until("a rejection", || wait::holds(api.call_peer().is_err(), || "`web` accepts `api`".into()));
        datacenter.wait_for_text(&["status"], "trusted by 1 Istio proxy");

        api.start(&datacenter, &[]);
        api.wait_for_mtls();
        datacenter.wait_until_healthy();
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn sidecars_get_certificates_with_other_keys_and_compliance_policies() {
    const VARIANTS: [&Settings; 4] = [
        &[("ECC_SIGNATURE_ALGORITHM", "ECDSA"), ("ECC_CURVE", "P384")],
        &[("WORKLOAD_RSA_KEY_SIZE", "3072"), ("PKCS8_KEY", "true"), ("SECRET_TTL", "2160h")],
        &[("COMPLIANCE_POLICY", "pqc")],
        &[("COMPLIANCE_POLICY", "fips-140-2")],
    ];

    run_isolated(|| {
        let datacenter = Datacenter::primary_with(&["--https-min-tls-version", "1.2"]);
        let (mut web, mut api) = Pod::pair();
        api.start(&datacenter, &[]);

        for settings in VARIANTS {
            web.start(&datacenter, settings);
            web.wait_for_log("generated new workload certificate");
            web.wait_for_mtls();
            api.wait_for_mtls();
        }
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn the_status_reports_a_sidecar_that_trusts_the_wrong_ca() {
    run_isolated(|| {
        let datacenter = Datacenter::primary();
        let (mut web, _) = Pod::pair();

        web.write("roots.pem", &datacenter.run(&["ca", "roots", "--pem"]));
        web.start(&datacenter, &[("CA_ROOT_CA", "roots.pem")]);
        datacenter.wait_for_text(&["status"], "CA_ROOT_CA");

        web.start(&datacenter, &[]);
        datacenter.wait_until_healthy();
    });
}
