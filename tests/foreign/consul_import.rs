//! Migrations from a real Consul: its objects, its root, and two services under continuous traffic.

mod consul;
mod sources;

use std::{
    net::{SocketAddr, TcpStream},
    sync::{Arc, RwLock},
};

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::Http,
    json::text,
    ports::free_address,
    program,
    proxy::{EchoClient, Proxy, start_echo_server},
    roots,
    steady::SteadyLoad,
    vault_server::VaultServer,
    wait,
};
use rustix::process::getuid;
use serde_json::{Value, json};

use self::consul::send;
pub(crate) use self::consul::{Consul, program as consul_program};

#[test]
#[ignore = "run by .ci/full slow"]
fn services_move_one_at_a_time_without_a_failed_handshake() {
    let consul = Consul::start(json!({}));
    let [web, db] = ["web", "db"].map(|name| consul.token(json!({ "ServiceIdentities": [{ "ServiceName": name }] })));
    consul.intention("web", "db", "allow");
    let application = start_echo_server().to_string();
    let [old_web, old_db, new_web, new_db, new_web_to_old_db] = [(); 5].map(|()| free_address());
    let inbound = |agent, listen: SocketAddr| {
        consul::proxy(agent, &db, "db", &["-service-addr", &application, "-listen", &listen.to_string()])
    };
    let old_db_proxy = inbound(consul.address, old_db);
    consul.register_db(old_db);
    let old_web_proxy = consul::proxy(consul.address, &web, "web", &["-upstream", &format!("db:{}", old_web.port())]);
    wait::until("Consul's proxies", || EchoClient::connect(old_web));

    let routes = Arc::new(RwLock::new(vec![old_web]));
    let current = routes.clone();
    let load =
        SteadyLoad::start(move || current.read().unwrap().iter().try_for_each(|to| EchoClient::connect(*to).map(drop)));
    let route = |to: &[SocketAddr]| {
        *routes.write().unwrap() = to.into();
        load.wait_for(50);
    };

    let cluster = consul.form_carrack(3);
    assert_eq!(consul.import_snapshot(&cluster, &[]).expect_json()["Root"], "active");

    let directory = tempfile::tempdir().unwrap();
    let mut agent = Agent::new("n1", directory.path());
    let socket = directory.path().join("agent.sock");
    agent.flags = vec!["--listen-socket".into(), socket.display().to_string()];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    // The service `db` keeps Consul's proxy and its ACL token, and only switches to a carrack agent.
    let _new_db_proxy = inbound(agent.http, new_db);
    wait::until("the new proxy of db", || TcpStream::connect(new_db).map_err(|error| error.to_string()));
    consul.register_db(new_db);
    load.wait_for(100);

    let selector = format!("unix.uid == {}", getuid().as_raw());
    cluster
        .carrack(&[
            "acl",
            "binding-rule",
            "create",
            "--method",
            "unix",
            "--selector",
            &selector,
            "--bind-type",
            "service",
            "--bind-name",
            "web",
        ])
        .expect_output();

    let upstreams =
        [format!("--upstream=db={new_web}@{new_db}"), format!("--upstream=db={new_web_to_old_db}@{old_db}")];
    let _new_web_proxy = Proxy::start("web", &socket, &[&upstreams[0], &upstreams[1]]);
    wait::until("the new proxy of web", || EchoClient::connect(new_web).and(EchoClient::connect(new_web_to_old_db)));

    route(&[old_web, new_web, new_web_to_old_db]);
    route(&[old_web, new_web]);
    drop(old_db_proxy);
    load.wait_for(50);
    route(&[new_web]);
    let consul_root = roots::active_pem(&consul.client).trim().to_owned();
    drop((old_web_proxy, consul));

    let leaf =
        || agent.client().with_token(&db).read("/v1/agent/connect/ca/leaf/db").map(|leaf| leaf["SerialNumber"].clone());
    let before = leaf().unwrap();
    wait::until("the rotation", || cluster.carrack(&["ca", "rotate", "--yes"]).output_or_reason());
    wait::until("a certificate under the new root", || wait::holds(leaf()? != before, String::new));
    load.wait_for(100);
    load.expect_no_failure();
    assert_ne!(roots::active_pem(&cluster.any().client()).trim(), consul_root);

    assert!(cluster.carrack(&["ca", "status"]).expect_output().contains("carrack import finish"));
    assert!(cluster.carrack(&["import", "finish"]).expect_output().contains("stays trusted"));
    assert!(roots::bundle_pem(&cluster).contains(&consul_root));
}

