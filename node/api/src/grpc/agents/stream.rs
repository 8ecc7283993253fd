//! The subscription stream of one agent. The server sends the full value of each topic on subscription and after every
//! change. The update that reports a token's deletion also ends the access that the token granted.

use std::{sync::Arc, time::Duration};

use async_stream::stream;
use carrack_authority::{
    acl::token::secret_digest,
    agent::Agent,
    id::{Digest, FeatureLevel, Revision},
    spiffe::Name,
};
use carrack_base::log;
use carrack_daemon::server::{
    agent_feed::{
        connections::AgentPresence,
        shared_messages::ToldToAll,
        topics::{Following, Found, Topic},
    },
    context::Context,
};
use carrack_proto::agent::{
    FollowRequest, FollowResponse, Nothing, Subscribe, follow_request, follow_response, subscribe,
};
use futures::{Stream, StreamExt};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep_until},
};
use tonic::{Status, Streaming};
use uuid::Uuid;

use super::{
    NOT_AN_AGENT,
    readable_intentions::{NOT_READABLE, Readable, Rights},
    token_lookups::{LookUps, LookedUp},
};

/// The interval between heartbeats from the server to the agent.
pub(crate) const ALIVE_EVERY: Duration = Duration::from_secs(3);
/// The reserved subscription number on which each stream watches whether its agent is still registered.
const AGENT: u32 = 0;
/// The error message that agents get from a server that is being removed.
const LEAVING: &str = "this server is being removed: use another server";

type Told = follow_response::Told;

/// The server side of an agent's stream.
pub(super) struct Follower {
    context: Arc<Context>,
    look_ups: Arc<Semaphore>,
    agent: Arc<Agent>,
    presence: AgentPresence,
    /// The highest feature level that the agent supports.
    reads: FeatureLevel,
}

impl Follower {
    pub(super) fn new(
        context: Arc<Context>,
        look_ups: Arc<Semaphore>,
        (agent, presence): (Arc<Agent>, AgentPresence),
        reads: FeatureLevel,
    ) -> Self {
        Self { context, look_ups, agent, presence, reads }
    }

