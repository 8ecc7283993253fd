//! Tests registrations and checks on a simulated host, with paused time.

mod addresses;
mod definitions;
mod failed_disk;
mod golden;
mod host;
mod hung_checks;

use carrack_authority::{
    access::acl::{AccessorId, Authorizer},
    catalog::CheckStatus::{self, Critical, Passing},
    id::Revision,
    spiffe::Name,
};
use carrack_base::json_body;
use carrack_proto::convert::agent::TokenPermissions;
use serde_json::{Value, json};
use tokio::{task::JoinHandle, time::sleep};
use uuid::Uuid;

use self::host::Host;
use super::{request::CheckUpdate, *};
use crate::state_cache::tests::bundle_update;

const CONNECTED: CatalogRevision = CatalogRevision::Known { node: Revision(0), as_of: Revision(1) };

/// Restores a connected agent. Its checks do not run yet.
fn restore(host: &Arc<Host>) -> Arc<Services> {
    restore_with_address(host, Some([192, 0, 2, 2].into()))
}

fn restore_with_address(host: &Arc<Host>, advertise_address: Option<IpAddr>) -> Arc<Services> {
    let state_cache = Arc::new(StateCache::new(host.clone(), Default::default()));
    state_cache.record_catalog_revision(CONNECTED);
    state_cache.record_local_address([192, 0, 2, 1].into());

    let files = RegistrationFiles { root: "data".into(), files: host.clone(), uses_worker: false };
    let networks = "198.51.100.0/24, fe80::/10".parse().unwrap();
    let targets = CheckTargets { advertise_address, networks };
    Arc::new(Services::restore(
        files,
        Registry::default(),
        state_cache,
        host.clone(),
        targets,
        OpenFileLimit::UNLIMITED,
    ))
}

fn start(host: &Arc<Host>) -> (Arc<Services>, JoinHandle<()>) {
    let services = restore(host);
    (services.clone(), tokio::spawn(services.run()))
}

fn registrant() -> Registrant {
    let permissions = TokenPermissions {
        accessor: AccessorId(Uuid::nil()),
        expires_at: None,
        modified: Revision(1),
        authorizer: Authorizer::management(),
        namespace: Name::default_namespace(),
    };
    Registrant { secret: Uuid::max(), permissions: Arc::new(permissions), namespace: Name::default_namespace() }
}

async fn register(services: &Services, body: Value) -> Result<(), String> {
    let request = json_body::from_value("", body).map_err(|error| error.to_string())?;
    services.register(&registrant(), request, false).await.map_err(|error| error.to_string())
}

fn web(check: Value) -> Value {
    json!({ "Name": "web", "Check": check })
}

async fn pass(services: &Services, output: &str) {
    let update = CheckUpdate { status: "passing".into(), output: output.into() };
    services.update_check(&registrant(), "service:web", update).await.unwrap();
}

fn statuses(services: &Services) -> Vec<CheckStatus> {
    services.registry.instances().iter().map(|local| local.instance.status()).collect()
}

async fn statuses_after(services: &Services, seconds: u64) -> Vec<CheckStatus> {
    sleep(Duration::from_secs(seconds)).await;
    statuses(services)
}

