//! Emulates the stream of an agent, which subscribes to the state that its workloads need. One agent connection carries
//! many streams. Each stream records when an expected update arrives.

mod lists;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use carrack_authority::{
    id::{FeatureLevel, Revision},
    roots::party::LoadedTrust,
};
use carrack_base::{
    crl_subscriptions::{CrlSet, CrlSubscription, CrlSubscriptions, ReportError, SubscriberReport},
    grpc_client::call_with_timeout,
    leaf_files::LeafFileProblems,
    system::SystemClock,
};
use carrack_ports::WallClock;
use carrack_proto::{
    agent::{
        CrlSubscriber, FollowRequest, FollowResponse, Nothing, Subscribe, agents_client::AgentsClient,
        follow_request::Payload, follow_response::Update, subscribe::What,
    },
    convert::{
        agent::{READS_KEY, bundle_from_wire},
        party::loaded_trust_to_wire,
    },
};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming, transport::Channel};
use uuid::Uuid;

pub(crate) use self::lists::ListDelivery;
use self::lists::ListTracker;

/// The largest message that an agent accepts.
const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The capacity of each stream's request queue.
const REQUEST_QUEUE_CAPACITY: usize = 8;
/// The ID of the trust bundle subscription on an agent stream. The other subscriptions are numbered after it.
const BUNDLE: u32 = 1;
/// The ID of the token subscription, which authorizes the subscriptions to endpoints.
const TOKEN: u32 = BUNDLE + 1;
/// The lifetime of a CRL subscriber's certificate, which must outlast the benchmark.
const SUBSCRIBER_TTL: Duration = Duration::from_secs(24 * 3600);
/// A real agent's timeout for a CRL subscriber's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// Tracks how many agent streams are open and subscribed, and when an update reaches each of them.
#[derive(Default)]
pub(crate) struct StreamTracker {
    wants_crls: bool,
    pub(crate) lists: ListTracker,
    awaited: Mutex<ExpectedUpdate>,
    /// The number of streams that have received the server's first message.
    open: AtomicUsize,
    /// The number of streams that have received the initial state of all their subscriptions.
    complete: AtomicUsize,
    /// Holds back the streams' subscriptions until the benchmark sets it to `true`.
    may_subscribe: watch::Sender<bool>,
    /// The reason for each closed stream. Any closed stream fails the benchmark.
    ended: Mutex<Vec<String>>,
    changed: Notify,
}

/// The update that the benchmark is waiting for, and its arrival times.
#[derive(Default)]
struct ExpectedUpdate {
    number: u64,
    matcher: Option<UpdateMatcher>,
    arrived: Vec<Instant>,
}

/// Returns whether a message is the expected update.
pub(crate) type UpdateMatcher = Arc<dyn Fn(&Update) -> bool + Send + Sync>;

impl StreamTracker {
    /// Creates a tracker whose streams also request CRLs and deltas, register a subscriber and acknowledge each set.
    pub(crate) fn with_crls() -> Self {
        Self { wants_crls: true, ..Self::default() }
    }

    /// Starts waiting for a new update, and discards the arrival times of the previous one.
    pub(crate) fn expect(&self, matcher: UpdateMatcher) {
        let mut awaited = self.awaited();
        awaited.number += 1;
        (awaited.matcher, awaited.arrived) = (Some(matcher), Vec::new());
    }

    /// Waits until the expected update has reached `streams` streams, and returns the arrival times.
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

    /// Waits until `streams` streams are open. They do not subscribe until [`Self::complete`] is called.
    pub(crate) async fn open(&self, streams: usize) -> anyhow::Result<()> {
        self.reached(&self.open, streams).await
    }

    /// Lets the streams subscribe, and waits until `streams` of them have received their initial state.
    pub(crate) async fn complete(&self, streams: usize) -> anyhow::Result<()> {
        self.may_subscribe.send_replace(true);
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

    /// Fails if any stream has closed.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner);
        ended
            .first()
            .map_or(Ok(()), |reason| Err(anyhow::anyhow!("{} streams closed; first reason: {reason}", ended.len())))
    }

    fn awaited(&self) -> MutexGuard<'_, ExpectedUpdate> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the arrival of the expected update, once per stream. Expected updates are numbered, and `last` is the
    /// number of the latest one that this stream received.
    fn record(&self, update: &Update, last: &mut u64) {
        let mut awaited = self.awaited();
        let is_expected = *last != awaited.number && awaited.matcher.as_ref().is_some_and(|matcher| matcher(update));
        if is_expected {
            *last = awaited.number;
            awaited.arrived.push(Instant::now());
            drop(awaited);
            self.changed.notify_one();
        }
    }
}

