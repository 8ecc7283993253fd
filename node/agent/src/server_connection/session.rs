//! One open stream to a server: sends subscriptions and applies the responses to the state cache.

use carrack_authority::{
    access::acl::token::secret_digest,
    catalog::EndpointSelector,
    id::{FeatureLevel, Revision},
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::{log, transparent::RequestCursor};
use carrack_ports::error_chain::format_chain;
use carrack_proto::{
    agent::{
        ConfigurationReport, DisputedRoots, FollowRequest, FollowResponse, Heartbeat, Nothing, Subscribe,
        follow_request, follow_response::Update, subscribe,
    },
    convert::{
        agent::{bundle_from_wire, intentions_from_wire, permissions_from_wire, revoked_from_wire},
        catalog::{decode_endpoints, decode_pod_state, decode_query, encode_selector},
        crl::crl_from_wire,
        mesh,
        party::loaded_trust_to_wire,
    },
};
use futures::{Stream, StreamExt};
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Status, Streaming};

use super::{
    super::{
        data_directory::ServerContacts,
        live_traffic::ReportCursor,
        state_cache::{CatalogRevision, Topic, TopicRequest},
    },
    BUNDLE_SUBSCRIPTION, Connection, REVISION_REPORT_INTERVAL, STREAM_IDLE_TIMEOUT, Session, StreamEnd,
};

