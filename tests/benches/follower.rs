//! Agents as their servers see them: they join with a token of their own, show their key, and follow what their
//! workloads need. One connection carries many such streams, of one agent; each counts when what is waited for has
//! come.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use anyhow::Context;
use carrack_proto::agent::{
    FollowRequest, FollowResponse, Nothing, Subscribe, agents_client::AgentsClient, follow_request::Ask,
    follow_response::Told, subscribe::What,
};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, transport::Channel};
use uuid::Uuid;

/// The longest message that an agent takes.
const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Requests of one stream on their way.
const ASKS_MAX: usize = 8;
/// The number of the bundle on each stream; what else is followed has the next ones.
const BUNDLE: u32 = 1;

/// What the streams have seen together.
#[derive(Default)]
pub(crate) struct Seen {
    awaited: Mutex<Awaited>,
    /// How many streams were told anything: that the server is there.
    open: AtomicUsize,
    /// How many were told everything that they follow.
    complete: AtomicUsize,
    /// Whether they may ask for it.
    may_ask: watch::Sender<bool>,
    /// How many have ended, which none should.
    ended: Mutex<Vec<String>>,
    changed: Notify,
}

/// What is waited for.
#[derive(Default)]
struct Awaited {
    number: u64,
    is_it: Option<IsIt>,
    arrived: Vec<Instant>,
}

/// Whether a message is the one that is waited for.
pub(crate) type IsIt = Arc<dyn Fn(&Told) -> bool + Send + Sync>;

impl Seen {
    /// From now on this is waited for.
    pub(crate) fn expect(&self, is_it: IsIt) {
        let mut awaited = self.awaited();
        awaited.number += 1;
        (awaited.is_it, awaited.arrived) = (Some(is_it), Vec::new());
    }

    /// When it came in each stream; ends when it has come in so many.
    pub(crate) async fn arrivals(&self, streams: usize) -> anyhow::Result<Vec<Instant>> {
        loop {
            let changed = self.changed.notified();
            self.check()?;
            let arrived = self.awaited().arrived.clone();
            if arrived.len() >= streams {
                return Ok(arrived);
            }
            changed.await;
        }
    }

    /// Ends when so many streams are open. None has asked for anything then.
    pub(crate) async fn open(&self, streams: usize) -> anyhow::Result<()> {
        self.reached(&self.open, streams).await
    }

    /// Lets the streams ask, and ends when so many were told everything that they follow.
    pub(crate) async fn complete(&self, streams: usize) -> anyhow::Result<()> {
        self.may_ask.send_replace(true);
        self.reached(&self.complete, streams).await
    }

    async fn reached(&self, count: &AtomicUsize, streams: usize) -> anyhow::Result<()> {
        loop {
            let changed = self.changed.notified();
            self.check()?;
            if count.load(Ordering::Relaxed) >= streams {
                return Ok(());
            }
            changed.await;
        }
    }

    fn count(&self, count: &AtomicUsize) {
        count.fetch_add(1, Ordering::Relaxed);
        self.changed.notify_one();
    }

    fn check(&self) -> anyhow::Result<()> {
        let ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner);
        ended
            .first()
            .map_or(Ok(()), |reason| Err(anyhow::anyhow!("{} streams ended, the first: {reason}", ended.len())))
    }

    fn awaited(&self) -> MutexGuard<'_, Awaited> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A stream was told something. `last`: the number of what it saw last.
    fn see(&self, told: &Told, last: &mut u64) {
        let mut awaited = self.awaited();
        let is_it = *last != awaited.number && awaited.is_it.as_ref().is_some_and(|is_it| is_it(told));
        if is_it {
            *last = awaited.number;
            awaited.arrived.push(Instant::now());
            drop(awaited);
            self.changed.notify_one();
        }
    }
}

/// Follows the bundle, a token, destinations and revoked leaves, and confirms each bundle, until the stream ends.
pub(crate) async fn follow(channel: Channel, token: Uuid, destinations: Vec<String>, seen: Arc<Seen>) {
    let ended = match run(channel, token, destinations, &seen).await {
        Ok(()) => "the server has ended it".to_owned(),
        Err(error) => format!("{error:#}"),
    };
    seen.ended.lock().unwrap_or_else(PoisonError::into_inner).push(ended);
    seen.changed.notify_one();
}

async fn run(channel: Channel, token: Uuid, destinations: Vec<String>, seen: &Seen) -> anyhow::Result<()> {
    let (asks, asked) = mpsc::channel(ASKS_MAX);
    let mut client = AgentsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut told = client.follow(ReceiverStream::new(asked)).await?.into_inner();
    next(&mut told).await?.context("the stream ended before anything was told")?;
    seen.count(&seen.open);
    seen.may_ask.subscribe().wait_for(|may_ask| *may_ask).await?;
    let mut followed = vec![What::Bundle(Nothing {}), What::Token(token.as_bytes().to_vec().into())];
    followed.extend(destinations.into_iter().map(What::Destination));
    followed.push(What::Revoked(Nothing {}));
    let (mut missing, mut last) = (BTreeSet::new(), 0);
    for (number, what) in (BUNDLE..).zip(followed) {
        missing.insert(number);
        ask(&asks, Ask::Subscribe(Subscribe { number, what: Some(what), by: 0 })).await?;
    }
    while let Some(FollowResponse { number, revision, told: what }) = next(&mut told).await? {
        let Some(what) = what else { continue };
        match &what {
            Told::Refused(reason) => anyhow::bail!("something is refused: {reason}"),
            Told::Bundle(_) => ask(&asks, Ask::HasBundle(revision)).await?,
            _ => {}
        }
        seen.see(&what, &mut last);
        if missing.remove(&number) && missing.is_empty() {
            seen.count(&seen.complete);
        }
    }
    Ok(())
}

async fn next(told: &mut Streaming<FollowResponse>) -> anyhow::Result<Option<FollowResponse>> {
    Ok(told.message().await?)
}

async fn ask(asks: &mpsc::Sender<FollowRequest>, ask: Ask) -> anyhow::Result<()> {
    asks.send(FollowRequest { ask: Some(ask) }).await.context("the stream takes no more requests")
}
