//! Tests of the registry, and of its reporter against a scripted server. The reporter runs in paused time.

use std::{net::IpAddr, time::Duration};

use carrack_authority::{
    catalog::{Check, CheckKind, CheckStatus, Definition, INSTANCES_PER_AGENT_MAX, Instance, InstanceKind},
    id::Revision,
    spiffe::Name,
};
use carrack_base::system::SystemEntropy;
use carrack_proto::{
    agent::{InstancePage, RefusedInstance, ReportResult},
    convert::catalog::key_to_wire,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout},
};
use uuid::Uuid;

use super::{reporter::ReportTarget, *};
use crate::state_cache::CatalogRevision;

/// Longer than every timer of the reporter.
const HOUR: Duration = Duration::from_secs(3600);

fn instance(service: &str, id: &str) -> LocalInstance {
    let definition = Definition {
        id: id.into(),
        service: Name::parse_service("service", service).unwrap(),
        kind: InstanceKind::Plain,
        address: None,
        port: 80,
        tags: Vec::new(),
        meta: Vec::new(),
    };
    Instance { definition, checks: Vec::new() }.into()
}

fn register(registry: &Registry, service: &str, count: usize) -> Result<Lease, RegisterError> {
    let instances = (0..count).map(|index| instance(service, &format!("{}-{index}", service.replace('/', "-"))));
    let lease = registry.lease();
    lease.set(instances.collect(), Uuid::nil(), |_| true)?;
    Ok(lease)
}

type Call = (Vec<InstancePage>, oneshot::Sender<ReportResult>);

impl ReportTarget for mpsc::Sender<Call> {
    fn node_address(&self) -> Option<IpAddr> {
        Some([10, 0, 0, 1].into())
    }

    async fn send(&self, pages: Vec<InstancePage>) -> Result<ReportResult, ReportError> {
        let (responder, response) = oneshot::channel();
        self.try_send((pages, responder)).unwrap();
        response.await.map_err(|_| ReportError::Failed("no response".into()))
    }
}

struct ScriptedServer {
    heartbeats: watch::Sender<CatalogRevision>,
    calls: mpsc::Receiver<Call>,
}

impl ScriptedServer {
    /// Starts a reporter for a node whose instances were stored at this revision.
    fn start(revision: u64) -> (Self, Registry) {
        let (target, calls) = mpsc::channel::<Call>(1);
        let (heartbeats, receiver) = watch::channel(CatalogRevision::Unknown);
        let server = Self { heartbeats, calls };
        server.heartbeat(revision, revision);

        let registry = Registry::default();
        let reported = registry.clone();
        tokio::spawn(async move { reporter::run(&reported, &target, receiver, &SystemEntropy).await });
        (server, registry)
    }

    fn heartbeat(&self, node: u64, as_of: u64) {
        self.heartbeats.send_replace(CatalogRevision::Known { node: Revision(node), as_of: Revision(as_of) });
    }

    async fn respond(&mut self, result: ReportResult) -> InstancePage {
        let (mut pages, responder) = timeout(HOUR, self.calls.recv()).await.unwrap().unwrap();
        responder.send(result).unwrap();
        pages.remove(0)
    }

    async fn accept(&mut self, revision: u64) -> InstancePage {
        self.respond(ReportResult { catalog_revision: revision, revision, ..ReportResult::default() }).await
    }

    async fn assert_no_report(&mut self) {
        assert!(timeout(HOUR, self.calls.recv()).await.is_err());
    }
}

#[test]
fn the_newest_lease_wins_and_an_older_one_stands_by() {
    let registry = Registry::default();
    let [oldest, older, newest] = [(); 3].map(|()| register(&registry, "web", 1).unwrap());
    let version = registry.store.borrow().version();

    drop(oldest);
    older.set(vec![instance("web", "web-0")], Uuid::max(), |_| false).unwrap();
    assert!(matches!(older.state(), LeaseState::Superseded(_)));
    assert_eq!(registry.store.borrow().version(), version);

    drop(newest);
    assert_eq!(older.state(), LeaseState::Pending);
    assert_eq!(registry.instances().len(), 1);
}

#[test]
fn a_refused_replacement_registers_nothing() {
    let registry = Registry::default();
    let _web = register(&registry, "web", 1).unwrap();

    let lease = registry.lease();
    let result = lease.set(vec![instance("db", "db-0"), instance("db", "web-0")], Uuid::nil(), |_| false);
    assert!(matches!(result, Err(RegisterError::IdInUse(_))));
    assert_eq!(registry.instances(), [instance("web", "web-0")]);
}

#[test]
fn a_service_and_a_namespace_leave_room_for_others() {
    let registry = Registry::default();
    let _web = register(&registry, "team/web", 256).unwrap();
    assert!(matches!(register(&registry, "team/web", 1), Err(RegisterError::ServiceFull(_))));

    let _db = register(&registry, "team/db", 128).unwrap();
    assert!(matches!(register(&registry, "team/api", 1), Err(RegisterError::NamespaceFull(_))));

    let _other = register(&registry, "other/web", 128).unwrap();
    assert!(matches!(register(&registry, "api", 1), Err(RegisterError::AgentFull)));
}

