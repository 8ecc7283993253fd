//! Holds a server back until its datacenter has at least the feature level of the previous release. Code outside the
//! state machine can therefore ignore older levels.

use std::{sync::Arc, time::Duration};

use carrack_authority::id::FeatureLevel;
use carrack_raft::{Replica, ports::FatalHook};
use carrack_server::{
    cluster::{leaderless::LeaderlessTask, level_migration, transport::Transport, trust_task::TrustTask},
    context::ServerContext,
    reconciler::{self, Task},
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::listeners::wait_for_stop;

const READ_TIMEOUT: Duration = Duration::from_secs(5);
const READ_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Returns once the level is raised. Meanwhile, only the tasks run that Raft and the audit log need.
pub(super) async fn run(context: &Arc<ServerContext>, transport: &Arc<Transport>, progress: &watch::Sender<String>) {
    let replica = &context.replica;
    let search = context.cluster.peer_discovery.clone();
    let reconcilers: [Arc<dyn Task>; 2] = [
        Arc::new(TrustTask { transport: transport.clone() }),
        Arc::new(LeaderlessTask { replica: replica.clone(), search, since: Mutex::default() }),
    ];

    let stop = watch::Sender::new(false);
    let mut tasks = JoinSet::new();
    for task in reconcilers {
        tasks.spawn(reconciler::run(task, replica.clone(), context.status.task_errors.clone(), stop.subscribe()));
    }
    if let Some(audit) = context.audit.clone() {
        tasks.spawn(audit.flush_periodically(replica.clone(), stop.subscribe()));
    }

    level_migration::run(context.clone(), progress).await;

    stop.send_replace(true);
    tasks.join_all().await;
}

/// Exits the process if a server that started without data has received a state that needs the migration. Such a server
/// never counts as caught up, so it serves no agent and authorizes no connection before that.
pub(super) async fn exit_if_needed_after_joining(replica: Replica, fatal: FatalHook, stopped: watch::Receiver<bool>) {
    let check = async {
        while replica.read_linearizable(Instant::now() + READ_TIMEOUT).await.is_err() {
            sleep(READ_RETRY_DELAY).await;
        }

        if level_migration::is_needed(&replica) {
            fatal(&format!(
                "this server has joined a datacenter at feature level {}, but needs level {}: start it again, and it \
                 takes part in raising the level; see docs/operations/upgrading.md#open-older-data",
                replica.state().state.cluster().feature_level(),
                FeatureLevel::OLDEST
            ));
        }
    };

    tokio::select! {
        () = check => {}
        () = wait_for_stop(stopped) => {}
    }
}
