//! The tasks that fetch reports: from the other servers of this datacenter, and from the primary.

use std::{io, sync::Arc, time::Duration};

use carrack_authority::{
    State, WatchKey,
    cluster::member::Member,
    federation::{Datacenter, Table},
    time::Timestamp,
};
use carrack_base::{
    grpc_client::{call_with_timeout, connect, failure_reason},
    log,
};
use carrack_ports::error_chain::{describe, format_chain};
use carrack_proto::server::{
    ReportRequest, ReportResponse, cluster_client::ClusterClient, reports_client::ReportsClient,
};
use futures::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Code, transport::Channel};

use super::datacenter_report;
use crate::{
    context::ServerContext,
    federation::{handback::hand_back, switchover::reattach_if_primary_moved, wan::WanChannels},
    status::old_peers,
};

/// Interval between polls of the other servers, and between reports of an idle secondary.
const INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of one report exchange with another server.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Shortest interval between reports to the primary, which rate-limits them.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// A secondary is considered disconnected if its last recorded contact with the primary is older than this. While
/// connected, its leader records a contact every 30 s.
const RECORDED_CONTACT_AGE_MAX: Duration = Duration::from_secs(45);
/// The tables whose replication `ca halt` and the revocation commands wait for.
const CONFIRMED_TABLES: [Table; 3] = [Table::Ca, Table::Revocations, Table::RevokedIssuers];

#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error(transparent)]
    Connect(#[from] tonic::transport::Error),
    #[error("{reason}")]
    Failed { reason: String },
    #[error("the server did not respond in time")]
    Timeout,
}

/// Exchanges reports until the server stops.
pub async fn run(context: Arc<ServerContext>, channels: Arc<WanChannels>) {
    let polling = async {
        loop {
            poll_peers(&context).await;
            sleep(INTERVAL).await;
        }
    };

    let mut stopped = context.stopped.clone();
    tokio::select! {
        () = polling => {}
        () = report_to_primary(&context, &channels) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }

    // Dropping the channels closes the connections to the other servers.
    context.status.reports.peers.lock().clear();
}

/// Fetches the report of every other server of this datacenter. Each result is stored when it arrives, so the future
/// may be cancelled.
pub async fn poll_peers(context: &ServerContext) {
    let applied = context.replica.state();
    let peers = &context.status.reports.peers;
    peers.lock().retain(|node, _| applied.state.cluster().member(*node).is_some());
    context.status.reports.sign_ins.prune(&applied.state);

    let others = applied.state.cluster().members().filter(|member| member.node != context.identity.node);
    let polls = others.map(|member| async move {
        let polled = timeout(RESPONSE_TIMEOUT, poll(context, member)).await;
        match polled.unwrap_or(Err(PollError::Timeout)) {
            Ok((channel, report)) => context.status.reports.receive_from_peer(member.node, channel, report),
            // Not worth a warning: `carrack status` detects unreachable servers separately.
            Err(error) => {
                let error = format_chain(&error);
                log::debug!(server = %member.name, error, "cannot fetch a peer server's status report");
                peers.lock().remove(&member.node);
            }
        }
    });
    join_all(polls).await;
}

async fn poll(context: &ServerContext, member: &Member) -> Result<(Channel, ReportResponse), PollError> {
    let channel = channel_to(context, member).await?;
    let request = ReportRequest { node_id: context.identity.node.0 };
    let response = ClusterClient::new(channel.clone())
        .report(request)
        .await
        .map_err(|status| PollError::Failed { reason: failure_reason(&status) })?;
    Ok((channel, response.into_inner()))
}

/// Returns the open channel to another server of this datacenter, or a new one.
pub(crate) async fn channel_to(context: &ServerContext, member: &Member) -> Result<Channel, tonic::transport::Error> {
    let open = context.status.reports.peers.lock().get(&member.node).map(|(channel, _)| channel.clone());
    match open {
        Some(channel) => Ok(channel),
        None => connect_to(context, member).await,
    }
}

/// Connects to the gRPC port of another server of this datacenter.
pub(crate) async fn connect_to(context: &ServerContext, member: &Member) -> Result<Channel, tonic::transport::Error> {
    let dialer = context.cluster.peer_discovery.dialer.clone();
    let address = member.addresses.grpc.clone();
    let expected = (context.identity.cluster, member.node);

    let dial = move || {
        let dialer = dialer.clone();
        let address = address.clone();
        async move {
            let (stream, server) = dialer.dial(&address).await?;
            if (server.cluster, server.node) != expected {
                return Err(io::Error::other(format!("a different server, {server}, responded at this address")));
            }
            Ok(stream)
        }
    };
    connect(|endpoint| endpoint, dial).await
}