    /// Handles the agent's requests, and returns the stream of responses and updates.
    pub(super) fn run(
        self,
        mut asked: Streaming<FollowRequest>,
    ) -> impl Stream<Item = Result<FollowResponse, Status>> + Send + 'static {
        stream! {
            let mut to_all = self.context.told.clone();
            let mut stopped = self.context.stopped.clone();
            let mut bundle = BundleFollowed::default();
            let mut following = self.context.topics.enter();
            let mut look_ups = LookUps::new(self.look_ups.clone());
            let mut readable = Readable::default();
            if let Err(status) = self.follow_agent(&mut following) {
                yield Err(status);
                return;
            }
            let mut alive_at = Instant::now();
            loop {
                // Do not count the built-in subscription to the agent's own registration.
                self.presence.follows(following.count().saturating_sub(1));
                tokio::select! {
                    message = asked.next() => match message {
                        None => return,
                        Some(Err(status)) => {
                            log::debug!(agent = %self.agent.node, status = %carrack_raft::error_chain::describe(&status), "an agent's stream failed");
                            return;
                        }
                        Some(Ok(FollowRequest { ask: None })) => {}
                        Some(Ok(FollowRequest { ask: Some(follow_request::Ask::HasBundle(revision)) })) => {
                            let newest = self.context.replica.state().state.bundle_revision();
                            self.presence.has_bundle(Revision(revision), newest);
                        }
                        Some(Ok(FollowRequest { ask: Some(follow_request::Ask::Leave(number)) })) => {
                            bundle.leave(number);
                            look_ups.leave(number);
                            if number != AGENT {
                                following.leave(number);
                            }
                            readable.leave(number);
                            for response in self.lost(&mut readable, Some(number), &mut following, &look_ups) {
                                yield Ok(response);
                            }
                        }
                        Some(Ok(FollowRequest { ask: Some(follow_request::Ask::Subscribe(subscribe)) })) => {
                            let followed = (&mut bundle, &mut following, &mut look_ups, &mut readable);
                            match self.subscribe(followed, &mut to_all, subscribe) {
                                Ok(Some(response)) => yield Ok(response),
                                Ok(None) => {}
                                Err(status) => {
                                    yield Err(status);
                                    return;
                                }
                            }
                        }
                    },
                    (number, found) = following.changed() => {
                        if number != AGENT {
                            yield Ok(response(number, &found));
                            for response in self.lost(&mut readable, Some(number), &mut following, &look_ups) {
                                yield Ok(response);
                            }
                        } else if found.is_end() {
                            yield Err(Status::permission_denied(NOT_AN_AGENT));
                            return;
                        }
                    }
                    looked_up = look_ups.next() => {
                        yield Ok(self.looked_up(&mut following, looked_up));
                        for response in self.lost(&mut readable, None, &mut following, &look_ups) {
                            yield Ok(response);
                        }
                    }
                    // An error means that the server was dropped, which also ends the stream.
                    changed = to_all.changed() => {
                        if changed.is_err() {
                            return;
                        }
                        let now = to_all.borrow_and_update().clone();
                        if now.is_leaving {
                            yield Err(Status::unavailable(LEAVING));
                            return;
                        }
                        if let Some(response) = bundle.next(&now) {
                            yield Ok(response);
                        }
                    }
                    () = sleep_until(alive_at) => {
                        if self.context.replica.heard_leader().is_none() {
                            yield Err(Status::unavailable("this server has had no contact with its leader for several seconds: use another server"));
                            return;
                        }
                        alive_at = Instant::now() + ALIVE_EVERY;
                        yield Ok(self.of_now(0, Told::Alive(Nothing {})));
                    }
                    () = ended(&mut stopped) => {
                        yield Err(Status::unavailable("this server is shutting down"));
                        return;
                    }
                }
            }
        }
    }

    fn follow_agent(&self, following: &mut Following) -> Result<(), Status> {
        let found = following.follow(AGENT, Topic::Agent(self.agent.public_key));
        let found = found.map_err(|error| Status::resource_exhausted(error.to_string()))?;
        if found.is_end() { Err(Status::permission_denied(NOT_AN_AGENT)) } else { Ok(()) }
    }

    fn subscribe(
        &self,
        (bundle, following, look_ups, readable): (&mut BundleFollowed, &mut Following, &mut LookUps, &mut Readable),
        to_all: &mut watch::Receiver<Arc<ToldToAll>>,
        Subscribe { number, what, by }: Subscribe,
    ) -> Result<Option<FollowResponse>, Status> {
        let is_in_use = bundle.number == Some(number) || following.is_in_use(number) || look_ups.is_in_use(number);
        if number == 0 || is_in_use {
            return Err(Status::invalid_argument(format!("subscription number {number} is zero or already in use")));
        }
        match what {
            None => Err(Status::unimplemented(
                "this server does not support the requested kind of subscription: it runs an older release than the agent",
            )),
            Some(subscribe::What::Bundle(Nothing {})) => {
                *bundle = BundleFollowed { number: Some(number), told: None };
                Ok(bundle.next(&to_all.borrow_and_update().clone()))
            }
            Some(subscribe::What::Token(secret)) => {
                let Ok(secret) = Uuid::from_slice(&secret) else {
                    return Err(Status::invalid_argument("a token secret must be 16 bytes long"));
                };
                Ok(self.follow_token(following, look_ups, number, secret_digest(&secret)))
            }
            Some(subscribe::What::Destination(name)) => {
                let name = Name::parse_service("destination", &name);
                let name = name.map_err(|error| Status::invalid_argument(error.to_string()))?;
                if !self.with_rights(look_ups, |rights| readable.enter(number, &name, by, following, rights)) {
                    return Ok(Some(self.unavailable(number, NOT_READABLE.into())));
                }
                let followed = self.follow(following, number, self.destination(name));
                if !following.is_in_use(number) {
                    readable.leave(number);
                }
                Ok(Some(followed))
            }
            Some(subscribe::What::Revoked(Nothing {})) => Ok(Some(self.follow(following, number, Topic::Revoked))),
        }
    }

    fn with_rights<T>(&self, look_ups: &LookUps, ask: impl FnOnce(&Rights<'_>) -> T) -> T {
        let (applied, now) = (self.context.replica.state(), self.context.replica.log_time());
        ask(&Rights { state: &applied.state, now, is_any_looked_for: look_ups.is_any() })
    }

    /// Cancels the subscriptions that none of the agent's tokens authorizes any longer, and returns a notification for
    /// each.
    fn lost(
        &self,
        readable: &mut Readable,
        changed: Option<u32>,
        following: &mut Following,
        look_ups: &LookUps,
    ) -> Vec<FollowResponse> {
        let lost = self.with_rights(look_ups, |rights| readable.lost(changed, following, rights));
        lost.iter().for_each(|number| following.leave(*number));
        lost.into_iter().map(|number| self.unavailable(number, NOT_READABLE.into())).collect()
    }

    /// Returns the topic for a destination's intentions. For an older agent, the topic omits the intentions that the
    /// agent would misinterpret.
    fn destination(&self, name: Name) -> Topic {
        match self.reads < FeatureLevel::SUPPORTED {
            true => Topic::DestinationAt(name, self.reads),
            false => Topic::Destination(name),
        }
    }

    /// Subscribes to a token. Returns `None` if the token must first be looked up at the leader.
    fn follow_token(
        &self,
        following: &mut Following,
        look_ups: &mut LookUps,
        number: u32,
        secret: Digest,
    ) -> Option<FollowResponse> {
        let known = self.follow(following, number, Topic::Token(secret));
        if !matches!(known.told, Some(Told::NoToken(_))) {
            return Some(known);
        }
        // A new token must work at every agent immediately, but it may be committed and not yet applied on this server.
        if look_ups.begin(self.context.replica.clone(), number, secret) {
            return None;
        }
        Some(self.unavailable(number, "too many lookups of unknown tokens are pending at the leader: try again".into()))
    }

    fn looked_up(&self, following: &mut Following, ended: LookedUp) -> FollowResponse {
        let LookedUp { number, secret, outcome } = ended;
        match outcome {
            Ok(()) => self.follow(following, number, Topic::Token(secret)),
            Err(error) => {
                self.unavailable(number, format!("this server cannot determine whether the token exists: {error}"))
            }
        }
    }

    /// Subscribes to `topic`, and returns the first response.
    fn follow(&self, following: &mut Following, number: u32, topic: Topic) -> FollowResponse {
        match following.follow(number, topic) {
            Ok(found) => response(number, &found),
            Err(error) => self.unavailable(number, error.to_string()),
        }
    }

    fn unavailable(&self, number: u32, reason: String) -> FollowResponse {
        self.of_now(number, Told::Unavailable(reason))
    }

    fn of_now(&self, number: u32, told: Told) -> FollowResponse {
        FollowResponse { number, revision: self.context.replica.state().state.index(), told: Some(told) }
    }
}

fn response(number: u32, found: &Found) -> FollowResponse {
    FollowResponse { number, revision: found.revision, told: Some(found.told.clone()) }
}

/// Waits until the server stops. A closed channel means that the server was dropped, which also counts as a stop.
async fn ended(stopped: &mut watch::Receiver<bool>) {
    drop(stopped.wait_for(|stopped| *stopped).await);
}

/// A stream's subscription to the trust bundle.
#[derive(Default)]
struct BundleFollowed {
    number: Option<u32>,
    told: Option<Revision>,
}

impl BundleFollowed {
    fn leave(&mut self, number: u32) {
        if self.number == Some(number) {
            self.number = None;
        }
    }

    /// Returns the bundle if the agent subscribes to it and has not been sent this revision yet.
    fn next(&mut self, now: &ToldToAll) -> Option<FollowResponse> {
        let number = self.number?;
        let (revision, bundle) = now.bundle.as_ref()?;
        if self.told == Some(*revision) {
            return None;
        }
        self.told = Some(*revision);
        let told = Some(Told::Bundle(carrack_proto::agent::Bundle::clone(bundle)));
        Some(FollowResponse { number, revision: revision.0, told })
    }
}