/// Returns an ACL token's allow or deny decisions for a fixed list of resources, or `None` if the server rejects the
/// token.
fn decisions(address: SocketAddr, secret: &str) -> Option<Vec<Value>> {
    let named = ["service", "intention", "node", "agent"]
        .into_iter()
        .flat_map(|kind| ["web", "web-sidecar-proxy", "db", "db-eu", "vault"].map(|name| (kind, name)));
    let checks = named.chain([("acl", ""), ("operator", "")]).flat_map(|(kind, name)| {
        ["read", "write"].map(|access| json!({ "Resource": kind, "Segment": name, "Access": access }))
    });

    let response =
        Http::new(address).with_token(secret).send("POST", "/v1/internal/acl/authorize", Some(&checks.collect()));
    let response = response.expect("the server did not respond");
    (response.status != 403)
        .then(|| response.json().as_array().expect("the authorization response is not a list").clone())
}

fn assert_same_decisions(consul: &Consul, cluster: &Cluster, secrets: &[String]) {
    for secret in secrets {
        assert_eq!(decisions(cluster.any().http, secret), decisions(consul.address, secret));
    }

    let names = ["web", "db", "vault", "other"];
    for (source, destination) in names.into_iter().flat_map(|source| names.map(|destination| (source, destination))) {
        let path = format!("/v1/connect/intentions/check?source={source}&destination={destination}");
        let [ours, theirs] = [&cluster.client(), &consul.client]
            .map(|client| send(client, "GET", &path, &Value::Null)["Allowed"].clone());
        assert_eq!(ours, theirs, "{path}");
    }
}

