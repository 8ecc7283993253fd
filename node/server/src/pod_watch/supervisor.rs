//! Starts and stops the watch of each namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use carrack_authority::{State, WatchKey, access::login::KUBERNETES};
use carrack_base::transparent::NAMESPACES_MAX;
use carrack_integrations::auth::kubernetes::{
    settings::Settings,
    workloads::{WatchedNamespace, WorkloadClient},
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    LabeledNamespaces, mesh,
    mirror::{self, MirrorSender},
    namespace,
};
use crate::context::ServerContext;

/// The interval at which the auth method and the namespaces of the pod agents are read again.
/// The data for transparent pods changes at most this often.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait of a server that has no pod agents, and admits none.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

/// Runs the watches until the server stops.
pub async fn run(context: Arc<ServerContext>) {
    let mut stopped = context.stopped.clone();

    let supervise = async {
        loop {
            wait_until_needed(&context).await;
            if let Some(settings) = current_settings(&context) {
                watch_cluster(&context, settings).await;
            }

            context.agent_feed.pod_watch.retain_views(&BTreeSet::new());
            context.agent_feed.pod_watch.is_labeled_current.store(false, Relaxed);
            context.agent_feed.pod_watch.mesh.send_replace(Arc::default());
            sleep(PLAN_INTERVAL).await;
        }
    };

    tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => {}
        () = supervise => {}
    }
}

/// A server that admits no pod agents can still serve those that have joined earlier, or through another server.
async fn wait_until_needed(context: &ServerContext) {
    while !context.settings.inject.admits_pod_agents() {
        let applied = context.replica.state();
        if applied.state.cluster().pod_agents().next().is_some() {
            return;
        }

        let revision = applied.state.modified(&WatchKey::Agents);
        drop(applied);
        if context.replica.wait_for(WatchKey::Agents, revision, Instant::now() + IDLE_INTERVAL).await.is_err() {
            // The limit on watchers is reached.
            sleep(PLAN_INTERVAL).await;
        }
    }
}

/// Returns the settings of `inject.auth_method`. Without usable ones, no pod can log in, and each login reports why.
fn current_settings(context: &ServerContext) -> Option<Settings> {
    let applied = context.replica.state();
    let method = applied.state.access().logins().method(&context.settings.inject.auth_method)?;
    if method.kind != KUBERNETES {
        return None;
    }
    Settings::from_stored(&method.config).ok()
}

/// Watches the cluster of these settings, until they change. Dropping a `JoinSet` cancels its task.
async fn watch_cluster(context: &Arc<ServerContext>, settings: Settings) {
    let inject = &context.settings.inject;
    let pod_watch = &context.agent_feed.pod_watch;
    let client = Arc::new(WorkloadClient::new(context.login.kubernetes.clone(), inject.auth_method.clone(), settings));
    let limit_problem = pod_watch.problems.register();

    let mut label_task = JoinSet::new();
    if inject.enrolls_by_label {
        label_task.spawn(watch_labels(context.clone(), client.clone()));
    }

    let mut publisher = mesh::Publisher::default();
    let mut running = BTreeMap::<String, JoinSet<()>>::new();
    while current_settings(context).as_ref() == Some(client.settings()) {
        let mut wanted = wanted_namespaces(context, &context.replica.state().state);

        limit_problem.replace(wanted.get(NAMESPACES_MAX).map(|first| {
            format!(
                "the state of the Kubernetes namespace {first} is unknown: {} namespaces are enrolled or have pod \
                 agents, but a server watches at most {NAMESPACES_MAX}",
                wanted.len()
            )
        }));
        wanted.truncate(NAMESPACES_MAX);

        let watched = BTreeSet::from_iter(wanted);
        running.retain(|namespace, _| watched.contains(namespace));
        pod_watch.retain_views(&watched);
        for name in watched {
            running.entry(name).or_insert_with_key(|name| {
                JoinSet::from_iter([namespace::run(context.clone(), client.clone(), name.clone())])
            });
        }

        // Before it has caught up, a server could report outdated identities.
        if inject.enrolls_by_label && context.has_caught_up() {
            publisher.publish(context);
        }

        sleep(PLAN_INTERVAL).await;
    }
}

/// Returns the namespaces to watch. Those with pod agents come first, in case there are too many.
fn wanted_namespaces(context: &ServerContext, state: &State) -> Vec<String> {
    let inject = &context.settings.inject;
    let pods = state.cluster().pod_agents().map(|(_, pod)| pod).filter(|pod| pod.method == inject.auth_method);
    let with_agents = BTreeSet::from_iter(pods.map(|pod| &pod.namespace));

    let labeled = context.agent_feed.pod_watch.labeled_namespaces();
    let enrolled = BTreeSet::from_iter(inject.namespaces.iter().chain(labeled.keys()));
    with_agents.iter().chain(enrolled.difference(&with_agents)).map(|name| (*name).clone()).collect()
}

/// Keeps the list of labeled namespaces current, until the future is dropped.
async fn watch_labels(context: Arc<ServerContext>, client: Arc<WorkloadClient>) {
    let pod_watch = &context.agent_feed.pod_watch;
    let reserved = reserved_namespaces(&context, &client).await;
    let mirror = MirrorSender::<WatchedNamespace>::default();

    let mut namespaces = mirror.subscribe();
    let publish = async {
        while namespaces.changed().await.is_ok() {
            let mirrored = namespaces.borrow_and_update();
            pod_watch.is_labeled_current.store(mirrored.is_some(), Relaxed);
            let Some(objects) = &*mirrored else { continue };

            let labeled = objects.iter().filter(|namespace| !reserved.contains(&namespace.name));
            let by_name = labeled.map(|namespace| (namespace.name.clone(), namespace.clone())).collect();
            *pod_watch.labeled.lock() = Arc::new(LabeledNamespaces { version: objects.version, by_name });
        }
    };

    tokio::join!(mirror::run(&context, &client, None, &mirror), publish);
}

async fn reserved_namespaces(context: &ServerContext, client: &WorkloadClient) -> Vec<String> {
    let problem = context.agent_feed.pod_watch.problems.register();

    loop {
        match client.reserved_namespaces().await {
            Ok(reserved) => return reserved,
            Err(error) => problem.replace(Some(format!("a label cannot enroll a Kubernetes namespace: {error}"))),
        };
        sleep(PLAN_INTERVAL).await;
    }
}