async fn report_to_primary(context: &ServerContext, channels: &WanChannels) {
    loop {
        let applied = context.replica.state();
        let state = &applied.state;
        let Some(primary) = state.cluster().primary().and_then(|name| state.federation().datacenter(name)) else {
            *context.status.reports.removal.lock() = None;
            *context.status.reports.too_old_primary.lock() = None;
            wait_for_progress(context, state).await;
            continue;
        };

        let is_leader = context.replica.status().leadership.is_ready_leader();
        let is_exchanged = is_leader && exchange(context, channels, state, primary).await;
        let is_disconnected = !is_exchanged && has_lost_contact(context, state, primary);

        let is_removed = is_disconnected && channels.is_unknown_to(primary).await;
        *context.status.reports.removal.lock() = is_removed.then(|| removal_problem(context, primary));

        // The leader's exchange has already checked the primary's feature level.
        let is_refusing = context.status.reports.too_old_primary.lock().is_some();
        if !is_leader && (is_disconnected || is_refusing) {
            old_peers::check_primary(context, state).await;
        }

        sleep(INTERVAL_MIN).await;
        wait_for_progress(context, state).await;
    }
}

/// Returns whether this datacenter has joined the primary, but this server sees no sign that it is still connected.
fn has_lost_contact(context: &ServerContext, state: &State, primary: &Datacenter) -> bool {
    let now = context.replica.cluster_time();
    let last_contact = state.federation().replication_progress(Table::Datacenters).last_contact;
    if last_contact == Timestamp::EPOCH {
        return false;
    }

    if let Some(status) = &*context.federation.secondary.borrow() {
        return !status.streams.values().any(|stream| stream.is_open);
    }
    match context.status.reports.latest(primary, now) {
        Some(report) => now.since(Timestamp(report.received_at_ms)) > 3 * INTERVAL,
        None => now.since(last_contact) > RECORDED_CONTACT_AGE_MAX,
    }
}

/// Sends this datacenter's report to the primary and stores the primary's report. Returns whether the exchange
/// succeeded.
async fn exchange(context: &ServerContext, channels: &WanChannels, state: &State, primary: &Datacenter) -> bool {
    let response = async {
        let attempt = channels.connect_primary(primary).await;
        old_peers::record_primary(context, &attempt);
        let connection = attempt.map_err(|error| error.to_string())?;

        let mut client = ReportsClient::new(connection.channel);
        let report = datacenter_report(context, state);
        let response =
            call_with_timeout(RESPONSE_TIMEOUT, report, |request| async move { client.exchange(request).await }).await;

        // A datacenter that is no longer the primary refuses the report.
        if response.as_ref().is_err_and(|status| status.code() == Code::FailedPrecondition)
            && let Err(error) = reattach_if_primary_moved(context, state, primary).await
        {
            log::warn!(error = describe(&*error), "cannot reattach to the primary's successor; retrying");
        }
        response.map_err(|status| failure_reason(&status))
    };

    match response.await {
        Ok(mut report) => {
            let awaits_handback = report.awaits_handback;
            let inheritance = std::mem::take(&mut report.inheritance);
            context.status.reports.receive(state, &primary.name, report, context.replica.cluster_time());
            if awaits_handback && let Err(error) = hand_back(context, channels, state, primary, &inheritance).await {
                log::warn!(
                    error = describe(&*error),
                    "cannot hand back this datacenter's records to the primary; retrying"
                );
            }
            true
        }
        // Not worth a warning: the replication streams report an unreachable primary.
        Err(error) => {
            log::debug!(error, "cannot exchange status reports with the primary datacenter");
            false
        }
    }
}

fn removal_problem(context: &ServerContext, primary: &Datacenter) -> String {
    let own = &context.identity.datacenter;
    let primary = &primary.name;
    format!(
        "this datacenter was removed from the federation: the primary `{primary}` no longer knows `{own}`, after \
         `carrack federation remove` or a restore from an older backup. It receives no revocations, tokens or \
         intentions, and issues certificates until its issuers expire. To retire it, stop its servers. To join \
         again, restart one of them with `--join-primary` and a new token from `carrack federation token \
         --datacenter {own}` in {primary}"
    )
}

/// Waits until one of [`CONFIRMED_TABLES`] has advanced since `reported`, until the primary has changed, or for
/// [`INTERVAL`].
async fn wait_for_progress(context: &ServerContext, reported: &State) {
    let cursors = |state: &State| CONFIRMED_TABLES.map(|table| state.federation().replication_progress(table).cursor);
    let deadline = Instant::now() + INTERVAL;

    while Instant::now() < deadline {
        let applied = context.replica.state();
        if cursors(&applied.state) != cursors(reported)
            || applied.state.cluster().primary() != reported.cluster().primary()
        {
            return;
        }

        let revision = applied.state.modified(&WatchKey::Replication);
        if let Err(error) = context.replica.wait_for(WatchKey::Replication, revision, deadline).await {
            log::debug!(%error, "cannot watch replication progress; sending the next report after the full interval");
            sleep_until(deadline).await;
        }
    }
}