#[tokio::test(start_paused = true)]
async fn invalid_and_unsupported_fields_are_named() {
    let services = restore(&Arc::default());
    let with_proxy = |proxy| json!({ "Name": "web", "Connect": { "SidecarService": { "Proxy": proxy } } });

    for (field, body) in [
        ("Name", json!({})),
        ("Port", json!({ "Name": "web", "Port": 65_536 })),
        ("`Port` must be an integer from 0 to 65535", json!({ "Name": "web", "Port": -1 })),
        ("SidecarService.Port", json!({ "Name": "web", "Port": 80, "Connect": { "SidecarService": { "Port": 80 } } })),
        ("nanoseconds", web(json!({ "TTL": 30 }))),
        ("Kind", json!({ "Name": "web", "Kind": "ingress-gateway" })),
        ("Weights", json!({ "Name": "web", "Weights": { "Passing": 2 } })),
        ("Tags", json!({ "Name": "web", "Tags": ["a".repeat(4096)] })),
        ("Checks", json!({ "Name": "web", "Checks": vec![json!({ "TTL": "1s" }); 9] })),
        ("Check.H2PING", web(json!({ "h2ping": "localhost:1" }))),
        ("Interval", web(json!({ "grpc": "localhost:1" }))),
        ("Interval", web(json!({ "TCP": "127.0.0.1:1", "Interval": "10ms" }))),
        ("Method", web(json!({ "HTTP": "http://127.0.0.1:1", "Interval": "1s", "Method": "POST" }))),
        ("Header", web(json!({ "HTTP": "http://127.0.0.1:1", "Interval": "1s", "Header": { "A": ["\r\n"] } }))),
        ("CheckID", web(json!({ "TTL": "1s", "CheckID": "serfHealth" }))),
        ("MeshGateway.Mode", with_proxy(json!({ "mesh_gateway": { "mode": "remote" } }))),
        ("LocalBindPort", with_proxy(json!({ "Upstreams": [{ "DestinationName": "db" }] }))),
        ("Proxy", with_proxy(json!({ "Config": { "a": "a".repeat(16_384) } }))),
    ] {
        let error = register(&services, body).await.unwrap_err();
        assert!(error.contains(field), "{field}: {error}");
    }
    assert_eq!(statuses(&services), []);
}

