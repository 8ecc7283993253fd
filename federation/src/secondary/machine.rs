//! The sans-IO state machine of a secondary's leader, which turns inputs into actions. Each failed operation is retried
//! with exponential backoff, independently of the others. An operation succeeds only once its result is recorded.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use carrack_authority::{
    Command, Rejection, State,
    backoff::Backoff,
    federation::{Change, Cursor, Datacenter, DatacenterInfo, ReplicationUpdate, Table},
    id::{FeatureLevel, NodeId, Revision},
    issuance::issuer::SignedIssuer,
    key::Der,
    plan::{
        sign::{SignIssuer, requested_issuers},
        waits::{Presence, Waits},
    },
    roots::rotation::{PROGRESS_REPORT_INTERVAL, RotationProgress},
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::check_issuer,
        csr::{CsrLimits, VerifiedIssuerCsr},
    },
};
use tokio::time::Instant;

use super::status::{SecondaryStatus, StreamError};
use crate::ports::{Announcement, IssuerSigningRequest, LogError, ReplicationMessage, WanError};

/// The initial retry delay, which doubles after each failure.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
/// The maximum retry delay. It bounds how long the datacenter takes to reconnect after a WAN outage.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);
/// The number of attempts after which a rate limit of the primary is reported as an error.
const THROTTLED_ATTEMPTS_MAX: u32 = 5;
/// A stream that is idle for this long is considered broken. This is three times the primary's heartbeat interval.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval for resending this datacenter's unchanged addresses and server list to the primary, in case a delayed
/// report from a deposed leader has overwritten them.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(300);
/// Interval for recording in the Raft log that an unchanged table is still in sync with the primary.
const SYNC_RECORD_INTERVAL: Duration = Duration::from_secs(30);

/// Interval for reporting the leaf counts under retired roots while those counts change.
const COUNTS_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks while a local wait blocks a root, because no event signals its deadline.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A failure to commit and apply a proposed command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

/// An event for the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The primary sent a message on a table's stream.
    Received(Table, ReplicationMessage),
    /// The local replica does not match the primary's digest, although it is fully caught up.
    DigestMismatch(Table, Cursor),
    /// A stream was closed or could not be opened.
    StreamClosed(Table, StreamError),
    /// The result of committing a replicated update to the Raft log.
    UpdateCommitted(Table, Result<(), CommitError>),
    /// The primary's response to an issuer request, which is identified by its revision.
    Signed(NodeId, Revision, Result<Der, WanError>),
    /// The result of committing an issuer to the Raft log.
    Recorded(NodeId, Result<(), CommitError>),
    /// The result of reporting this datacenter's addresses and server list to the primary.
    Announced(Announcement, Result<(), WanError>),
    /// The result of reporting this datacenter's rotation status to the primary.
    StatusReported(RotationProgress, Result<(), WanError>),
}

/// An operation that the state machine requests from its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a table's stream at this cursor.
    Open(Table, Cursor),
    /// Close a table's stream.
    Close(Table),
    /// Switch to another server in the primary, because this stream's server has stopped sending.
    AvoidServer(Table),
    /// Commit a replicated update. The stream is paused until the commit finishes.
    CommitUpdate(Table, Command),
    /// Read the next message from a table's stream.
    Continue(Table),
    /// Request a signed issuer from the primary.
    Sign(Revision, IssuerSigningRequest),
    /// Commit a signed issuer.
    Record(NodeId, Command),
    /// Report this datacenter's addresses and server list to the primary.
    Announce(Announcement),
    /// Report this datacenter's rotation status to the primary.
    ReportStatus(RotationProgress),
}

/// The output of one step of the state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineOutput {
    /// The actions to perform now.
    pub actions: Vec<Action>,
    /// When to poll the state machine again if no input arrives.
    pub wake_at: Option<Instant>,
}

/// The backoff state of a failed operation.
#[derive(Clone, Copy, Debug)]
struct Retry {
    backoff: Backoff,
    at: Option<Instant>,
    failures: u32,
}

impl Default for Retry {
    fn default() -> Self {
        Self { backoff: Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX), at: None, failures: 0 }
    }
}

