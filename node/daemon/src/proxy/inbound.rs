//! Clients of the service: each shows its leaf, the agent decides, and is asked again when something changes by which it has decided.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::spiffe::Name;
use carrack_base::{
    log,
    network::relay::{BoxedRelayStream, RelayListener, RelayNetwork},
    tls::mesh::MeshPeer,
};
use tokio::{
    sync::{Semaphore, watch},
    time::sleep,
};

use super::{
    CONNECTIONS_MAX,
    agent::SharedAgent,
    endpoints::{Endpoints, Selection},
    metered::Metered,
    metrics::{Direction, Outcome, ProxyMetrics},
    relay::relay,
};

/// Before the agent is asked again after it has not answered, and after the system has refused to accept.
const RETRY: Duration = Duration::from_millis(500);

/// A client that was let in, or is being asked about.
struct Open {
    peer: MeshPeer,
    /// Why it has to go; empty: it has not.
    ended: watch::Sender<String>,
}

/// The service, to others.
pub(super) struct Inbound {
    agent: SharedAgent,
    service: Name,
    to: String,
    program: Arc<Endpoints>,
    open: Mutex<BTreeMap<u64, Arc<Open>>>,
    numbers: AtomicU64,
    metrics: Arc<ProxyMetrics>,
}

/// The place of a client among the open ones.
struct Entered<'a> {
    inbound: &'a Inbound,
    number: u64,
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        self.inbound.lock().remove(&self.number);
    }
}

impl Inbound {
    pub(super) fn new(
        agent: SharedAgent,
        service: Name,
        network: Arc<dyn RelayNetwork>,
        to: String,
        metrics: Arc<ProxyMetrics>,
    ) -> Arc<Self> {
        let program = Endpoints::new(network, std::slice::from_ref(&to), Selection::First);
        Arc::new(Self { agent, service, to, program, open: Mutex::default(), numbers: AtomicU64::new(0), metrics })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Open>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves clients until it is dropped.
    pub(super) async fn run(self: Arc<Self>, listener: Box<dyn RelayListener>) {
        tokio::join!(self.accept(listener), self.ask_again());
    }

    async fn accept(self: &Arc<Self>, mut listener: Box<dyn RelayListener>) {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            // While there is none, clients wait in the listener's backlog.
            let place = places.clone().acquire_owned().await;
            match listener.accept().await {
                Ok((stream, from)) => {
                    let inbound = self.clone();
                    tokio::spawn(async move {
                        let _place = place;
                        if let Err(error) = inbound.serve(stream).await {
                            log::debug!(%from, %error, "a client's connection has ended");
                        }
                    });
                }
                Err(error) => {
                    log::warn!(%error, "a connection could not be accepted");
                    sleep(RETRY).await;
                }
            }
        }
    }

    async fn serve(&self, stream: BoxedRelayStream) -> io::Result<()> {
        let accepted = self.agent.mesh().accept(stream).await;
        let (mut client, peer) = accepted.inspect_err(|_| self.metrics.count(Direction::In, "", Outcome::Refused))?;
        let name = peer.id.to_string();
        let open = Arc::new(Open { peer, ended: watch::Sender::new(String::new()) });
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        // Before the agent is asked: a change in between is not missed.
        self.lock().insert(number, open.clone());
        let _entered = Entered { inbound: self, number };
        match self.agent.decide(&self.service, &open.peer, false).await {
            Ok(verdict) if verdict.is_allowed => self.metrics.count(Direction::In, &name, Outcome::Allowed),
            Ok(verdict) => {
                self.metrics.count(Direction::In, &name, Outcome::Denied);
                log::info!(client = name, reason = verdict.reason, "a client is denied");
                return Ok(());
            }
            Err(status) => {
                self.metrics.count(Direction::In, &name, Outcome::Undecided);
                log::warn!(
                    client = name,
                    reason = status.message(),
                    "nobody decides on a client, and it is not let in"
                );
                return Ok(());
            }
        }
        let program = self.program.connect(|stream| std::future::ready(Ok(stream))).await.inspect_err(|error| {
            log::warn!(to = self.to, %error, "the program behind this proxy does not answer");
        })?;
        let mut program = Metered::new(program, self.metrics.bytes(Direction::In, &name));
        let mut ended = open.ended.subscribe();
        let _open = self.metrics.opened(Direction::In, &name);
        let reason = tokio::select! {
            // A denial that arrived while the proxy was connecting must be seen before the first byte is relayed.
            biased;
            // Its sender is here.
            Ok(why) = ended.wait_for(|why| !why.is_empty()) => why.clone(),
            // The agent does not verify a partner's leaf that comes without intermediates, so the proxy checks the bundle itself.
            why = self.agent.mesh().wait_until_distrusted(&open.peer) => why,
            () = self.agent.sleep_until(open.peer.not_after) => {
                log::info!(client = name, "a client's leaf has ended: it connects again with the one that it has now");
                return Ok(());
            }
            relayed = relay(&mut *client, &mut program) => return relayed,
        };
        log::info!(client = name, reason, "a client that was let in is denied now");
        self.metrics.count(Direction::In, &name, Outcome::Ended);
        Ok(())
    }

    /// Asks about every client again whenever the agent says that something has changed.
    async fn ask_again(&self) {
        loop {
            if let Ok(mut changes) = self.agent.changes(&self.service).await {
                while let Ok(Some(_)) = changes.message().await {
                    while !self.review().await {
                        sleep(RETRY).await;
                    }
                }
            }
            sleep(RETRY).await;
        }
    }

    /// Ends who is denied now; whether the agent has decided on everybody.
    async fn review(&self) -> bool {
        // Clients with the same leaf have the same answer.
        let mut by_leaf: BTreeMap<Vec<u8>, Vec<Arc<Open>>> = BTreeMap::new();
        for open in self.lock().values() {
            let leaf = open.peer.chain.first().map(|leaf| leaf.as_bytes().to_vec()).unwrap_or_default();
            by_leaf.entry(leaf).or_default().push(open.clone());
        }
        let mut is_whole = true;
        for all in by_leaf.into_values() {
            match self.agent.decide(&self.service, &all[0].peer, true).await {
                Ok(verdict) if verdict.is_allowed => {}
                Ok(verdict) => all.iter().for_each(|open| drop(open.ended.send_replace(verdict.reason.clone()))),
                Err(_) => is_whole = false,
            }
        }
        is_whole
    }
}
