//! Collects the reports of the parties that are connected to this server, and commits the changes in batches.
//!
//! A party repeats its report every few seconds, and each report is proposed at most once. If a delayed command from
//! another server overwrites the record, the party's next report corrects it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    Command, State,
    cluster::agent::AGENTS_MAX,
    id::{KeyId, NodeId, Revision},
    revocation::crl::subscriber::SubscriberId,
    roots::party::{
        LoadedTrust, PARTIES_PER_COMMAND_MAX, PROGRAMS_MAX, PartyCommand, PartyConnection, PartyDisconnection, PartyId,
        PartyReport, REPORT_INTERVAL, REPORT_TIMEOUT,
    },
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::log;
use carrack_ports::error_chain::format_chain;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::{
    context::ServerContext,
    reconciler::{PROPOSE_TIMEOUT, StepError, propose},
};

/// Minimum interval between two batches. A whole fleet reports a change at about the same time.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The stream number of a party that reports without a stream.
const NO_STREAM: u64 = 0;

/// The latest report of one party.
struct Received {
    report: PartyReport,
    presented_issuers: BTreeSet<KeyId>,
    /// The revision of this server's state when the report arrived.
    revision: Revision,
    stream: u64,
    /// The party counts as disconnected from this time.
    expires_at: Instant,
    is_proposed: bool,
}

/// The parties that report to this server.
#[derive(Default)]
pub struct PartyReports {
    received: Mutex<BTreeMap<PartyId, Received>>,
    last_stream: AtomicU64,
    changed: Notify,
}

/// Accepts the report of a program without an agent, or of this server.
pub fn receive(context: &ServerContext, report: PartyReport, presented_issuers: BTreeSet<KeyId>) {
    store(context, report, presented_issuers, NO_STREAM);
}

fn store(context: &ServerContext, report: PartyReport, presented_issuers: BTreeSet<KeyId>, stream: u64) {
    let state = &context.replica.state().state;
    let mut received = context.agent_feed.parties.received.lock();

    // The state would have no room for this program either.
    let is_full = received.len() >= PROGRAMS_MAX + AGENTS_MAX && matches!(report.id, PartyId::Program(_));
    if is_full && !received.contains_key(&report.id) {
        return;
    }

    let is_changed = received.get(&report.id).is_none_or(|previous| previous.report != report);
    let is_unrecorded = state.roots().is_new_party_report(context.identity.node, &report)
        || has_new_issuers(state, &report.id, &presented_issuers);
    if is_changed || is_unrecorded {
        context.agent_feed.parties.changed.notify_one();
    }

    let revision = Revision(state.index());
    let expires_at = Instant::now() + REPORT_TIMEOUT;
    let latest = Received { report, presented_issuers, revision, stream, expires_at, is_proposed: false };
    received.insert(latest.report.id.clone(), latest);
}

fn has_new_issuers(state: &State, id: &PartyId, presented_issuers: &BTreeSet<KeyId>) -> bool {
    state.roots().parties().presented_issuers(id).ne(presented_issuers)
}

/// Moves a program's records to the ID under which it now reports. The caller has authorized that report.
pub(crate) async fn rename_program(
    context: &ServerContext,
    from: SubscriberId,
    to: SubscriberId,
) -> Result<(), StepError> {
    // A report that is still waiting for its batch would create the old party again.
    context.agent_feed.parties.received.lock().remove(&PartyId::Program(from.clone()));

    propose(&context.replica, Command::Party(PartyCommand::RenameProgram { from, to })).await.map(drop)
}

/// Accepts the reports on one agent's stream. Dropping it disconnects the agent, unless it has a newer stream.
pub struct AgentReporter {
    context: Arc<ServerContext>,
    id: PartyId,
    stream: u64,
}

impl AgentReporter {
    pub fn new(context: Arc<ServerContext>, agent: Name) -> Self {
        let stream = context.agent_feed.parties.last_stream.fetch_add(1, Ordering::Relaxed) + 1;
        Self { context, id: PartyId::Agent(agent), stream }
    }

    pub fn report(&self, trust: LoadedTrust, presented_issuers: BTreeSet<KeyId>) {
        let report =
            PartyReport { id: self.id.clone(), trust: Arc::new(trust), expires_at: Timestamp::EPOCH, token: None };
        store(&self.context, report, presented_issuers, self.stream);
    }
}

impl Drop for AgentReporter {
    fn drop(&mut self) {
        let mut received = self.context.agent_feed.parties.received.lock();

        if let Some(latest) = received.get_mut(&self.id).filter(|latest| latest.stream == self.stream) {
            latest.expires_at = Instant::now();
            self.context.agent_feed.parties.changed.notify_one();
        }
    }
}