#[test]
fn consul_and_carrack_make_the_same_decisions_after_every_import() {
    let consul = Consul::start(json!({}));
    let policy = |name: &str, rules: &str, datacenters: &[&str]| {
        consul.put("acl/policy", json!({ "Name": name, "Rules": rules, "Datacenters": datacenters }))
    };
    policy(
        "all",
        r#"service_prefix "" { policy = "write" intentions = "write" } node_prefix "db" { policy = "read" }"#,
        &[],
    );
    let limits =
        policy("limits", r#"service "vault" { policy = "deny" } service_prefix "db-" { policy = "read" }"#, &["dc1"]);
    policy("elsewhere", r#"operator = "write""#, &["dc2"]);
    let role = consul.put("acl/role", json!({ "Name": "team", "Policies": [{ "Name": "all" }, { "Name": "limits" }] }));

    let accessor = "11111111-2222-4333-8444-555555555555";
    let secrets = [
        json!({ "Roles": [{ "Name": "team" }], "ExpirationTTL": "2h" }),
        json!({ "Policies": [{ "Name": "elsewhere" }], "ServiceIdentities": [{ "ServiceName": "db", "Datacenters": ["dc2"] }] }),
        json!({ "Policies": [{ "Name": "global-management" }, { "Name": "limits" }] }),
        json!({ "AccessorID": accessor, "ServiceIdentities": [{ "ServiceName": "web" }], "Local": true }),
    ].map(|body| consul.token(body));
    consul.put("acl/create", json!({ "ID": "not-a-uuid-secret", "Type": "management" }));
    consul.intention("web", "*", "allow");
    let deny = consul.intention("*", "vault", "deny");

    let refused = consul.import_snapshot(&Cluster::form(1), &[]).output_or_reason().unwrap_err();
    assert!(
        refused.contains(&format!("--bootstrap --datacenter dc1 --trust-domain {}", consul.trust_domain)),
        "{refused}"
    );

    let cluster = consul.form_carrack(1);
    let plan = consul.import_snapshot(&cluster, &["--plan"]).expect_json();
    assert_eq!(
        (&plan["Counts"]["policy"]["Create"], &plan["Counts"]["token"]["Skip"]),
        (&json!(3), &json!(1)),
        "{plan}"
    );
    assert!(["not-a-uuid-secret", "PRIVATE KEY", &secrets[0]].iter().all(|secret| !plan.to_string().contains(secret)));
    assert_eq!(decisions(cluster.any().http, &secrets[0]), None);

    let live = consul.import_live(&cluster);
    assert!(live["Root"] == "missing" && live["Losses"].to_string().contains("--snapshot"), "{live}");
    assert!(secrets.iter().all(|secret| decisions(cluster.any().http, secret).is_some()));
    assert_same_decisions(&consul, &cluster, &secrets);

    assert!(cluster.carrack(&["import", "finish"]).expect_output().contains("not in the trust bundle"));
    let again = consul.import_snapshot(&cluster, &[]).expect_json();
    assert_eq!((&again["Changes"], &again["Counts"]["token"]["Create"]), (&json!([]), &json!(0)));
    assert_eq!(roots::active_pem(&cluster.any().client()).trim(), roots::active_pem(&consul.client).trim());

    send(&consul.client, "DELETE", &format!("/v1/acl/token/{accessor}"), &Value::Null);
    send(&consul.client, "DELETE", &format!("/v1/acl/policy/{}", text(&limits["ID"])), &Value::Null);
    policy("limits", r#"service "web" { policy = "deny" }"#, &[]);
    consul.put(
        &format!("acl/role/{}", text(&role["ID"])),
        json!({ "Name": "renamed", "Policies": [{ "Name": "all" }, { "Name": "limits" }] }),
    );
    consul.put(
        &format!("connect/intentions/{deny}"),
        json!({ "SourceName": "*", "DestinationName": "db", "Action": "deny", "SourceType": "consul" }),
    );

    consul.import_snapshot(&cluster, &[]).expect_json();
    assert_same_decisions(&consul, &cluster, &secrets);
    assert_eq!(consul.import_live(&cluster)["Changes"], json!([]));
}

#[test]
fn every_import_returns_the_ca_configuration_as_it_was_written_in_consul() {
    let consul = Consul::start(json!({}));
    let cluster = consul.form_carrack(1);
    for ttl in ["2h", "3h", "180m"] {
        let config = json!({ "LeafCertTTL": ttl, "IntermediateCertTTL": "8760h" });
        consul.put("connect/ca/configuration", json!({ "Provider": "consul", "Config": config }));
        consul.import_snapshot(&cluster, &[]).expect_output();
        let stored = cluster.client().read("/v1/connect/ca/configuration");
        assert_eq!(stored.unwrap()["Config"], config);
    }
}

#[test]
fn an_uppercase_access_level_stops_the_import_because_consul_grants_less_for_it() {
    let consul = Consul::start(json!({}));
    let cluster = consul.form_carrack(1);
    let [lowercase, uppercase] = [("lower", "write"), ("upper", "WRITE")].map(|(name, level)| {
        let rules = format!(r#"service "web" {{ policy = "{level}" }} service "Read" {{ policy = "read" }}"#);
        consul.put("acl/policy", json!({ "Name": name, "Rules": rules }));
        let secret = consul.token(json!({ "Policies": [{ "Name": name }] }));
        assert_eq!(consul.import_snapshot(&cluster, &[]).errors.contains("conflict"), name == "upper");
        decisions(consul.address, &secret)
    });

    assert_ne!(lowercase, uppercase);
}

#[test]
fn a_root_in_vault_is_imported_without_a_snapshot() {
    let vault = VaultServer::start(&program::find("vault", "vault=1.21.4").unwrap());
    vault.allow("ca", r#"path "*" { capabilities = ["create", "read", "update", "list", "sudo"] }"#);
    // Consul 1.7 cannot initialize empty mounts in this version of Vault.
    for mount in ["root", "issuing"] {
        vault.mount(mount);
        let body = json!({ "common_name": mount, "ttl": "87000h", "key_type": "ec", "key_bits": 256 });
        vault.send_request("POST", &format!("{mount}/root/generate/internal"), Some(&body)).unwrap();
    }

    let config = json!({ "address": vault.address, "token": vault.token("ca"), "root_pki_path": "root", "intermediate_pki_path": "issuing" });
    let consul = Consul::start(json!({ "ca_provider": "vault", "ca_config": config }));
    let cluster = consul.form_carrack(1);

    assert_eq!(consul.import_live(&cluster)["Root"], "active");
    assert_eq!(roots::active_pem(&cluster.any().client()).trim(), roots::active_pem(&consul.client).trim());
}
