//! Tests Consul's catalog and health routes. The tests write the catalog directly, without an agent process.

use carrack_authority::{
    Command, Outcome,
    catalog::{
        Check, CheckKind, CheckStatus, Definition, Instance, InstanceChange, InstanceKind, NodeChange, NodeEvent,
        NodeResult, NodeUpdate, ProxyTarget,
    },
    cluster::agent::AgentToken,
    id::{Digest, FeatureLevel, Revision},
    levels::readers::Reader,
    spiffe::Name,
};
use serde_json::{Value, json};
use tokio::time::{Duration, Instant};

use super::{datacenter::Datacenter, namespaces::team};

const AGENT_KEY: Digest = Digest([1; 32]);

fn name(text: &str) -> Name {
    Name::parse_service("name", text).unwrap()
}

fn instance(service: &str, id: &str, tags: &[&str], status: CheckStatus) -> Instance {
    let definition = Definition {
        id: id.into(),
        service: name(service),
        kind: InstanceKind::Plain,
        address: None,
        port: 80,
        tags: tags.iter().map(ToString::to_string).collect(),
        meta: Vec::new(),
    };
    let check = Check { id: format!("service:{id}"), name: "TTL".into(), kind: CheckKind::Ttl, status };

    Instance { definition, checks: vec![check] }
}

async fn propose(datacenter: &Datacenter, command: Command) -> Outcome {
    let deadline = Instant::now() + Duration::from_secs(60);
    let replica = &datacenter.server.context().replica;
    replica.propose(command, deadline).await.unwrap().outcome.into_result().unwrap()
}

async fn register(datacenter: &Datacenter, instance: Instance) {
    let node = name("n1");
    let based_on = datacenter.server.context().replica.state().state.catalog().node_revision(&node);
    let changes = vec![InstanceChange::Put(Box::new(instance))];
    let update = NodeUpdate { node, agent_key: AGENT_KEY, based_on, address: [10, 0, 0, 1].into(), changes };

    let outcome = propose(datacenter, Command::UpdateInstances(vec![update])).await;
    let Outcome::InstancesUpdated(results) = outcome else { panic!("{outcome:?}") };
    assert!(matches!(&results[0], NodeResult::Applied { refused, .. } if refused.is_empty()), "{results:?}");
}

/// Starts a datacenter whose node `n1` has a passing `web-1` with a sidecar, and a `web-2` with a warning.
pub(super) async fn with_instances() -> Datacenter {
    let datacenter = Datacenter::begin().await;

    let secret = Digest([2; 32]);
    let expires_at = datacenter.server.context().now().plus(Duration::from_secs(600));
    let token = AgentToken { secret, node: name("n1"), expires_at, consumed: None, created: Revision(0) };
    propose(&datacenter, Command::CreateAgentToken(token)).await;
    propose(&datacenter, Command::AdmitAgent { secret, node: name("n1"), public_key: AGENT_KEY }).await;

    let reader = Reader::Agent(AGENT_KEY);
    propose(&datacenter, Command::AnnounceReader { reader, reads: FeatureLevel::SUPPORTED }).await;

    let mut sidecar = instance("web-sidecar-proxy", "sidecar", &[], CheckStatus::Passing);
    sidecar.definition.kind = InstanceKind::Proxy(ProxyTarget { service: name("web"), instance: Some("web-1".into()) });
    register(&datacenter, sidecar).await;
    register(&datacenter, instance("web", "web-1", &["a", "b"], CheckStatus::Passing)).await;
    register(&datacenter, instance("web", "web-2", &["a"], CheckStatus::Warning)).await;
    datacenter
}

async fn read(datacenter: &Datacenter, path: &str) -> Value {
    datacenter.get(&format!("/v1/{path}")).managed().ok().await
}