/// Commits reports and disconnections until the server stops.
pub async fn record_parties(context: Arc<ServerContext>) {
    let mut stopped = context.stopped.clone();

    let work = async {
        loop {
            // A timeout starts the periodic check for parties that have stopped reporting.
            let _ = timeout(REPORT_INTERVAL, context.agent_feed.parties.changed.notified()).await;

            while let Err(error) = commit_changes(&context).await {
                log::debug!(error = %format_chain(&*error), "cannot record the reports of parties; retrying");
                context.agent_feed.parties.received.lock().values_mut().for_each(|latest| latest.is_proposed = false);
                sleep(RETRY_DELAY).await;
            }
            sleep(BATCH_INTERVAL).await;
        }
    };

    tokio::select! {
        () = work => {}
        // An error means that the server was dropped, which also ends this task.
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn commit_changes(context: &ServerContext) -> Result<(), StepError> {
    let NewReports { parties, issuers } = take_reports(context, &context.replica.state().state);
    for batch in parties.chunks(PARTIES_PER_COMMAND_MAX) {
        commit(context, PartyCommand::Report(batch.to_vec())).await?;
    }
    // The state keeps the issuers only of a party that it has recorded, so they come second.
    for batch in issuers.chunks(PARTIES_PER_COMMAND_MAX) {
        commit(context, PartyCommand::ReportIssuers(batch.to_vec())).await?;
    }

    let disconnections = take_disconnections(context, &context.replica.state().state);
    for batch in disconnections.chunks(PARTIES_PER_COMMAND_MAX) {
        commit(context, PartyCommand::Disconnect(batch.to_vec())).await?;
    }
    Ok(())
}

#[derive(Default)]
struct NewReports {
    parties: Vec<PartyReport>,
    issuers: Vec<(PartyId, BTreeSet<KeyId>)>,
}

/// Returns the reports that would change the state, and marks all reports as proposed.
fn take_reports(context: &ServerContext, state: &State) -> NewReports {
    let own = context.identity.node;
    if state.cluster().member(own).is_none() {
        return NewReports::default();
    }

    let now = Instant::now();
    let mut reports = NewReports::default();

    for latest in context.agent_feed.parties.received.lock().values_mut() {
        let recorded = state.roots().parties().find(&latest.report.id);

        // The last report of a lost party counts, unless the party has reported elsewhere since.
        let is_current =
            latest.expires_at > now || recorded.is_none_or(|party| party.connection == PartyConnection::Connected(own));
        let is_due = is_current && !latest.is_proposed;
        latest.is_proposed = true;

        if is_due && state.roots().is_new_party_report(own, &latest.report) {
            reports.parties.push(latest.report.clone());
        }
        if is_due && has_new_issuers(state, &latest.report.id, &latest.presented_issuers) {
            reports.issuers.push((latest.report.id.clone(), latest.presented_issuers.clone()));
        }
    }
    reports
}

/// Forgets the parties that this server has lost, and returns those that are still recorded as connected. The leader
/// adds the parties of absent and removed servers.
fn take_disconnections(context: &ServerContext, state: &State) -> Vec<PartyDisconnection> {
    let own = context.identity.node;
    let absent = context.cluster.presence.absent(&context.replica);
    let is_leader = context.replica.status().leadership.is_ready_leader();
    let is_server_lost =
        |server: NodeId| absent.contains(&server) || (is_leader && state.cluster().member(server).is_none());

    let now = Instant::now();
    let mut received = context.agent_feed.parties.received.lock();
    let lost: BTreeMap<_, _> = received.extract_if(.., |_, latest| latest.expires_at <= now).collect();

    let disconnections = state.roots().parties().all().filter_map(|party| {
        let PartyConnection::Connected(server) = party.connection else { return None };

        let is_lost = if server == own {
            !received.contains_key(&party.id) && !matches!(party.id, PartyId::Server(_))
        } else {
            is_server_lost(server)
        };
        let last_contact = lost.get(&party.id).map(|latest| latest.revision).unwrap_or_default();
        is_lost.then(|| PartyDisconnection { id: party.id.clone(), server, last_contact })
    });
    disconnections.collect()
}

/// Also waits until this server has applied the command, because the next batch is compared with its result.
async fn commit(context: &ServerContext, command: PartyCommand) -> Result<(), StepError> {
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let proposed = context.replica.propose(Command::Party(command), deadline).await?;
    proposed.outcome.into_result()?;

    context.replica.wait_index(proposed.index, deadline).await.ok_or("this server is lagging")?;
    Ok(())
}