impl Retry {
    fn failed(&mut self, now: Instant) {
        self.at = Some(now + self.backoff.next_delay());
        self.failures = self.failures.saturating_add(1);
    }

    /// Returns whether `error` is only a rate limit of the primary, which the next attempts are expected to pass.
    fn is_throttled(&self, error: &WanError) -> bool {
        matches!(error, WanError::Busy { .. }) && self.failures < THROTTLED_ATTEMPTS_MAX
    }

    fn is_due(&self, now: Instant) -> bool {
        self.at.is_none_or(|at| at <= now)
    }
}

#[derive(Debug, Default)]
struct Stream {
    /// When the attempt to open the replication stream started, or `None` if the stream is closed.
    since: Option<Instant>,
    /// Whether a command that resets the table's cursor for a full resync is in flight.
    is_resyncing: bool,
    retry: Retry,
}

#[derive(Debug, Default)]
struct PendingIssuer {
    /// The revision of the issuer request that is being signed by the primary or committed locally.
    in_flight: Option<Revision>,
    retry: Retry,
}

/// The state of a report that is sent to the primary whenever its content changes.
#[derive(Debug)]
struct ReportSender<T> {
    is_in_flight: bool,
    /// The last report that was sent successfully, and when.
    last_sent: Option<(T, Instant)>,
    retry: Retry,
}

impl<T> Default for ReportSender<T> {
    fn default() -> Self {
        Self { is_in_flight: false, last_sent: None, retry: Retry::default() }
    }
}

impl<T> ReportSender<T> {
    /// Returns whether to send the report to the primary now, and marks it as in flight if so. Otherwise schedules a
    /// wakeup. The `resend_at` callback receives the last report and its send time, and returns when to resend, or
    /// `None` to send immediately.
    fn is_due(
        &mut self,
        now: Instant,
        output: &mut MachineOutput,
        resend_at: impl FnOnce(&T, Instant) -> Option<Instant>,
    ) -> bool {
        if self.is_in_flight {
            return false;
        }
        let next_send_at = self.last_sent.as_ref().and_then(|(report, sent_at)| resend_at(report, *sent_at));
        if let Some(at) = next_send_at.filter(|at| *at > now) {
            wake(output, at);
        } else if self.retry.is_due(now) {
            self.is_in_flight = true;
        } else if let Some(at) = self.retry.at {
            wake(output, at);
        }
        self.is_in_flight
    }

    /// Records the result of sending a report. Returns the error message if it failed.
    fn record_result(&mut self, now: Instant, report: T, result: Result<(), WanError>) -> Option<String> {
        self.is_in_flight = false;
        match result {
            Ok(()) => {
                self.last_sent = Some((report, now));
                self.retry = Retry::default();
                None
            }
            Err(error) => {
                self.retry.failed(now);
                (!self.retry.is_throttled(&error)).then(|| error.to_string())
            }
        }
    }
}

/// The federation state machine for one term of a secondary's leader.
#[derive(Debug, Default)]
pub struct SecondaryMachine {
    streams: BTreeMap<Table, Stream>,
    signing: BTreeMap<NodeId, PendingIssuer>,
    announcing: ReportSender<Announcement>,
    progress_report: ReportSender<RotationProgress>,
    presence: Presence,
    /// The cluster time of the latest observation.
    cluster_time: Timestamp,
    /// This datacenter's feature level at the time when the replication streams were opened.
    level: FeatureLevel,
    /// The sequence number of the latest root activation that this datacenter has applied.
    activation: u64,
    status: SecondaryStatus,
}

impl SecondaryMachine {
    pub const fn status(&self) -> &SecondaryStatus {
        &self.status
    }

    /// Updates the set of local servers that have not responded for a while.
    pub fn observe(&mut self, absent: BTreeSet<NodeId>, cluster_time: Timestamp) {
        self.presence.absent_servers = absent;
        self.cluster_time = cluster_time;
    }