#[test]
fn a_large_report_is_split_into_pages() {
    let mut large = instance("web", "web").instance;
    large.definition.tags = vec!["x".repeat(4000)];
    let instances = vec![(large, Uuid::nil(), Default::default()); INSTANCES_PER_AGENT_MAX];
    let snapshot = store::Snapshot {
        version: 1,
        instances,
        with_unusable_address: Default::default(),
        keeps_unlisted: false,
        removed: Vec::new(),
    };

    let pages = pages::paginate(&snapshot, Revision(0), [10, 0, 0, 1].into());
    assert_eq!(pages.iter().map(|page| page.instances.len()).sum::<usize>(), INSTANCES_PER_AGENT_MAX);
    for (index, page) in pages.iter().enumerate() {
        assert!(page.instances.len() < 16);
        assert_eq!(page.header.is_some(), index == 0);
        assert_eq!(page.is_last, index == pages.len() - 1);
    }
}

#[tokio::test(start_paused = true)]
async fn changes_are_reported_at_most_once_a_second_and_a_shutdown_is_not() {
    let (mut server, registry) = ScriptedServer::start(0);
    server.assert_no_report().await;

    let started = Instant::now();
    let web = register(&registry, "web", 1).unwrap();
    server.accept(1).await;
    assert_eq!(started.elapsed().as_secs(), 0);

    let _db = register(&registry, "db", 1).unwrap();
    assert_eq!(server.accept(2).await.instances.len(), 2);
    assert_eq!(started.elapsed().as_secs(), 1);
    assert_eq!(web.state(), LeaseState::Stored);

    registry.close();
    drop(web);
    server.assert_no_report().await;
}

#[tokio::test(start_paused = true)]
async fn an_older_heartbeat_counts_only_on_a_new_connection() {
    let (mut server, registry) = ScriptedServer::start(0);
    server.assert_no_report().await;
    let _web = register(&registry, "web", 1).unwrap();
    server.accept(10).await;

    server.heartbeat(0, 9);
    server.assert_no_report().await;
    server.heartbeat(11, 11);
    assert_eq!(server.accept(20).await.header.unwrap().based_on, 11);

    server.heartbeats.send_replace(CatalogRevision::Unknown);
    server.assert_no_report().await;
    server.heartbeat(0, 15);
    assert_eq!(server.accept(16).await.header.unwrap().based_on, 0);
}

#[tokio::test(start_paused = true)]
async fn the_restart_grace_allows_deregistrations_and_outlasts_an_outage() {
    let (mut server, registry) = ScriptedServer::start(5);
    drop(register(&registry, "web", 1).unwrap());
    let page = server.accept(6).await;
    assert!(page.header.unwrap().keeps_unlisted);
    assert_eq!(page.removed[0].id, "web-0");

    let db = register(&registry, "db", 1).unwrap();
    server.accept(7).await;
    db.wait_for_change(&LeaseState::Pending).await;

    server.heartbeats.send_replace(CatalogRevision::Unknown);
    server.assert_no_report().await;

    let reconnected = Instant::now();
    server.heartbeat(7, 7);
    assert!(!server.accept(8).await.header.unwrap().keeps_unlisted);
    assert_eq!(reconnected.elapsed().as_secs(), RESTART_GRACE.as_secs());
}

#[tokio::test(start_paused = true)]
async fn failures_and_refusals_are_retried_with_the_current_token() {
    let (mut server, registry) = ScriptedServer::start(0);
    let web = register(&registry, "web", 1).unwrap();
    drop(server.calls.recv().await);

    let key = Some(key_to_wire(&instance("web", "web-0").instance.definition.key()));
    let refused = vec![RefusedInstance { key, reason: "ACL not found".into() }];
    for _ in 0..10 {
        let started = Instant::now();
        server.respond(ReportResult { refused: refused.clone(), ..ReportResult::default() }).await;
        assert!((1..=20).contains(&started.elapsed().as_secs()));
    }

    let refusal = web.state();
    assert!(matches!(refusal, LeaseState::Retrying(ReportError::Refused { .. })));

    web.set(vec![instance("web", "web-0")], Uuid::max(), |_| false).unwrap();
    assert_eq!(server.accept(1).await.instances[0].secret[..], Uuid::max().as_bytes()[..]);
    web.wait_for_change(&refusal).await;
    assert_eq!(web.state(), LeaseState::Stored);
}

#[tokio::test(start_paused = true)]
async fn a_registration_waits_for_a_connection() {
    let (mut server, registry) = ScriptedServer::start(0);
    server.heartbeats.send_replace(CatalogRevision::Unknown);
    let web = register(&registry, "web", 1).unwrap();
    server.assert_no_report().await;
    assert_eq!(web.state(), LeaseState::Retrying(ReportError::Disconnected));

    server.heartbeat(0, 1);
    assert_eq!(server.accept(2).await.instances.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_output_that_changes_every_second_is_reported_less_and_less_often() {
    let (mut server, registry) = ScriptedServer::start(0);
    let lease = registry.lease();
    let check = Check { id: "http".into(), name: "HTTP".into(), kind: CheckKind::Http, status: CheckStatus::Critical };
    let mut local = instance("web", "web");
    local.instance.checks.push(check);

    let mut reported = Vec::new();
    for second in 0..HOUR.as_secs() {
        local.outputs.insert("http".into(), format!("run {second}"));
        lease.set(vec![local.clone()], Uuid::nil(), |_| true).unwrap();

        tokio::time::sleep(Duration::from_secs(1)).await;
        if !server.calls.is_empty() {
            reported.push(server.accept(second + 1).await.instances.remove(0).outputs);
        }
    }

    assert_eq!(reported[0], ["run 0"]);
    assert!((12..25).contains(&reported.len()), "{reported:?}");
}