/// Runs one agent stream until it closes. The stream subscribes to the trust bundle, an ACL token, `topics` and
/// the revoked certificates, and acknowledges each trust bundle.
pub(crate) async fn follow(channel: Channel, token: Uuid, topics: Vec<What>, tracker: Arc<StreamTracker>) {
    let crls = CrlSubscriptions::default();
    let problems = LeafFileProblems::default();
    let subscriber = tracker.wants_crls.then(|| crls.subscribe("files:/etc/nginx/tls", false));
    let result = tokio::select! {
        result = run(channel.clone(), token, topics, subscriber, &tracker) => result,
        () = crls.report(&problems, |report| send_report(channel.clone(), report)), if tracker.wants_crls => return,
    };

    let reason = match result {
        Ok(()) => "the server closed the stream".to_owned(),
        Err(error) => format!("{error:#}"),
    };
    tracker.ended.lock().unwrap_or_else(PoisonError::into_inner).push(reason);
    tracker.changed.notify_one();
}

async fn send_report(channel: Channel, report: SubscriberReport) -> Result<Revision, ReportError> {
    let request =
        CrlSubscriber { name: report.name, acknowledged: report.acknowledged.0, expires_at_ms: report.expires_at.0 };
    let call = |request| async move { AgentsClient::new(channel).subscribe_to_crls(request).await };
    let admission = call_with_timeout(REPORT_TIMEOUT, request, call).await;
    admission
        .map(|admission| Revision(admission.revision))
        .map_err(|status| ReportError::Unavailable(status.to_string()))
}

async fn run(
    channel: Channel,
    token: Uuid,
    topics: Vec<What>,
    subscriber: Option<CrlSubscription>,
    tracker: &StreamTracker,
) -> anyhow::Result<()> {
    let (requests, receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let mut client = AgentsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut request = Request::new(ReceiverStream::new(receiver));
    request.metadata_mut().insert(READS_KEY, FeatureLevel::SUPPORTED.0.into());

    let mut responses = client.follow(request).await?.into_inner();
    next(&mut responses).await?.context("the stream closed before its first message")?;
    tracker.count(&tracker.open);

    tracker.may_subscribe.subscribe().wait_for(|may_subscribe| *may_subscribe).await?;
    let mut list_receiver = None;
    if tracker.wants_crls {
        send(&requests, Payload::WantsDeltas(Nothing {})).await;
        list_receiver = tracker.lists.assign_receiver();
    }

    let mut subscriptions = vec![What::Bundle(Nothing {}), What::Token(token.as_bytes().to_vec().into())];
    subscriptions.extend(topics);
    subscriptions.push(What::Revoked(Nothing {}));
    let mut missing = BTreeSet::new();
    let mut last = 0;
    for (number, what) in (BUNDLE..).zip(subscriptions) {
        let by = if matches!(what, What::Endpoints(_)) { TOKEN } else { 0 };
        missing.insert(number);
        send(&requests, Payload::Subscribe(Subscribe { number, what: Some(what), by })).await;
    }
    if let Some(subscriber) = &subscriber {
        subscriber.set_expiry(SystemClock.now().plus(SUBSCRIBER_TTL));
        send(&requests, Payload::WantsCrls(Nothing {})).await;
    }

    let mut trust = None;
    while let Some(FollowResponse { number, revision, update }) = next(&mut responses).await? {
        let Some(update) = update else { continue };
        match &update {
            Update::Refused(reason) => anyhow::bail!("the server rejected a subscription: {reason}"),
            Update::Bundle(bundle) => {
                let roots = bundle_from_wire(bundle.clone())?.roots.iter().map(|root| root.material.id).collect();
                trust = Some(loaded_trust_to_wire(&LoadedTrust::from_roots(roots), &[].into()));
                send(&requests, Payload::HasBundle(revision)).await;
            }
            _ => {}
        }
        // Heartbeats arrive slightly more often than a real agent repeats its report.
        if let (Update::Bundle(_) | Update::Alive(_), Some(trust)) = (&update, &trust) {
            send(&requests, Payload::LoadedTrust(trust.clone())).await;
        }

        if let Some(list_receiver) = &mut list_receiver {
            tracker.lists.verify(list_receiver, &update).context("cannot rebuild a revocation list")?;
        }
        tracker.lists.count(&update);

        tracker.record(&update, &mut last);
        if let (Update::CrlsComplete(_), Some(subscriber)) = (&update, &subscriber) {
            // The CRLs are discarded, because a copy for each agent would take gigabytes.
            subscriber.acknowledge(&CrlSet { revision: Revision(revision), pem: String::new() });
        }
        if missing.remove(&number) && missing.is_empty() {
            tracker.count(&tracker.complete);
        }
    }
    Ok(())
}

async fn next(responses: &mut Streaming<FollowResponse>) -> anyhow::Result<Option<FollowResponse>> {
    Ok(responses.message().await?)
}

async fn send(requests: &mpsc::Sender<FollowRequest>, payload: Payload) {
    // This fails only on a closed stream, whose last response has the reason.
    let _ = requests.send(FollowRequest { payload: Some(payload) }).await;
}