    /// Handles an input and returns the resulting actions.
    pub fn handle_input(
        &mut self,
        state: &State,
        cluster_time: Timestamp,
        now: Instant,
        input: Input,
    ) -> MachineOutput {
        let mut actions = self.check_level_change(state);
        actions.extend(self.check_activation_change(state));

        match input {
            Input::Received(table, message) => actions.extend(self.on_message(state, now, table, message)),
            Input::DigestMismatch(table, cursor) => actions.extend(self.start_resync(state, table, cursor)),
            Input::StreamClosed(table, reason) => self.on_stream_closed(now, table, reason),
            Input::UpdateCommitted(table, result) => actions.push(self.on_update_committed(now, table, result)),
            Input::Signed(node, revision, result) => {
                actions.extend(self.on_issuer_signed(state, cluster_time, now, node, revision, result));
            }
            Input::Recorded(node, result) => self.on_issuer_recorded(now, node, result),
            Input::Announced(report, result) => {
                self.status.unannounced = self.announcing.record_result(now, report, result)
            }
            Input::StatusReported(report, result) => {
                self.status.report_error = self.progress_report.record_result(now, report, result)
            }
        }

        let mut output = self.poll(state, now);
        actions.append(&mut output.actions);
        MachineOutput { actions, wake_at: output.wake_at }
    }

    /// Returns the actions that are due for the current state and time.
    pub fn poll(&mut self, state: &State, now: Instant) -> MachineOutput {
        let mut output = MachineOutput { actions: self.check_level_change(state), wake_at: None };
        output.actions.extend(self.check_activation_change(state));
        if primary(state).is_none() {
            return output;
        }

        for table in Table::ALL {
            self.poll_stream(state, now, table, &mut output);
        }
        self.poll_announcement(state, now, &mut output);
        self.poll_issuer_requests(state, now, &mut output);

        let progress = Waits::new(state, self.cluster_time.max(state.now()), &self.presence).progress_report();
        if progress.roots.len() > 1 && progress.roots.iter().any(|root| !root.is_acknowledged) {
            wake(&mut output, now + DEADLINE_CHECK_INTERVAL);
        }
        self.poll_status_report(progress, now, &mut output);
        output
    }

    /// Closes all streams after the feature level is raised. They reopen at the cursors that `State::apply` has reset.
    fn check_level_change(&mut self, state: &State) -> Vec<Action> {
        let level = state.cluster().feature_level();
        if std::mem::replace(&mut self.level, level) == level {
            return Vec::new();
        }

        let open =
            self.streams.iter_mut().filter_map(|(table, stream)| stream.since.take().map(|_| Action::Close(*table)));
        open.collect()
    }

    /// Closes the CA table's replication stream after this datacenter switches to a new active root, so that the roots
    /// are fetched again. Until the switch, the old root stayed active here regardless of its phase in the primary,
    /// where a rollback may have returned it to the prepared phase.
    fn check_activation_change(&mut self, state: &State) -> Option<Action> {
        let activation = state.roots().mesh().activation();
        let before = std::mem::replace(&mut self.activation, activation);
        // The first activation arrives together with the roots, so they are already current.
        if before == activation || before == 0 {
            return None;
        }

        let stream = self.streams.get_mut(&Table::Ca)?;
        stream.since.take().map(|_| Action::Close(Table::Ca))
    }

    fn poll_stream(&mut self, state: &State, now: Instant, table: Table, output: &mut MachineOutput) {
        let stream = self.streams.entry(table).or_default();
        let status = self.status.streams.entry(table).or_default();

        if let Some(since) = stream.since {
            let silent_since = status.last_contact.map_or(since, |last_contact| last_contact.max(since));
            if now < silent_since + STREAM_IDLE_TIMEOUT {
                return wake(output, silent_since + STREAM_IDLE_TIMEOUT);
            }

            stream.since = None;
            stream.retry.failed(now);
            status.is_open = false;
            status.last_error = Some(StreamError::Other(format!(
                "no message was received from the primary for {} s",
                STREAM_IDLE_TIMEOUT.as_secs()
            )));
            output.actions.push(Action::AvoidServer(table));
            output.actions.push(Action::Close(table));
        }

        if stream.retry.is_due(now) {
            stream.since = Some(now);
            // Always fetch these tables in full: each fits in one message and has no digest. A primary that was
            // restored from backup may have changed them at a revision below the cursor.
            let is_read_in_full = matches!(table, Table::Ca | Table::Datacenters | Table::RevokedIssuers);
            let from =
                if is_read_in_full { Cursor::default() } else { state.federation().replication_progress(table).cursor };
            output.actions.push(Action::Open(table, from));
            wake(output, now + STREAM_IDLE_TIMEOUT);
        } else if let Some(at) = stream.retry.at {
            wake(output, at);
        }
    }