impl Session<'_> {
    pub(super) async fn run(&mut self, mut responses: Streaming<FollowResponse>) -> Result<Connection, StreamEnd> {
        let state_cache = &self.link.state_cache;
        let mut resumptions = self.link.resumptions.subscribe();
        let mut current = self.link.current.subscribe();
        // A failover may have happened while the stream was being opened.
        current.mark_changed();

        let first = wait_until_caught_up(&mut responses, state_cache.newest(), self.server).await?;
        if let Some(Update::Alive(heartbeat)) = &first.update {
            state_cache.record_catalog_revision(catalog_revision(heartbeat, Revision(first.revision))?);
        }

        if !self.link.delta_fallback.is_active() {
            self.outgoing.push_back(follow_request::Payload::WantsDeltas(Nothing {}));
        }

        let bundle = Subscribe { number: BUNDLE_SUBSCRIPTION, what: Some(subscribe::What::Bundle(Nothing {})), by: 0 };
        self.outgoing.push_back(follow_request::Payload::Subscribe(bundle));
        state_cache.resubscribe_all();

        let requests = self.requests.clone();
        let mut has_requested_crls = false;
        let mut has_requested_pod = false;
        let mut mesh_requests = RequestCursor::new(state_cache.own_pod().mesh().clone());
        let mut proxy_reports = ReportCursor::new(state_cache.live_traffic().clone());
        let mut trust_reports = state_cache.trust_report().subscribe();
        trust_reports.mark_changed();
        let mut received_at = Instant::now();
        let mut sent_at = Instant::now();

        loop {
            while self.outgoing.is_empty()
                && let Some(request) = state_cache.next_request()
            {
                self.enqueue(request)?;
            }
            let has_outgoing = !self.outgoing.is_empty();
            if !has_outgoing {
                sent_at = Instant::now();
            }

            tokio::select! {
                // Check for a suspension first, because messages that were in flight during it are stale.
                biased;
                // This cannot fail, because the client owns the sender.
                _ = resumptions.changed() => return Err(Status::aborted("the agent has resumed from a suspension \
                    and is fetching its state from the servers again").into()),
                Ok(()) = current.changed() => {
                    if let Some(next) = current.borrow().clone().filter(|next| next.server != self.server) {
                        return Ok(next);
                    }
                }
                response = next_response(&mut responses, received_at + STREAM_IDLE_TIMEOUT) => {
                    received_at = Instant::now();
                    self.handle_response(response?)?;
                }
                Ok(()) = trust_reports.changed() => {
                    let report = trust_reports.borrow_and_update().clone();
                    let report = report.map(|report| loaded_trust_to_wire(&report.trust, &report.presented_issuers));
                    self.outgoing.retain(|request| !matches!(request, follow_request::Payload::LoadedTrust(_)));
                    self.outgoing.extend(report.map(follow_request::Payload::LoadedTrust));
                }
                permit = requests.reserve(), if has_outgoing => {
                    let permit = permit.map_err(|_| Status::unavailable("the server closed the stream"))?;
                    permit.send(FollowRequest { payload: self.outgoing.pop_front() });
                    sent_at = Instant::now();
                }
                () = sleep_until(sent_at + STREAM_IDLE_TIMEOUT), if has_outgoing => {
                    return Err(Status::deadline_exceeded("the server stopped reading requests").into());
                }
                () = state_cache.wait_for_request(), if !has_outgoing => {}
                () = state_cache.crls().wait_for_verifier(), if !has_requested_crls => {
                    has_requested_crls = true;
                    self.outgoing.push_back(follow_request::Payload::WantsCrls(Nothing {}));
                }
                request = state_cache.own_pod().wait_for_watcher(), if !has_requested_pod => {
                    has_requested_pod = true;
                    self.outgoing.push_back(follow_request::Payload::WantsPod(request));
                }
                request = mesh_requests.next(), if !has_outgoing => {
                    self.outgoing.push_back(follow_request::Payload::Mesh(mesh::encode(&request)));
                }
                report = proxy_reports.next(), if !has_outgoing => {
                    self.outgoing.push_back(follow_request::Payload::Proxies(mesh::encode(&report)));
                }
            }
        }
    }

    fn enqueue(&mut self, request: TopicRequest) -> Result<(), Status> {
        match request {
            TopicRequest::Subscribe(topic, secret) => {
                self.unsubscribe(&topic);
                self.next = self
                    .next
                    .checked_add(1)
                    .ok_or_else(|| Status::aborted("the agent's update stream has run out of subscription IDs"))?;
                let number = self.next;

                let authorizing_secret =
                    secret.filter(|_| matches!(topic, Topic::Destination(_) | Topic::Endpoints(_)));
                let token_subscription = authorizing_secret
                    .and_then(|secret| self.by_topic.get(&Topic::Token(secret_digest(&secret))).copied());
                let what = match (&topic, secret) {
                    (Topic::Token(_), secret) => {
                        subscribe::What::Token(secret.unwrap_or_default().as_bytes().to_vec().into())
                    }
                    (Topic::Destination(name), _) => subscribe::What::Destination(name.to_string()),
                    (Topic::Endpoints(selector), _) if selector.filter.is_empty() => {
                        subscribe::What::Endpoints(selector.service.to_string())
                    }
                    (Topic::Endpoints(selector), _) => subscribe::What::SelectedEndpoints(encode_selector(selector)),
                    (Topic::Query(name), _) => subscribe::What::Query(name.to_string()),
                    (Topic::Revoked, _) => subscribe::What::Revoked(Nothing {}),
                };

                self.by_number.insert(number, topic.clone());
                self.by_topic.insert(topic, number);
                let subscribe = Subscribe { number, what: Some(what), by: token_subscription.unwrap_or_default() };
                self.outgoing.push_back(follow_request::Payload::Subscribe(subscribe));
            }
            TopicRequest::Unsubscribe(topic) => self.unsubscribe(&topic),
        }
        Ok(())
    }

    fn unsubscribe(&mut self, topic: &Topic) {
        if let Some(number) = self.by_topic.remove(topic) {
            self.by_number.remove(&number);
            self.outgoing.push_back(follow_request::Payload::Leave(number));
        }
    }

    fn handle_response(&mut self, response: FollowResponse) -> Result<(), Status> {
        let unreadable = |error: &dyn std::error::Error| Status::internal(format_chain(error));
        let state_cache = self.link.state_cache.clone();
        let revision = Revision(response.revision);
        state_cache.record_contact(self.server, revision);

        let Some(update) = response.update else { return Ok(()) };
        let topic = self.by_number.get(&response.number).cloned();
        match (update, topic) {
            (Update::Alive(heartbeat), _) => {
                state_cache.record_catalog_revision(catalog_revision(&heartbeat, revision)?);
                if let Some(time) = heartbeat.server_time {
                    state_cache.record_server_time(Timestamp(time));
                }

                let has_problems = state_cache.file_errors().counts() != [0; 2];
                if self.reported_file_problems.replace(has_problems) != Some(has_problems) {
                    self.outgoing.push_back(follow_request::Payload::HasFileProblems(has_problems));
                }

                let is_refused = state_cache.own_pod().is_login_refused();
                if self.reported_login_refusal.replace(is_refused) != Some(is_refused) {
                    self.outgoing.push_back(follow_request::Payload::IsLoginRefused(is_refused));
                }
                self.report_configuration();
            }
            (Update::Settings(settings), _) => {
                self.has_settings = true;
                state_cache.settings().set_distributed(settings.entries);
                self.report_configuration();
            }
            (Update::Pod(encoded), _) => {
                state_cache.own_pod().update(decode_pod_state(&encoded).map_err(|error| unreadable(&error))?);
            }
            (Update::Mesh(encoded), _) => {
                let applied = mesh::decode(&encoded).and_then(|update| state_cache.own_pod().mesh().apply(&update));
                applied.map_err(|error| unreadable(&error))?;
            }
            (Update::Bundle(bundle), _) => {
                let bundle = bundle_from_wire(bundle).map_err(|error| unreadable(&error))?;
                self.lists.set_bundle(&bundle);

                // Any settings precede the first bundle, so they were removed while the agent was disconnected.
                if !self.has_settings {
                    state_cache.settings().set_distributed(Vec::new());
                }
                self.report_configuration();

                let contacts =
                    ServerContacts { servers: bundle.servers.clone(), server_roots: bundle.server_roots.clone() };
                if state_cache.update_bundle(revision, bundle) {
                    *self.link.contacts.lock() = contacts;

                    self.outgoing.retain(|request| !matches!(request, follow_request::Payload::DisputedRoots(_)));
                    if let Some(bundle) = state_cache.bundle().filter(|bundle| !bundle.disputed_roots.is_empty()) {
                        let roots = bundle.disputed_roots.iter().map(|id| id.0.to_vec().into()).collect();
                        self.outgoing.push_back(follow_request::Payload::DisputedRoots(DisputedRoots { roots }));
                    }
                    self.outgoing.push_front(follow_request::Payload::HasBundle(revision.0));

                    // Request leaves from a server only after it has sent the trust bundle that verifies them.
                    let connection = Connection { server: self.server.to_owned(), channel: self.channel.clone() };
                    self.link.current.send_modify(|current| *current = current.take().or(Some(connection)));
                    self.link.prefer_for_reads(self.server);
                }
            }
            (Update::Crl(crl), _) => self.add_changed_crl(crl_from_wire(&crl).map_err(|error| unreadable(&error))?)?,
            (Update::List(update), topic) => self.handle_list(&update, topic.as_ref())?,
            (Update::CrlsComplete(_), _) => state_cache.update_crls(revision, std::mem::take(&mut self.changed_crls)),
            // The subscription was cancelled in the meantime.
            (_, None) => {}
            (Update::Permissions(permissions), Some(topic)) => {
                state_cache.update_permissions(
                    &topic,
                    permissions_from_wire(permissions).map_err(|error| unreadable(&error))?,
                );
            }
            (Update::Intentions(intentions), Some(topic)) => {
                state_cache
                    .update_intentions(&topic, intentions_from_wire(&intentions).map_err(|error| unreadable(&error))?);
            }
            (Update::Revoked(revoked), Some(topic)) => {
                state_cache.update_revoked(&topic, revoked_from_wire(&revoked).map_err(|error| unreadable(&error))?);
            }
            (Update::Endpoints(encoded), Some(Topic::Endpoints(selector))) => {
                state_cache
                    .update_endpoints(&selector, decode_endpoints(&encoded).map_err(|error| unreadable(&error))?);
            }
            (Update::Query(encoded), Some(Topic::Query(query))) => {
                state_cache.update_query(&query, decode_query(&encoded).map_err(|error| unreadable(&error))?);
            }
            (Update::Endpoints(_) | Update::Query(_), Some(_)) => {
                return Err(Status::internal("the server sent catalog data for another kind of subscription"));
            }
            (
                Update::Refused(reason) | Update::Unavailable(reason),
                Some(
                    ref topic @ (Topic::Endpoints(EndpointSelector { service: ref name, .. }) | Topic::Query(ref name)),
                ),
            ) => {
                self.handle_catalog_failure(response.number, topic, name, reason);
            }
            (Update::NoToken(_), Some(topic)) => {
                self.remove_subscription(response.number, &topic);
                state_cache.on_token_not_found(&topic);
            }
            (Update::Refused(reason), Some(topic)) => {
                self.remove_subscription(response.number, &topic);
                state_cache.on_refused(&topic, reason);
            }
            (Update::Unavailable(reason), Some(topic)) => {
                self.remove_subscription(response.number, &topic);
                state_cache.on_unavailable(&topic, reason);
            }
        }
        Ok(())
    }

    fn report_configuration(&mut self) {
        let state_cache = &self.link.state_cache;
        let has_definition_errors = !state_cache.definition_errors().is_empty();
        let report = ConfigurationReport { settings: state_cache.settings().report(), has_definition_errors };

        if report != self.reported_configuration {
            self.reported_configuration.clone_from(&report);
            self.outgoing.retain(|request| !matches!(request, follow_request::Payload::Configuration(_)));
            self.outgoing.push_back(follow_request::Payload::Configuration(report));
        }
    }

    fn handle_catalog_failure(&mut self, number: u32, topic: &Topic, name: &Name, reason: String) {
        if let Some(suppressed) = self.link.log_limiter.admit("catalog topic") {
            log::info!(%name, reason, suppressed, "the server cannot send a service's addresses or a prepared query; \
                any cached value stays in use");
        }

        self.remove_subscription(number, topic);
        self.link.state_cache.on_catalog_topic_unavailable(topic, reason);
    }

    /// Removes a subscription that the server has ended.
    fn remove_subscription(&mut self, number: u32, topic: &Topic) {
        self.by_number.remove(&number);
        self.by_topic.remove(topic);
    }
}

