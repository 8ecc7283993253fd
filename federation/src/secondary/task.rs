//! Drives the secondary's state machine while this server is the leader. Streams, requests and proposals run
//! concurrently, and their results become the machine's inputs.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use carrack_authority::{
    Command, State, WatchKey,
    federation::{Cursor, Datacenter, Table},
    id::{FeatureLevel, NodeId, Revision},
    plan::renew::RECHECK_INTERVAL,
    roots::root::Ca,
};
use futures::StreamExt;
use tokio::{
    sync::{mpsc, watch},
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use super::{
    machine::{Action, CommitError, Input, MachineOutput, SecondaryMachine},
    status::{SecondaryStatus, StreamError},
};
use crate::ports::{IssuerSigningRequest, Log, PrimaryPort, ReplicationStream, TableDigests, WanError};

/// Timeout for committing a command.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Capacity of the input queue. Each stream has at most one pending input, and each server at most one issuer request.
const INPUTS_MAX: usize = 64;

/// The tables whose changes wake the state machine.
const WATCHED: [WatchKey; 7] = [
    WatchKey::Issuers,
    WatchKey::Datacenters,
    WatchKey::Members,
    WatchKey::Roots(Ca::Server),
    WatchKey::Roots(Ca::Mesh),
    WatchKey::Acknowledgements,
    WatchKey::Cluster,
];

/// Runs a secondary's replication and reporting until the future is dropped, which happens when leadership is lost.
pub async fn run(log: Arc<dyn Log>, primary: Arc<dyn PrimaryPort>, status: watch::Sender<SecondaryStatus>) {
    let (inputs, mut received) = mpsc::channel(INPUTS_MAX);
    let mut driver =
        Driver { log: log.clone(), primary, inputs, work: JoinSet::new(), streams: BTreeMap::new(), next_stream: 0 };
    let mut machine = SecondaryMachine::default();

    loop {
        let state = log.state();
        machine.observe(log.absent_servers(), log.cluster_time());
        let output = machine.poll(&state, Instant::now());
        let mut wake_at = driver.perform(&state, output);
        publish(&status, &machine);

        let revisions: Vec<_> = WATCHED.iter().map(|key| (*key, state.modified(key))).collect();
        drop(state);

        loop {
            let deadline = wake_at.unwrap_or_else(|| Instant::now() + RECHECK_INTERVAL);
            tokio::select! {
                Some(input) = received.recv() => {
                    let Some(input) = driver.filter_stale(input) else { continue };
                    let state = log.state();
                    machine.observe(log.absent_servers(), log.cluster_time());
                    let output = machine.handle_input(&state, log.cluster_time(), Instant::now(), input);
                    wake_at = driver.perform(&state, output);
                    publish(&status, &machine);
                }
                () = log.changed(revisions.clone(), deadline) => break,
                // Reap finished tasks.
                Some(_) = driver.work.join_next() => {}
            }
        }
    }
}

fn publish(status: &watch::Sender<SecondaryStatus>, machine: &SecondaryMachine) {
    status.send_if_modified(|published| {
        let is_new = published != machine.status();
        if is_new {
            published.clone_from(machine.status());
        }
        is_new
    });
}

/// An input for the secondary's state machine, tagged with the replication stream that produced it, if any.
struct TaggedInput {
    input: Input,
    stream: Option<(Table, u64)>,
}

struct OpenStream {
    number: u64,
    /// Signals the reader task to fetch its next message.
    proceed: mpsc::Sender<()>,
    reader: AbortHandle,
    /// The address of the server that sends the stream. Set once the stream is open.
    server: Arc<OnceLock<String>>,
}

struct Driver {
    log: Arc<dyn Log>,
    primary: Arc<dyn PrimaryPort>,
    inputs: mpsc::Sender<TaggedInput>,
    work: JoinSet<()>,
    streams: BTreeMap<Table, OpenStream>,
    next_stream: u64,
}

impl Driver {
    /// Returns the state machine input, or `None` if it comes from a replication stream that has since been closed.
    fn filter_stale(&self, tagged: TaggedInput) -> Option<Input> {
        let is_current = tagged
            .stream
            .is_none_or(|(table, number)| self.streams.get(&table).is_some_and(|stream| stream.number == number));
        is_current.then_some(tagged.input)
    }

    fn perform(&mut self, state: &State, output: MachineOutput) -> Option<Instant> {
        for action in output.actions {
            match action {
                Action::Open(table, from) => self.open(state, table, from),
                Action::Close(table) => self.close(table),
                Action::AvoidServer(table) => self.avoid_server(state, table),
                Action::Continue(table) => self.proceed(table),
                Action::CommitUpdate(table, command) => self.commit_update(table, command),
                Action::Sign(revision, request) => self.sign(state, revision, request),
                Action::Record(node, command) => self.record(node, command),
                Action::Announce(announcement) => {
                    let Some(datacenter) = known_primary(state) else { continue };
                    let primary = self.primary.clone();
                    self.spawn(None, async move {
                        let result = primary.announce(&datacenter, announcement.clone()).await;
                        Input::Announced(announcement, result)
                    });
                }
                Action::ReportStatus(progress) => {
                    let Some(datacenter) = known_primary(state) else { continue };
                    let primary = self.primary.clone();
                    let proxies = state.own_proxy_report();
                    self.spawn(None, async move {
                        let result = primary.report_rotation_status(&datacenter, progress.clone(), proxies).await;
                        Input::StatusReported(progress, result)
                    });
                }
            }
        }

        output.wake_at
    }

    fn spawn(&mut self, stream: Option<(Table, u64)>, work: impl Future<Output = Input> + Send + 'static) {
        let inputs = self.inputs.clone();
        self.work.spawn(async move {
            let input = work.await;
            // Sending fails only after leadership is lost, when the result is no longer needed.
            drop(inputs.send(TaggedInput { input, stream }).await);
        });
    }

    fn open(&mut self, state: &State, table: Table, from: Cursor) {
        self.close(table);
        let Some(datacenter) = known_primary(state) else { return };

        self.next_stream += 1;
        let number = self.next_stream;
        let reads = state.cluster().feature_level();
        let (proceed, proceeds) = mpsc::channel(1);
        let server = Arc::new(OnceLock::new());
        let reader = StreamReader {
            table,
            number,
            inputs: self.inputs.clone(),
            proceeds,
            server: server.clone(),
            log: self.log.clone(),
        };

        let primary = self.primary.clone();
        let reader = self.work.spawn(async move { reader.read(&*primary, &datacenter, from, reads).await });
        self.streams.insert(table, OpenStream { number, proceed, reader, server });
    }

    fn avoid_server(&self, state: &State, table: Table) {
        let server = self.streams.get(&table).and_then(|stream| stream.server.get());
        // If the stream never opened, the client that was opening it switches servers on its own.
        if let (Some(datacenter), Some(server)) = (known_primary(state), server) {
            self.primary.avoid_server(&datacenter, server);
        }
    }

    fn close(&mut self, table: Table) {
        if let Some(stream) = self.streams.remove(&table) {
            stream.reader.abort();
        }
    }

    fn proceed(&mut self, table: Table) {
        if let Some(stream) = self.streams.get(&table)
            && stream.proceed.try_send(()).is_err()
        {
            tracing::debug!(%table, "the replication stream has already closed; the task that reads the stream reports \
                the closure");
        }
    }

    fn commit_update(&mut self, table: Table, command: Command) {
        let log = self.log.clone();
        let tag = self.streams.get(&table).map(|stream| (table, stream.number));
        self.spawn(tag, async move { Input::UpdateCommitted(table, propose(&*log, command).await) });
    }

    fn record(&mut self, node: NodeId, command: Command) {
        let log = self.log.clone();
        self.spawn(None, async move { Input::Recorded(node, propose(&*log, command).await) });
    }

    fn sign(&mut self, state: &State, revision: Revision, request: IssuerSigningRequest) {
        let Some(datacenter) = known_primary(state) else { return };
        let primary = self.primary.clone();
        let node = request.node;
        self.spawn(None, async move {
            let result = primary.sign_issuer(&datacenter, request).await;
            Input::Signed(node, revision, result)
        });
    }
}

fn known_primary(state: &State) -> Option<Datacenter> {
    state.federation().datacenter(state.cluster().primary()?).map(|primary| Datacenter::clone(primary))
}

async fn propose(log: &dyn Log, command: Command) -> Result<(), CommitError> {
    let outcome = log.propose(command, PROPOSE_TIMEOUT).await?;
    outcome.into_result()?;
    Ok(())
}

struct StreamReader {
    table: Table,
    number: u64,
    inputs: mpsc::Sender<TaggedInput>,
    proceeds: mpsc::Receiver<()>,
    server: Arc<OnceLock<String>>,
    log: Arc<dyn Log>,
}

impl StreamReader {
    async fn read(mut self, primary: &dyn PrimaryPort, datacenter: &Datacenter, from: Cursor, reads: FeatureLevel) {
        let reason = match self.forward_messages(primary, datacenter, from, reads).await {
            Ok(()) => StreamError::Other("the primary datacenter closed the replication stream".into()),
            Err(error) => StreamError::Wan(error),
        };
        self.send(Input::StreamClosed(self.table, reason)).await;
    }

    async fn forward_messages(
        &mut self,
        primary: &dyn PrimaryPort,
        datacenter: &Datacenter,
        from: Cursor,
        reads: FeatureLevel,
    ) -> Result<(), WanError> {
        let ReplicationStream { server, mut messages } =
            primary.watch_table(datacenter, self.table, from, reads).await?;
        self.server.get_or_init(|| server);

        while let Some(message) = messages.next().await {
            let message = message?;
            let mut digests = message.digests;
            let to = message.to;
            // Skip the digest of expiring records if the stream started from the beginning, because it has missed
            // nothing. Any remaining difference is due to revocations that a restored primary has lost, and no resync
            // removes those here.
            digests.expiring.take_if(|_| from == Cursor::default());

            self.send(Input::Received(self.table, message)).await;
            if self.proceeds.recv().await.is_none() {
                return Ok(());
            }

            if digests != TableDigests::default() && self.has_digest_mismatch(digests, to).await {
                // The state machine closes this stream and reopens it from the beginning.
                self.send(Input::DigestMismatch(self.table, to)).await;
                self.proceeds.recv().await;
            }
        }

        Ok(())
    }

    /// Returns whether the fully synced local replica differs from the primary's digests.
    async fn has_digest_mismatch(&self, digests: TableDigests, to: Cursor) -> bool {
        let state = self.log.state();
        if state.federation().replication_progress(self.table).cursor != to {
            return false;
        }

        let permanent = digests.permanent.map(|digest| (None, digest));
        let expiring =
            digests.expiring.filter(|(after, _)| state.now() < *after).map(|(after, digest)| (Some(after), digest));
        for (expiring_after, digest) in permanent.into_iter().chain(expiring) {
            if self.log.digest(state.clone(), self.table, expiring_after).await.is_some_and(|own| own != digest) {
                return true;
            }
        }
        false
    }

    async fn send(&self, input: Input) {
        let stream = Some((self.table, self.number));
        // Sending fails only after leadership is lost, when the result is no longer needed.
        drop(self.inputs.send(TaggedInput { input, stream }).await);
    }
}