    fn on_message(&mut self, state: &State, now: Instant, table: Table, message: ReplicationMessage) -> Option<Action> {
        // Ignore messages from a stream that has since been closed.
        self.streams.get(&table)?.since?;
        let message = self.without_refused_roots(state, message);
        self.status.lost_withdrawals.observe(state, table, &message);

        let stream = self.streams.entry(table).or_default();
        let status = self.status.streams.entry(table).or_default();

        // The primary may be back with an older state. It awaits a handback after its next rollback only if it knows
        // this datacenter's feature level, so the announcement is repeated immediately.
        let has_reconnected = !status.is_open && status.last_contact.is_some();
        if has_reconnected && table == Table::Datacenters {
            self.announcing.last_sent = None;
        }

        status.is_open = true;
        status.last_contact = Some(now);
        status.primary_revision = message.primary_revision;
        status.lag = if message.is_all { 0 } else { message.primary_revision.0.saturating_sub(message.to.revision.0) };

        let progress = state.federation().replication_progress(table);
        let has_changed = message.change != Change::Nothing || message.to != progress.cursor;
        // A recorded contact ends the hold of a recovered secondary.
        let is_due =
            state.now().since(progress.last_contact) >= SYNC_RECORD_INTERVAL || state.recovery().has_handback_hold();
        if !has_changed && !is_due && progress.last_contact != Timestamp::EPOCH {
            stream.retry = Retry::default();
            status.last_error = None;
            return Some(Action::Continue(table));
        }

        if is_first_resync_page(&message.change) {
            let revision = progress.cursor.revision;
            tracing::info!(%table, %revision, "starting a full resync of a table from the primary");
        }

        let primary = primary(state)?.cluster;
        let ReplicationMessage { change, to, is_all, .. } = message;
        let update = ReplicationUpdate { primary, table, from: progress.cursor, to, change, is_all };
        Some(Action::CommitUpdate(table, Command::ReplicateFromPrimary(Box::new(update))))
    }

    /// Removes rejected roots from a message but keeps the halt flag and the tainted roots, so that a global halt still
    /// applies here.
    fn without_refused_roots(&mut self, state: &State, message: ReplicationMessage) -> ReplicationMessage {
        let (Change::CaAndSwitches(ca, controls) | Change::CaAndSettings(ca, controls, _)) = &message.change else {
            return message;
        };

        let refused = state.roots().root_refusal(state.cluster(), ca);
        let controls_only =
            refused.is_some().then(|| state.roots().switches_only_change(state.cluster(), ca, controls));

        if refused != self.status.refused_roots {
            if let Some(refused) = &refused {
                tracing::error!(reason = %refused.reason, "this secondary rejected the primary's root certificates; \
                    replicating only the flag that halts issuance and the tainted status of roots");
            }
            self.status.refused_roots = refused;
        }

        match controls_only {
            Some(change) => ReplicationMessage { change, ..message },
            None => message,
        }
    }

    /// Proposes a reset of the table's replication cursor, which makes the primary send the whole table.
    fn start_resync(&mut self, state: &State, table: Table, from: Cursor) -> Option<Action> {
        let stream = self.streams.entry(table).or_default();
        stream.since?;
        stream.is_resyncing = true;

        let error = format!(
            "the local replica did not match the primary at revision {}; starting a full resync",
            from.revision
        );
        tracing::error!(%table, "{error}");
        self.status.streams.entry(table).or_default().last_error = Some(StreamError::Other(error));
        let primary = primary(state)?.cluster;
        let update =
            ReplicationUpdate { primary, table, from, to: Cursor::default(), change: Change::Nothing, is_all: false };
        Some(Action::CommitUpdate(table, Command::ReplicateFromPrimary(Box::new(update))))
    }