/// Fails for the heartbeat of a datacenter that is too old, before the agent has subscribed to anything.
pub(super) fn catalog_revision(heartbeat: &Heartbeat, as_of: Revision) -> Result<CatalogRevision, Status> {
    let Some(node) = heartbeat.catalog_revision else {
        return Err(Status::failed_precondition(format!(
            "the datacenter is below feature level {}, which this agent needs; upgrade all servers, and then run \
             `carrack upgrade finish`",
            FeatureLevel::OLDEST
        )));
    };
    Ok(CatalogRevision::Known { node: Revision(node), as_of })
}

/// Waits until the server has reached the revision that other servers have sent. A lagging server could send an
/// intention or a permission that has since been revoked. Each server reports its revision immediately, and then every
/// few seconds. Returns the first message with that revision.
pub(super) async fn wait_until_caught_up(
    responses: &mut (impl Stream<Item = Result<FollowResponse, Status>> + Unpin),
    agent_revision: Revision,
    server: &str,
) -> Result<FollowResponse, StreamEnd> {
    let deadline = Instant::now() + STREAM_IDLE_TIMEOUT;
    loop {
        let response = next_response(responses, deadline).await?;
        let server_revision = Revision(response.revision);
        if server_revision >= agent_revision {
            return Ok(response);
        }

        log::debug!(%server, %server_revision, %agent_revision, "a server's state is stale: this agent has \
            already received a newer revision");
        // The server reports again in a few seconds. Give up if that would be past the deadline.
        if Instant::now() + REVISION_REPORT_INTERVAL > deadline {
            return Err(StreamEnd::Behind(server_revision));
        }
    }
}

async fn next_response(
    responses: &mut (impl Stream<Item = Result<FollowResponse, Status>> + Unpin),
    deadline: Instant,
) -> Result<FollowResponse, Status> {
    let timed_out = || {
        Status::deadline_exceeded(format!("the server sent no usable message for {} s", STREAM_IDLE_TIMEOUT.as_secs()))
    };
    let message = timeout_at(deadline, responses.next()).await.map_err(|_| timed_out())?;
    message.ok_or_else(|| Status::unavailable("the server ended the stream"))?
}