#[tokio::test(start_paused = true)]
async fn a_check_of_another_host_is_refused() {
    let host = Arc::<Host>::default();
    host.state().resolved = vec!["192.0.2.3"];
    let services = restore(&host);

    let allowed = ["127.0.0.2", "[::1]", "[::ffff:127.0.0.1]", "192.0.2.1", "192.0.2.2", "198.51.100.7"];
    let refused = ["192.0.2.3", "[::ffff:192.0.2.3]", "0xc0000203", "0.0.0.0", "[::]", "[fe80::1]", "app.test"];
    for target in allowed.into_iter().chain(refused) {
        for (field, address) in [("TCP", format!("{target}:80")), ("HTTP", format!("http://localhost@{target}/"))] {
            let result = register(&services, web(json!({ field: address, "Interval": "1s" }))).await;
            assert_eq!(result.is_ok(), allowed.contains(&target), "{address}: {result:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_run_connects_only_to_the_allowed_addresses_of_a_name() {
    let host = Arc::<Host>::default();
    host.state().resolved = vec!["192.0.2.3", "127.0.0.1"];
    let (services, _task) = start(&host);

    register(&services, web(json!({ "TCP": "app.test:80", "Interval": "10s" }))).await.unwrap();
    assert_eq!(statuses_after(&services, 5).await, [Passing]);

    host.state().resolved = vec!["192.0.2.3", "::ffff:192.0.2.3", "0.0.0.0"];
    assert_eq!(statuses_after(&services, 10).await, [Critical]);
    assert_eq!(host.state().connections, ["127.0.0.1:80"]);
}

#[tokio::test(start_paused = true)]
async fn a_restart_restores_the_status_with_a_fresh_ttl_and_repeats_rewrite_no_registration() {
    let host = Arc::default();
    let (services, task) = start(&host);
    for output in ["first", "second", "third"] {
        register(&services, web(json!({ "TTL": "10s" }))).await.unwrap();
        pass(&services, output).await;
        assert_eq!(statuses_after(&services, 9).await, [Passing]);
    }
    assert_eq!(host.state().writes.iter().filter(|name| *name == "registration-1").count(), 2);

    task.abort();
    let (services, _task) = start(&host);
    assert_eq!(statuses(&services), [Passing]);
    assert_eq!(statuses_after(&services, 9).await, [Passing]);
    assert_eq!(statuses_after(&services, 2).await, [Critical]);
}

#[tokio::test(start_paused = true)]
async fn a_ttl_that_expires_while_the_agent_is_down_is_restored_as_critical() {
    let host = Arc::<Host>::default();
    let (services, task) = start(&host);
    register(&services, web(json!({ "TTL": "60s" }))).await.unwrap();
    for _ in 0..100 {
        pass(&services, "").await;
        sleep(Duration::from_secs(1)).await;
    }
    assert!(host.state().writes.len() <= 13, "updates must share their writes");

    // Restarts do not extend the stored expiry.
    task.abort();
    for _ in 0..5 {
        let (services, task) = start(&host);
        assert_eq!(statuses_after(&services, 11).await, [Passing]);
        task.abort();
    }
    sleep(Duration::from_secs(5) + ttl_expiries::SAVE_INTERVAL).await;
    assert_eq!(statuses(&restore(&host)), [Critical]);

    // The data directory of an earlier release has no expiries.
    host.state().files.retain(|name, _| name == "registration-1");
    assert_eq!(statuses(&restore(&host)), [Passing]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_registration_restarts_the_ttl() {
    let (services, _task) = start(&Arc::default());
    for _ in 0..3 {
        register(&services, web(json!({ "TTL": "10s", "Status": "passing" }))).await.unwrap();
        assert_eq!(statuses_after(&services, 9).await, [Passing]);
    }
    assert_eq!(statuses_after(&services, 2).await, [Critical]);
}

#[tokio::test(start_paused = true)]
async fn a_ttl_does_not_expire_during_an_outage() {
    let (services, _task) = start(&Arc::default());
    register(&services, web(json!({ "TTL": "10s", "Status": "passing" }))).await.unwrap();
    assert_eq!(statuses_after(&services, 5).await, [Passing]);

    services.state_cache.record_catalog_revision(CatalogRevision::Unknown);
    assert_eq!(statuses_after(&services, 600).await, [Passing]);

    services.state_cache.record_catalog_revision(CONNECTED);
    assert_eq!(statuses_after(&services, 9).await, [Passing]);
    assert_eq!(statuses_after(&services, 2).await, [Critical]);
}

#[tokio::test(start_paused = true)]
async fn a_service_that_stays_critical_is_deregistered_with_its_sidecar() {
    let host = Arc::default();
    let (services, _task) = start(&host);
    let mut body = web(json!({ "TTL": "10s", "DeregisterCriticalServiceAfter": "1s" }));
    body["Connect"] = json!({ "SidecarService": {} });
    register(&services, body).await.unwrap();
    assert_eq!(statuses_after(&services, 59).await, [Critical; 2]);

    pass(&services, "").await;
    assert_eq!(statuses(&services), [Passing; 2]);
    assert_eq!(statuses_after(&services, 69).await, [Critical; 2]);
    assert_eq!(statuses_after(&services, 2).await, []);
    assert!(!host.state().files.contains_key("registration-1"));
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_refuses_registrations_but_not_health_changes() {
    let host = Arc::default();
    let (services, _task) = start(&host);
    register(&services, web(json!({ "TTL": "1h" }))).await.unwrap();

    host.state().is_disk_full = true;
    register(&services, json!({ "Name": "db" })).await.unwrap_err();
    pass(&services, "").await;
    assert_eq!(statuses_after(&services, 1).await, [Passing]);

    host.state().is_disk_full = false;
    sleep(saving::WRITE_RETRY_DELAY).await;
    assert_eq!(statuses(&restore(&host)), [Passing]);
}

#[tokio::test(start_paused = true)]
async fn registering_needs_a_first_connection() {
    let host = Arc::default();
    let services = restore(&host);
    services.state_cache.record_catalog_revision(CatalogRevision::Unknown);

    let error = register(&services, web(Value::Null)).await.unwrap_err();
    assert!(error.contains("has not connected to a server"), "{error}");
    assert!(host.state().writes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_deleted_namespace_loses_its_registrations_and_their_files() {
    let host = Arc::default();
    let (services, _task) = start(&host);
    let team = Registrant { namespace: Name::parse_namespace("team-a").unwrap(), ..registrant() };
    let request = || json_body::from_value("", web(json!({ "TTL": "1h" }))).unwrap();
    services.register(&team, request(), false).await.unwrap();
    register(&services, web(Value::Null)).await.unwrap();
    assert_eq!(statuses_after(&services, 1).await.len(), 2);

    let mut bundle = bundle_update();
    bundle.deleted_namespaces.insert(team.namespace.clone());
    assert!(services.state_cache.update_bundle(Revision(5), bundle));
    assert_eq!(statuses_after(&services, 1).await, [Passing]);
    assert_eq!(statuses(&restore(&host)), [Passing]);

    let error = services.register(&team, request(), false).await.unwrap_err();
    assert!(error.to_string().contains("is deleted"), "{error}");
}