    fn on_update_committed(&mut self, now: Instant, table: Table, result: Result<(), CommitError>) -> Action {
        let stream = self.streams.entry(table).or_default();
        let status = self.status.streams.entry(table).or_default();
        let is_resyncing = std::mem::take(&mut stream.is_resyncing);

        match result {
            Ok(()) if is_resyncing => {
                stream.since = None;
                stream.retry = Retry::default();
                status.is_open = false;
                Action::Close(table)
            }
            Ok(()) => {
                stream.retry = Retry::default();
                status.last_error = None;
                Action::Continue(table)
            }
            // Close the stream, so that the uncommitted update is fetched again from the committed cursor.
            Err(reason) => {
                stream.since = None;
                stream.retry.failed(now);
                status.is_open = false;
                status.last_error = Some(StreamError::Other(reason.to_string()));
                Action::Close(table)
            }
        }
    }

    fn on_stream_closed(&mut self, now: Instant, table: Table, reason: StreamError) {
        let stream = self.streams.entry(table).or_default();
        if stream.since.take().is_some() {
            stream.retry.failed(now);
            let status = self.status.streams.entry(table).or_default();
            status.is_open = false;
            status.last_error = Some(reason);
        }
    }

    /// Sends the pending issuer requests to the primary. They wait while a report of this datacenter's server list is
    /// in flight, because the primary signs only for servers in that list.
    fn poll_issuer_requests(&mut self, state: &State, now: Instant, output: &mut MachineOutput) {
        let requests = requested_issuers(state);
        self.signing.retain(|node, signing| {
            signing.in_flight.is_some() || requests.iter().any(|request| request.member.node == *node)
        });
        self.status.unsigned.retain(|node, _| requests.iter().any(|request| request.member.node == *node));

        for SignIssuer { member, request, root } in requests {
            let signing = self.signing.entry(member.node).or_default();
            if signing.in_flight.is_some() || self.announcing.is_in_flight {
                continue;
            }
            if !signing.retry.is_due(now) {
                if let Some(at) = signing.retry.at {
                    wake(output, at);
                }
                continue;
            }

            signing.in_flight = Some(request.revision);
            let signing_request = IssuerSigningRequest {
                node: member.node,
                node_name: member.name.clone(),
                root: root.material.id,
                csr: request.csr.clone(),
            };
            output.actions.push(Action::Sign(request.revision, signing_request));
        }
    }

    /// Verifies the primary's certificate before proposing it: the key, the root's signature, the path length, the
    /// validity period and the trust domain.
    fn on_issuer_signed(
        &mut self,
        state: &State,
        cluster_time: Timestamp,
        now: Instant,
        node: NodeId,
        revision: Revision,
        result: Result<Der, WanError>,
    ) -> Option<Action> {
        let signing = self.signing.entry(node).or_default();
        if result.as_ref().is_err_and(|error| signing.retry.is_throttled(error)) {
            signing.in_flight = None;
            signing.retry.failed(now);
            return None;
        }

        let verified = result.map_err(|error| error.to_string()).and_then(|certificate| {
            let request = requested_issuers(state).into_iter().find(|request| request.member.node == node);
            let request = request.filter(|request| request.request.revision == revision);
            let request = request.ok_or_else(|| {
                "the request for an issuer certificate has been superseded by a newer request".to_owned()
            })?;
            verify(state, cluster_time, &request, certificate)
        });

        match verified {
            Ok(signed) => Some(Action::Record(node, Command::RecordIssuer(signed))),
            Err(reason) => {
                self.on_issuer_failed(now, node, reason);
                None
            }
        }
    }

    fn on_issuer_recorded(&mut self, now: Instant, node: NodeId, result: Result<(), CommitError>) {
        match result {
            Ok(()) => {
                self.signing.remove(&node);
                self.status.unsigned.remove(&node);
            }
            Err(error) => self.on_issuer_failed(now, node, error.to_string()),
        }
    }

