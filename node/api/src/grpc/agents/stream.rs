//! The subscription stream of one agent. The server sends the full value of each topic on subscription and after every
//! change, except that CRLs and the revoked leaves can be sent as deltas. The update that reports a token's deletion
//! also ends the access that the token granted.

use std::{sync::Arc, time::Duration};

use async_stream::stream;
use carrack_authority::{
    access::acl::token::secret_digest,
    cluster::agent::{Agent, ProvenPod},
    id::{Digest, Revision},
    spiffe::Name,
};
use carrack_base::log;
use carrack_proto::{
    agent::{
        FollowRequest, FollowResponse, Heartbeat, Nothing, Settings, Subscribe, follow_request, follow_response,
        subscribe,
    },
    convert::{
        catalog::{decode_selector, encode_pod_state},
        mesh,
        party::{loaded_trust_from_wire, presented_issuers_from_wire},
    },
    lists::ListFormat,
};
use carrack_server::{
    agent_feed::live_traffic::proxy_reports::StoredReport,
    agent_feed::{
        connections::AgentPresence,
        party_reports::AgentReporter,
        pod_quota::PodPermit,
        settings::select_for_agent,
        shared_messages::SharedMessages,
        topics::{Subscriptions, Topic, TopicValue},
    },
    context::ServerContext,
    pod_watch::{PodSubscription, mesh::MeshSubscription},
};
use futures::{Stream, StreamExt};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep_until},
};
use tonic::{Status, Streaming};
use uuid::Uuid;

use super::{
    AgentsService, NOT_AN_AGENT,
    crls::CrlCursor,
    large_updates::{EndpointTurn, LargeUpdates},
    pod_restrictions::PodQuotas,
    readable_topics::{PermissionCheck, ProtectedTopic, ReadableTopics},
    response_body::StreamMessage,
    revoked_leaves::RevokedCursor,
    token_lookups::{FinishedLookup, TokenLookups},
};

/// The interval between heartbeats from the server to the agent.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// The reserved subscription number on which each stream watches whether its agent is still registered.
const AGENT_SUBSCRIPTION: u32 = 0;
/// The error message that agents get from a server that is being removed.
const SERVER_LEAVING: &str = "this server is being removed: use another server";

type UpdatePayload = follow_response::Update;

/// The server side of an agent's stream.
pub(super) struct AgentStream {
    context: Arc<ServerContext>,
    lookups: Arc<Semaphore>,
    large_updates: Arc<LargeUpdates>,
    agent: Arc<Agent>,
    presence: AgentPresence,
    /// The pod of a restricted agent.
    pod: Option<Arc<ProvenPod>>,
    pod_quotas: Arc<PodQuotas>,
    _pod_permit: Option<PodPermit>,
}

impl AgentStream {
    pub(super) fn new(
        service: &AgentsService,
        (agent, presence): (Arc<Agent>, AgentPresence),
        (pod, pod_permit): (Option<Arc<ProvenPod>>, Option<PodPermit>),
    ) -> Self {
        Self {
            context: service.context.clone(),
            lookups: service.lookups.clone(),
            large_updates: service.large_updates.clone(),
            agent,
            presence,
            pod,
            pod_quotas: service.pod_quotas.clone(),
            _pod_permit: pod_permit,
        }
    }

    /// Reads both revisions from one state, because the agent compares them with the result of its last report.
    fn heartbeat(&self) -> FollowResponse {
        let applied = self.context.replica.state();
        let time = applied.state.cluster().clock().to_wall_time(applied.cluster_time());

        let heartbeat = Heartbeat {
            server_time: Some(time.0),
            catalog_revision: Some(applied.state.catalog().node_revision(&self.agent.node).0),
        };
        FollowResponse { number: 0, revision: applied.state.index(), update: Some(UpdatePayload::Alive(heartbeat)) }
    }