/// Returns the text at a JSON pointer in each row of a list, separated by spaces.
fn column(list: &Value, pointer: &str) -> String {
    let cells = list.as_array().unwrap().iter().map(|row| row.pointer(pointer).unwrap().as_str().unwrap());
    Vec::from_iter(cells).join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_select_by_health_tags_and_filter() {
    let datacenter = with_instances().await;

    for (path, pointer, expected) in [
        ("health/service/web?pretty", "/Service/ID", "web-1 web-2"),
        ("health/service/web?passing", "/Service/ID", "web-1"),
        ("health/service/web?passing=false", "/Service/ID", "web-1 web-2"),
        ("health/service/web?tag=a&tag=B", "/Service/ID", "web-1"),
        ("health/service/web?filter=Checks.Status==warning", "/Service/ID", "web-2"),
        ("health/service/web?filter=Service.Kind==%22%22", "/Checks/0/CheckID", "serfHealth serfHealth"),
        ("health/connect/web?connect=true&passing=1&stale=", "/Service/Proxy/DestinationServiceName", "web"),
        ("health/checks/web", "/CheckID", "service:web-1 service:web-2"),
        ("health/node/n1?filter=ServiceName!=web", "/CheckID", "serfHealth service:sidecar"),
        ("health/state/warning", "/ServiceID", "web-2"),
        ("health/state/any", "/Status", "passing passing passing warning"),
        ("catalog/service/web?tag=b", "/ServiceID", "web-1"),
        ("catalog/connect/web", "/ServiceKind", "connect-proxy"),
        ("catalog/nodes?dc=dc1", "/Address", "10.0.0.1"),
    ] {
        assert_eq!(column(&read(&datacenter, path).await, pointer), expected, "{path}");
    }

    for (path, fragment) in [
        ("health/service/web?near=_agent", "\"near\""),
        ("health/service/web?passing=maybe", "passing"),
        ("health/service/web?filter=Node.Meta.rack==a", "filterable fields"),
        ("health/state/broken", "not a check state"),
        ("catalog/nodes?node-meta=rack:a", "\"node-meta\""),
        ("catalog/services?ns=*", "\"ns\""),
    ] {
        datacenter.get(&format!("/v1/{path}")).managed().expect(400).await.assert_error("bad_request", fragment);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn maps_and_empty_results_have_consuls_shapes() {
    let datacenter = with_instances().await;

    for (path, expected) in [
        ("catalog/services", json!({ "web": ["a", "b"], "web-sidecar-proxy": [] })),
        ("catalog/services?filter=ServiceID==%22web-2%22", json!({ "web": ["a"] })),
        ("catalog/service/absent", json!([])),
        ("catalog/node/absent", Value::Null),
        ("catalog/node-services/absent", json!({ "Node": null, "Services": [] })),
        ("health/node/absent?pretty", json!([])),
    ] {
        assert_eq!(read(&datacenter, path).await, expected, "{path}");
    }

    let node = read(&datacenter, "catalog/node/n1?filter=Service!=web").await;
    assert_eq!(Vec::from_iter(node["Services"].as_object().unwrap().keys()), ["sidecar"]);

    let cached = datacenter.get("/v1/health/connect/web?cached").managed().expect(200).await;
    assert_eq!((cached.header("x-cache"), cached.header("x-consul-lastcontact")), ("MISS", "0"));
    assert!(!cached.text.contains("null"), "{}", cached.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_omit_other_namespaces_and_unreadable_instances() {
    let datacenter = with_instances().await;
    team(&datacenter, "team-a").await;
    register(&datacenter, instance("team-a/web", "of-team", &[], CheckStatus::Critical)).await;
    let only_nodes = datacenter.token_with_rules("nodes", r#"node_prefix "" { policy = "read" }"#).await;
    let only_services = datacenter.token_with_rules("services", r#"service_prefix "" { policy = "read" }"#).await;

    let catalog = ["service/web", "node/n1", "node-services/n1"].map(|path| format!("/v1/catalog/{path}"));
    let health = ["service/web", "checks/web", "node/n1", "state/any"].map(|path| format!("/v1/health/{path}"));
    for path in catalog.iter().chain(&health) {
        let scoped = datacenter.get(&format!("{path}?ns=team-a")).managed().expect(200).await.text;
        assert!(scoped.contains("of-team") && !scoped.contains("web-1"), "{path}: {scoped}");

        let without_services = datacenter.get(path).token(&only_nodes).expect(200).await;
        assert!(!without_services.text.contains("web"), "{path}");

        let without_nodes = datacenter.get(path).token(&only_services).expect(200).await;
        assert!(!without_nodes.text.contains("n1"), "{path}");
        assert_eq!(without_nodes.header("x-consul-results-filtered-by-acls"), "true", "{path}");
    }

    assert_eq!(datacenter.get("/v1/catalog/nodes").token(&only_services).ok().await, json!([]));
    assert_eq!(datacenter.get("/v1/catalog/services").token(&only_nodes).ok().await, json!({}));
    assert_eq!(column(&read(&datacenter, "health/state/critical?ns=*").await, "/Namespace"), "team-a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_query_ignores_other_services_and_reports_a_disconnected_agent() {
    let datacenter = with_instances().await;
    let current_index = async || datacenter.get("/v1/health/service/web").managed().expect(200).await.index();
    let index = current_index().await;

    let blocking = datacenter.get(&format!("/v1/health/service/web?index={index}")).managed().expect(200);
    let changes = async {
        register(&datacenter, instance("db", "db", &[], CheckStatus::Passing)).await;
        assert_eq!(current_index().await, index);

        let node = name("n1");
        let based_on = datacenter.server.context().replica.state().state.catalog().node(&node).unwrap().modified;
        let change = NodeChange { node, based_on, event: NodeEvent::Disconnected };
        propose(&datacenter, Command::UpdateNodes(vec![change])).await;
    };
    let (response, ()) = tokio::join!(blocking, changes);

    assert!(response.index() > index);
    assert_eq!(column(&response.json(), "/Checks/0/Status"), "critical critical");
    assert_eq!(read(&datacenter, "health/service/web?passing").await, json!([]));
}