    fn on_issuer_failed(&mut self, now: Instant, node: NodeId, reason: String) {
        let signing = self.signing.entry(node).or_default();
        signing.in_flight = None;
        signing.retry.failed(now);

        if self.status.unsigned.get(&node) != Some(&reason) {
            tracing::warn!(%node, %reason, "failed to obtain an issuer certificate from the primary datacenter; \
                retrying");
        }
        self.status.unsigned.insert(node, reason);
    }

    fn poll_announcement(&mut self, state: &State, now: Instant, output: &mut MachineOutput) {
        let Some(own) = state.own_datacenter() else { return };
        let announcement = Announcement {
            facts: DatacenterInfo::from(own),
            servers: state.cluster().own_servers(),
            reads: state.cluster().feature_level(),
            deleted_namespaces: state.access().namespaces_to_confirm(state.cluster()),
            jwt_keys: state.issuance().jwt_keys_to_confirm(state.cluster()),
            refresh_hint: state.roots().longest_refresh_hint(),
            revoked_servers_without_ca_key: state.revoked_servers_without_ca_key(),
        };

        if self.announcing.is_due(now, output, |sent, at| (*sent == announcement).then(|| at + ANNOUNCE_INTERVAL)) {
            output.actions.push(Action::Announce(announcement));
        }
    }

    /// Reports the rotation status. Changes that a rotation waits for are sent immediately, changed leaf counts are
    /// rate limited, and an unchanged status is resent as a heartbeat.
    fn poll_status_report(&mut self, progress: RotationProgress, now: Instant, output: &mut MachineOutput) {
        let resend_at = |sent: &RotationProgress, at: Instant| match sent {
            sent if sent.differs_significantly(&progress) => None,
            sent if *sent == progress => Some(at + PROGRESS_REPORT_INTERVAL),
            _ => Some(at + COUNTS_REPORT_INTERVAL),
        };

        if self.progress_report.is_due(now, output, resend_at) {
            output.actions.push(Action::ReportStatus(progress));
        }
    }
}

/// Returns whether a change is the first page of a full resync.
const fn is_first_resync_page(change: &Change) -> bool {
    match change {
        Change::Policies { page: Some(page), .. }
        | Change::Tokens { page: Some(page), .. }
        | Change::TokensAndCreators { page: Some(page), .. }
        | Change::Intentions { page: Some(page), .. }
        | Change::Revocations { page: Some(page), .. }
        | Change::RevocationsAndTombstones { page: Some(page), .. } => page.after.is_none(),
        _ => false,
    }
}

fn wake(output: &mut MachineOutput, at: Instant) {
    output.wake_at = Some(output.wake_at.map_or(at, |other| other.min(at)));
}

fn primary(state: &State) -> Option<&Datacenter> {
    state.federation().datacenter(state.cluster().primary()?).map(|primary| &**primary)
}

fn verify(
    state: &State,
    cluster_time: Timestamp,
    request: &SignIssuer,
    certificate: Der,
) -> Result<SignedIssuer, String> {
    let describe =
        |error: &dyn std::error::Error| format!("the issuer certificate from the primary is refused: {error}");
    let cluster = state.cluster().identity().ok_or_else(|| "this datacenter is not bootstrapped".to_owned())?;
    let csr = VerifiedIssuerCsr::verify(request.request.csr.as_bytes(), &CsrLimits::default());
    let csr = csr.map_err(|error| format!("the local issuer CSR cannot be read: {error}"))?;
    let root =
        CertificateFacts::read(request.root.material.certificate.as_bytes()).map_err(|error| describe(&error))?;

    let check = |at| check_issuer(certificate.as_bytes(), csr.public_key(), &root, &cluster.trust_domain, at);
    let facts =
        check(cluster_time).map_err(|error| match check(state.cluster().clock().to_wall_time(cluster_time)) {
            Ok(_) => format!(
                "{}. The certificate is valid according to the servers' clocks, but cluster time is ahead of them; run \
             `carrack clock set-back` in this datacenter",
                describe(&error)
            ),
            Err(_) => describe(&error),
        })?;

    Ok(SignedIssuer {
        node: request.member.node,
        expected: request.request.revision,
        certificate,
        not_before: facts.not_before,
        not_after: facts.not_after,
    })
}

#[cfg(test)]
mod tests;
