//! Runs `carrack import consul` through a Consul client agent and over mTLS, and from a Consul whose root expires soon.

use std::{fs, path::Path, process::Command, time::Duration};

use carrack_tests::{cluster::Cluster, json::text, ports::free_address, wait};
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::consul::{Consul, MANAGEMENT};

/// Creates `NAME.pem` and `NAME.key`, and returns their paths.
fn certificate(directory: &Path, name: &str, options: &str) -> [String; 2] {
    let common = format!("req -x509 -subj /CN={name} -key {name}.key -out {name}.pem {options}");
    for arguments in [format!("ecparam -genkey -noout -name prime256v1 -out {name}.key"), common] {
        let output = Command::new("openssl")
            .args(arguments.split_whitespace())
            .current_dir(directory)
            .output()
            .expect("failed to run openssl");
        assert!(output.status.success(), "{output:?}");
    }
    ["pem", "key"].map(|extension| directory.join(name).with_extension(extension).display().to_string())
}

#[test]
fn a_client_agent_without_acls_is_refused_unless_its_servers_have_none() {
    let no_acls = json!({ "tokens": { "agent": MANAGEMENT } });
    for server_settings in [json!({}), json!({ "acl": no_acls })] {
        let consul = Consul::start_with(&server_settings);
        consul.intention("web", "db", "allow");
        let agent = Consul::start_with(&json!({
            "server": false, "bootstrap_expect": 0, "node_name": "client", "retry_join": [consul.gossip.to_string()],
            "acl": no_acls, "connect": {},
        }));

        let from = format!("--from={}", agent.address);
        let imported =
            consul.form_carrack(1).carrack(&["import", "consul", &from, "--consul-token", MANAGEMENT, "--format=json"]);
        if server_settings["acl"].is_null() {
            assert!(imported.output_or_reason().unwrap_err().contains("lacks acl.enabled"));
        } else {
            assert_eq!(imported.expect_json()["Counts"]["intention"]["Create"], 1);
        }
    }
}

#[test]
fn consuls_api_is_read_with_a_client_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let https = free_address();
    let [ca, _] = certificate(directory.path(), "ca", "");
    let leaf = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    let [[server, server_key], [client, key]] =
        ["server", "client"].map(|name| certificate(directory.path(), name, leaf));

    let consul = Consul::start_with(&json!({
        "ports.https": https.port(), "verify_incoming_https": true, "ca_file": ca, "cert_file": server, "key_file": server_key,
    }));
    let cluster = consul.form_carrack(1);
    let from = format!("--from=https://{https}");

    let import = ["import", "consul", &from, "--consul-token", MANAGEMENT, "--consul-cacert", &ca];
    assert!(cluster.carrack(&import).output_or_reason().unwrap_err().contains("--consul-client-cert"));
    cluster
        .carrack(&[&import[..], &["--consul-client-cert", &client, "--consul-client-key", &key]].concat())
        .expect_output();
}

fn effective_config(cluster: &Cluster) -> Value {
    cluster.client().read("/v1/connect/ca/configuration").expect("failed to read the CA configuration")["Effective"]
        .clone()
}

#[test]
fn a_root_that_expires_soon_shortens_the_issuers_and_a_repeated_import_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let files = certificate(directory.path(), "root", "-days 30 -addext keyUsage=critical,keyCertSign,cRLSign");
    let [root, key] = files.map(|path| fs::read_to_string(path).unwrap());
    let consul =
        Consul::start(json!({ "ca_config": { "private_key": key, "root_cert": root, "root_pki_path": "unused" } }));
    let cluster = consul.form_carrack(1);
    cluster.carrack(&["ca", "config", "CSRMaxConcurrent=7"]).expect_output();

    let report = consul.import_snapshot(&cluster, &[]).expect_json();
    assert_eq!(report["Root"], "active");
    assert!(report["Warnings"].to_string().contains("so IntermediateCertTTL is 646h"), "{report}");
    assert!(report["Losses"].to_string().contains("does not use it"), "{report}");
    let config = effective_config(&cluster);
    assert_eq!(config["CSRMaxConcurrent"], 7);

    assert_eq!(consul.import_snapshot(&cluster, &[]).expect_json()["Changes"], json!([]));
    assert_eq!(effective_config(&cluster), config);
}

#[test]
fn finishing_waits_for_the_longer_leaf_ttl_of_a_secondary() {
    let consul = Consul::start(json!({}));
    let primary = consul.form_carrack(1);
    consul.import_snapshot(&primary, &[]).expect_output();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let mut export = json!(carrack_server::consul::ConsulExport::default());
    export["Roots"] = consul.client.read("/v1/connect/ca/roots").unwrap()["Roots"].clone();
    export["CAConfig"] = json!({ "Provider": "consul", "Config": { "LeafCertTTL": "2400h" } });
    let client = secondary.any().client().with_token(&primary.token);
    wait::until("the import in the secondary", || {
        let response = client.send("PUT", "/v1/carrack/import/consul", Some(&export))?;
        wait::holds(response.status == 200, || response.body)
    });
    let finish = || primary.carrack(&["import", "finish", "--format=json"]).expect_json();

    secondary.servers[0].stop();
    let first = finish();
    assert_eq!(first["UnreachedDatacenters"][0]["Datacenter"], "dc2");

    secondary.servers[0].start(carrack_tests::server::Start::Again);
    let second = wait::until("the secondary to respond", || {
        Some(finish())
            .filter(|report| report["UnreachedDatacenters"] == json!([]))
            .ok_or("dc2 is still reported as unreached".to_owned())
    });

    let [first, second] =
        [first, second].map(|report| OffsetDateTime::parse(text(&report["CertificatesExpireAt"]), &Rfc3339).unwrap());
    assert!(second - first >= Duration::from_hours(2400 - 72), "{first} {second}");
}

#[test]
fn the_plan_reports_mesh_gateways_from_a_snapshot_and_from_the_api() {
    let consul = Consul::start(json!({}));
    let cluster = consul.form_carrack(1);
    let reports_gateways = |report: Value| report["Warnings"].to_string().contains("Consul has mesh gateways (2)");
    assert!(!consul.import_live(&cluster).to_string().contains("gateways"));

    for node in ["a", "b"] {
        let service = json!({ "Service": "edge", "Kind": "mesh-gateway", "Port": 8443 });
        consul.put("catalog/register", json!({ "Node": node, "Address": "127.0.0.1", "Service": service }));
    }

    assert!(reports_gateways(consul.import_live(&cluster)));
    assert!(reports_gateways(consul.import_snapshot(&cluster, &["--plan"]).expect_json()));
}