    /// Handles the agent's requests, and returns the stream of responses and updates.
    pub(super) fn run(
        self,
        mut requests: Streaming<FollowRequest>,
    ) -> impl Stream<Item = Result<StreamMessage, Status>> + Send + 'static {
        stream! {
            let mut shared_messages = self.context.agent_feed.shared_messages.clone();
            let mut stopped = self.context.stopped.clone();
            let mut bundle = BundleSubscription::default();
            let mut sent_settings = Settings::default();
            let mut crls = CrlCursor::default();
            let mut revoked = RevokedCursor::default();
            let mut list_format = ListFormat::Plain;
            let reporter = AgentReporter::new(self.context.clone(), self.agent.node.clone());
            let mut subscriptions = self.context.agent_feed.topics.register_stream();
            subscriptions.set_pod(self.pod.clone());
            let mut lookups = TokenLookups::new(self.lookups.clone());
            let mut readable = ReadableTopics::default();
            let mut catalog_updates = subscriptions.catalog_updates();
            let mut own_pod: Option<PodSubscription> = None;
            let mut mesh_subscription: Option<Box<MeshSubscription>> = None;
            let mut endpoint_turn = EndpointTurn::default();

            if let Err(status) = self.subscribe_to_agent(&mut subscriptions) {
                yield Err(status);
                return;
            }

            let mut next_heartbeat = Instant::now();
            loop {
                // Do not count the built-in subscription to the agent's own registration.
                self.presence.set_topic_count(subscriptions.count().saturating_sub(1));
                tokio::select! {
                    message = requests.next() => match message {
                        None => return,
                        Some(Err(status)) => {
                            log::debug!(agent = %self.agent.node, status = %carrack_ports::error_chain::describe(&status), "an agent's stream failed");
                            return;
                        }
                        Some(Ok(FollowRequest { payload: None })) => {}
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::HasBundle(revision)) })) => {
                            let newest = self.context.replica.state().state.revisions().bundle_revision();
                            self.presence.record_bundle(Revision(revision), newest);
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::LoadedTrust(trust)) })) => {
                            let Some((trust, issuers)) = loaded_trust_from_wire(&trust).zip(presented_issuers_from_wire(&trust)) else {
                                yield Err(Status::invalid_argument("the agent reported invalid key IDs, or too many"));
                                return;
                            };
                            reporter.report(trust, issuers);
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::DisputedRoots(disputed)) })) => {
                            // A dispute tells the operator to revoke a root, so a tenant must not be able to raise one.
                            if self.pod.is_none() {
                                self.presence.record_disputed_roots(&disputed.roots);
                            }
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::HasFileProblems(has_problems)) })) => {
                            self.presence.record_file_problems(has_problems);
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::IsLoginRefused(is_refused)) })) => {
                            self.presence.record_login_refusal(is_refused);
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::Configuration(report)) })) => {
                            self.presence.record_configuration(report);
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::Proxies(report)) })) => {
                            self.presence.record_proxies(StoredReport::new(&report, self.pod.is_some()));
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::WantsPod(known)) })) => {
                            let pod_watch = &self.context.agent_feed.pod_watch;
                            own_pod = self.pod.as_ref().map(|pod| PodSubscription::new(pod_watch, pod, known));
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::Mesh(request)) })) => {
                            if let Err(status) = self.subscribe_to_mesh(&mut mesh_subscription, &request) {
                                yield Err(status);
                                return;
                            }
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::WantsCrls(Nothing {})) })) => {
                            if let Err(status) = crls.start(&self.context).await {
                                yield Err(status);
                                return;
                            }
                            shared_messages.mark_changed();
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::WantsDeltas(Nothing {})) })) => {
                            list_format = ListFormat::Deltas;
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::Leave(number)) })) => {
                            bundle.unsubscribe(number);
                            revoked.unsubscribe(number);
                            lookups.cancel(number);
                            if number != AGENT_SUBSCRIPTION {
                                subscriptions.unsubscribe(number);
                            }
                            readable.remove(number);
                            for response in self.cancel_unauthorized(&mut readable, number, &mut subscriptions) {
                                yield Ok(response.into());
                            }
                        }
                        Some(Ok(FollowRequest { payload: Some(follow_request::Payload::Subscribe(subscribe)) })) => {
                            // An agent starts to serve with its first bundle, so its settings must arrive before that.
                            if matches!(subscribe.what, Some(subscribe::What::Bundle(_))) {
                                let shared = shared_messages.borrow().clone();
                                if let Some(response) = self.next_settings(&shared, &mut sent_settings) {
                                    yield Ok(response.into());
                                }
                            }

                            let stream_state = (&mut bundle, &mut subscriptions, &mut lookups, &mut readable);
                            match self.subscribe(stream_state, &shared_messages, subscribe) {
                                Ok(Some(response)) => yield Ok(response.into()),
                                Ok(None) => {}
                                Err(status) => {
                                    yield Err(status);
                                    return;
                                }
                            }
                        }
                    },
                    (number, value) = subscriptions.changed() => {
                        if let Some(list) = &value.list {
                            let message = revoked.next(number, list, list_format);
                            // A blocked stream must not keep every form of an outdated list in memory.
                            drop(value);
                            self.large_updates.wait_for_turn(message.update_bytes()).await;
                            yield Ok(message);
                        } else if number != AGENT_SUBSCRIPTION {
                            self.large_updates.wait_for_turn(value.update.encoded_len()).await;
                            yield Ok(response(number, &value).into());
                            for response in self.cancel_unauthorized(&mut readable, number, &mut subscriptions) {
                                yield Ok(response.into());
                            }
                        } else if value.is_terminal() {
                            yield Err(Status::permission_denied(NOT_AN_AGENT));
                            return;
                        }
                    }
                    () = async { endpoint_turn.wait(&self.large_updates, catalog_updates.next_size().await).await } => {
                        if let Some((number, value)) = catalog_updates.take() {
                            yield Ok(response(number, &value).into());
                        }
                    }
                    Some(state) = async { Some(own_pod.as_mut()?.next().await) } => {
                        yield Ok(self.current_response(0, UpdatePayload::Pod(encode_pod_state(&state))).into());
                    }
                    Some(update) = async { Some(mesh_subscription.as_mut()?.next().await) } => {
                        let encoded = mesh::encode(&update);
                        self.large_updates.wait_for_turn(encoded.len()).await;
                        yield Ok(self.current_response(0, UpdatePayload::Mesh(encoded)).into());
                    }
                    looked_up = lookups.next() => {
                        yield Ok(self.finish_lookup(&mut subscriptions, looked_up).into());
                    }
                    // An error means that the server was dropped, which also ends the stream.
                    changed = shared_messages.changed() => {
                        if changed.is_err() {
                            return;
                        }
                        let shared = shared_messages.borrow_and_update().clone();
                        if shared.is_leaving {
                            yield Err(Status::unavailable(SERVER_LEAVING));
                            return;
                        }

                        if bundle.number.is_some()
                            && let Some(response) = self.next_settings(&shared, &mut sent_settings)
                        {
                            yield Ok(response.into());
                        }
                        if let Some(response) = bundle.next(&shared) {
                            yield Ok(response.into());
                        }
                        for message in crls.next(&shared, list_format) {
                            self.large_updates.wait_for_turn(message.update_bytes()).await;
                            yield Ok(message);
                        }
                    }
                    () = sleep_until(next_heartbeat) => {
                        if let Err(status) = self.context.check_not_excluded() {
                            yield Err(status);
                            return;
                        }
                        if self.context.replica.reachable_leader().is_none() {
                            yield Err(Status::unavailable("this server has had no contact with its leader for several seconds: use another \
                                 server"));
                            return;
                        }

                        if readable.includes_gateways() {
                            self.context.status.gateway_watcher.record(&self.agent.node);
                        }

                        next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
                        yield Ok(self.heartbeat().into());
                    }
                    () = wait_for_stop(&mut stopped) => {
                        yield Err(Status::unavailable("this server is shutting down"));
                        return;
                    }
                }
            }
        }
    }

    /// Returns the agent's settings if they differ from those that the stream has `sent`.
    fn next_settings(&self, shared: &SharedMessages, sent: &mut Settings) -> Option<FollowResponse> {
        let settings = select_for_agent(&shared.agent_settings, &self.agent.node, self.pod.as_deref());
        if settings == *sent {
            return None;
        }

        sent.clone_from(&settings);
        Some(self.current_response(0, UpdatePayload::Settings(settings)))
    }

    /// Only the pod agents of the watched cluster may learn its addresses.
    fn subscribe_to_mesh(
        &self,
        subscription: &mut Option<Box<MeshSubscription>>,
        encoded: &[u8],
    ) -> Result<(), Status> {
        let Some(pod) = self.pod.as_ref().filter(|pod| pod.method == self.context.settings.inject.auth_method) else {
            return Ok(());
        };
        let request = mesh::decode(encoded).map_err(|error| Status::invalid_argument(error.to_string()))?;

        let pod_watch = &self.context.agent_feed.pod_watch;
        let subscription =
            subscription.get_or_insert_with(|| Box::new(MeshSubscription::new(pod_watch, &pod.namespace, &request)));

        let acquire_permit = || self.pod_quotas.address_blocks.try_acquire(Some(pod)).ok().flatten();
        let refused = subscription.change_addresses(request, acquire_permit);
        let refused = refused.map_err(|error| Status::invalid_argument(error.to_string()))?;

        if refused > 0
            && let Some(suppressed) = self.pod_quotas.log_limiter.admit("addresses")
        {
            log::warn!(%pod, refused, suppressed, "a pod or its namespace uses too many pod addresses, so some stay unresolved");
        }
        Ok(())
    }

    fn subscribe_to_agent(&self, subscriptions: &mut Subscriptions) -> Result<(), Status> {
        let value = subscriptions.subscribe(AGENT_SUBSCRIPTION, Topic::Agent(self.agent.public_key));
        let value = value.map_err(|error| Status::resource_exhausted(error.to_string()))?;
        if value.is_terminal() { Err(Status::permission_denied(NOT_AN_AGENT)) } else { Ok(()) }
    }

    fn subscribe(
        &self,
        (bundle, subscriptions, lookups, readable): (
            &mut BundleSubscription,
            &mut Subscriptions,
            &mut TokenLookups,
            &mut ReadableTopics,
        ),
        shared_messages: &watch::Receiver<Arc<SharedMessages>>,
        Subscribe { number, what, by }: Subscribe,
    ) -> Result<Option<FollowResponse>, Status> {
        let is_in_use = bundle.number == Some(number) || subscriptions.is_in_use(number) || lookups.is_in_use(number);
        if number == 0 || is_in_use {
            return Err(Status::invalid_argument(format!(
                "the agent's subscription ID {number} is zero or is already in use on this stream"
            )));
        }

        match what {
            None => Err(Status::unimplemented(
                "this server does not support the requested kind of subscription: it runs an older release than the \
                 agent",
            )),
            Some(subscribe::What::Bundle(Nothing {})) => {
                *bundle = BundleSubscription { number: Some(number), sent: None };
                // A change stays pending, because it may also concern the settings or the CRLs.
                Ok(bundle.next(&shared_messages.borrow().clone()))
            }
            Some(subscribe::What::Token(secret)) => {
                let Ok(secret) = Uuid::from_slice(&secret) else {
                    return Err(Status::invalid_argument("a token secret must be 16 bytes long"));
                };
                Ok(self.subscribe_to_token(subscriptions, lookups, number, secret_digest(&secret)))
            }
            Some(subscribe::What::Destination(name)) => {
                let name = Name::parse_service("destination", &name);
                let name = name.map_err(|error| Status::invalid_argument(error.to_string()))?;
                let protected = ProtectedTopic::Intentions(name);
                Ok(Some(self.subscribe_if_readable(subscriptions, readable, number, by, protected)))
            }
            Some(subscribe::What::Endpoints(name)) => {
                let name = Name::parse_service("service", &name);
                let name = name.map_err(|error| Status::invalid_argument(error.to_string()))?;
                let protected = ProtectedTopic::Endpoints(name.into());
                Ok(Some(self.subscribe_if_readable(subscriptions, readable, number, by, protected)))
            }
            Some(subscribe::What::SelectedEndpoints(encoded)) => {
                let selector =
                    decode_selector(&encoded).map_err(|error| Status::invalid_argument(error.to_string()))?;
                let protected = ProtectedTopic::Endpoints(selector);
                Ok(Some(self.subscribe_if_readable(subscriptions, readable, number, by, protected)))
            }
            // A query contains no addresses, so it needs no token. The agent authorizes each of its callers.
            Some(subscribe::What::Query(name_or_id)) => {
                let query = Name::parse("query", &name_or_id);
                let query = query.map_err(|error| Status::invalid_argument(error.to_string()))?;
                Ok(Some(self.subscribe_to_topic(subscriptions, number, Topic::Query(query))))
            }
            Some(subscribe::What::Revoked(Nothing {})) => {
                let refusal = subscriptions.subscribe_to_revoked(number).err();
                Ok(refusal.map(|error| self.unavailable(number, error.to_string())))
            }
        }
    }

    /// Subscribes to a topic if one of the agent's tokens may read it, and returns the first response.
    fn subscribe_if_readable(
        &self,
        subscriptions: &mut Subscriptions,
        readable: &mut ReadableTopics,
        number: u32,
        token_hint: u32,
        protected: ProtectedTopic,
    ) -> FollowResponse {
        let is_readable = self.with_permissions(|permissions| {
            readable.try_add(number, &protected, token_hint, subscriptions, permissions)
        });
        if !is_readable {
            return self.current_response(number, protected.refusal());
        }

        let topic = match protected {
            ProtectedTopic::Intentions(destination) => Topic::Destination(destination),
            ProtectedTopic::Endpoints(selector) => Topic::Endpoints(selector),
        };
        let response = self.subscribe_to_topic(subscriptions, number, topic);
        if !subscriptions.is_in_use(number) {
            readable.remove(number);
        }
        response
    }

    fn with_permissions<T>(&self, check: impl FnOnce(&PermissionCheck<'_>) -> T) -> T {
        let applied = self.context.replica.state();
        let now = self.context.replica.cluster_time();
        check(&PermissionCheck { state: &applied.state, now })
    }

    /// Cancels the subscriptions that none of the agent's tokens authorizes any longer, and returns a notification for
    /// each.
    fn cancel_unauthorized(
        &self,
        readable: &mut ReadableTopics,
        changed: u32,
        subscriptions: &mut Subscriptions,
    ) -> Vec<FollowResponse> {
        let unauthorized =
            self.with_permissions(|permissions| readable.remove_unauthorized(changed, subscriptions, permissions));
        unauthorized.iter().for_each(|(number, _)| subscriptions.unsubscribe(*number));
        unauthorized.into_iter().map(|(number, protected)| self.current_response(number, protected.refusal())).collect()
    }

    /// Subscribes to a token. Returns `None` if the token must first be looked up at the leader.
    fn subscribe_to_token(
        &self,
        subscriptions: &mut Subscriptions,
        lookups: &mut TokenLookups,
        number: u32,
        secret: Digest,
    ) -> Option<FollowResponse> {
        let response = self.subscribe_to_topic(subscriptions, number, Topic::Token(secret));
        if !matches!(response.update, Some(UpdatePayload::NoToken(_))) {
            return Some(response);
        }

        let pod_permit = match self.pod_quotas.token_lookups.try_acquire(self.pod.as_ref()) {
            Ok(permit) => permit,
            Err(error) => return Some(self.unavailable(number, error.to_string())),
        };

        // A new token must work at every agent immediately, but it may be committed and not yet applied on this server.
        if lookups.try_start(self.context.replica.clone(), number, secret, pod_permit) {
            return None;
        }
        Some(self.unavailable(number, "too many lookups of unknown tokens are pending at the leader: try again".into()))
    }

    fn finish_lookup(&self, subscriptions: &mut Subscriptions, lookup: FinishedLookup) -> FollowResponse {
        let FinishedLookup { number, secret, outcome } = lookup;
        match outcome {
            Ok(()) => self.subscribe_to_topic(subscriptions, number, Topic::Token(secret)),
            Err(error) => {
                self.unavailable(number, format!("this server cannot determine whether the token exists: {error}"))
            }
        }
    }

    /// Subscribes to `topic`, and returns the first response.
    fn subscribe_to_topic(&self, subscriptions: &mut Subscriptions, number: u32, topic: Topic) -> FollowResponse {
        match subscriptions.subscribe(number, topic) {
            Ok(value) => response(number, &value),
            Err(error) => self.unavailable(number, error.to_string()),
        }
    }

    fn unavailable(&self, number: u32, reason: String) -> FollowResponse {
        self.current_response(number, UpdatePayload::Unavailable(reason))
    }

    fn current_response(&self, number: u32, payload: UpdatePayload) -> FollowResponse {
        FollowResponse { number, revision: self.context.replica.state().state.index(), update: Some(payload) }
    }
}

fn response(number: u32, value: &TopicValue) -> FollowResponse {
    FollowResponse { number, revision: value.revision, update: Some(value.update.clone()) }
}

/// Waits until the server stops. A closed channel means that the server was dropped, which also counts as a stop.
pub(super) async fn wait_for_stop(stopped: &mut watch::Receiver<bool>) {
    drop(stopped.wait_for(|stopped| *stopped).await);
}

/// A stream's subscription to the trust bundle.
#[derive(Default)]
struct BundleSubscription {
    number: Option<u32>,
    sent: Option<Revision>,
}

impl BundleSubscription {
    fn unsubscribe(&mut self, number: u32) {
        if self.number == Some(number) {
            self.number = None;
        }
    }

    /// Returns the bundle if the agent subscribes to it and has not been sent this revision yet.
    fn next(&mut self, shared: &SharedMessages) -> Option<FollowResponse> {
        let number = self.number?;
        let (revision, bundle) = shared.bundle.as_ref()?;
        if self.sent == Some(*revision) {
            return None;
        }

        self.sent = Some(*revision);
        let update = Some(UpdatePayload::Bundle(carrack_proto::agent::Bundle::clone(bundle)));
        Some(FollowResponse { number, revision: revision.0, update })
    }
}
