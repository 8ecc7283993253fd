//! The state of one HTTP connection: its open requests, and when its client must reconnect.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use carrack_authority::{access::intention::RequestRules, text::redacted::Redacted};
use carrack_base::{
    live_traffic::{self, Cause, Peer, Role},
    log,
    log_limiter::LogLimiter,
};
use futures::task::AtomicWaker;
use hyper::{Method, Uri, header::HeaderValue};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{Failure, HttpPort, head::Head, rejection::Rejection, transport::Transport};
use crate::{
    inbound::{Ending, Grant, OpenConnection},
    network::{BoxedRelayStream, RelayStream, TransportState},
    record::PLAINTEXT_PEER,
    relay::CHECK_INTERVAL,
    traffic::PeerTraffic,
};

/// How long the proxy uses the last rules while the agent makes no decisions, and how long a request waits for one.
const AGENT_OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Time within which the headers of an HTTP/1 request must follow its first byte.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a draining proxy keeps an idle connection. A busy client gets `Connection: close` instead, which cannot
/// collide with its next request.
const DRAINING_IDLE_MAX: Duration = Duration::from_secs(1);
/// Some clients close their stream after each request, and still wait for the response.
const HALF_CLOSED_WAIT_MAX: Duration = Duration::from_secs(2);
const DRAINING_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Session {
    pub(super) port: Arc<HttpPort>,
    /// The client's verified SPIFFE ID, or [`PLAINTEXT_PEER`].
    pub(super) peer: Arc<String>,
    pub(super) traffic: PeerTraffic,
    pub(super) client: Transport,
    pub(super) application: Transport,
    log_limiter: LogLimiter,
    /// The value of the identity header.
    identity: Option<HeaderValue>,
    /// `None` for a plaintext client.
    connection: Option<Arc<OpenConnection>>,
    grants: watch::Receiver<Grant>,
    opened_at: Instant,
    state: Mutex<State>,
}

struct State {
    requests: BTreeMap<u64, Weak<OpenRequest>>,
    requests_started: u64,
    /// The time at which the last request ended.
    idle_since: Instant,
    protocol: Protocol,
    /// The failure of the application's connection, if it has affected a request.
    failure: Option<Failure>,
    /// Stays set after `failure` has been taken.
    has_failed: bool,
    response_wait: ResponseWait,
}

/// The state of the HTTP/1 request that waits for its response headers. A client that gives up only closes its stream,
/// which does not end the request, so an application that hangs would otherwise never count as failing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseWait {
    None,
    Waiting,
    ClientClosedAt(Instant),
    CountedAsFailed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
    /// The connection was upgraded, and the proxy relays its bytes.
    Upgraded,
}

/// A request whose exchange is not finished. Its two bodies share it.
pub(super) struct OpenRequest {
    pub(super) session: Arc<Session>,
    number: u64,
    /// The request as the application has received it.
    forwarded: OnceLock<Head>,
    /// Whether hyper has taken the whole request.
    is_sent: AtomicBool,
    is_denied: AtomicBool,
    /// One waker for each [`Half`].
    wakers: [AtomicWaker; 2],
}

#[derive(Clone, Copy)]
pub(super) enum Half {
    Request,
    Response,
}

impl OpenRequest {
    /// Checks the request against the current rules, and returns it in the form that the application must receive.
    pub(super) async fn admit(&self, head: Head) -> Result<Head, Rejection> {
        let session = &self.session;
        let head = head.check_syntax()?;

        if session.has_lost_agent() {
            return Err(Rejection::Undecided);
        }
        if let Some(connection) = &session.connection {
            timeout(AGENT_OUTAGE_MAX, connection.wait_for_current_grant()).await.map_err(|_| Rejection::Undecided)?;
        }

        // Nothing is awaited from here on, so the session cannot handle a change before it knows this request.
        let head = session.screen(head)?;
        self.forwarded.get_or_init(|| head.clone());
        Ok(head)
    }

    pub(super) fn mark_sent(&self) {
        self.is_sent.store(true, Relaxed);
    }

    /// Is ready once a changed rule has denied the request.
    pub(super) fn poll_denied(&self, context: &mut Context<'_>, half: Half) -> Poll<()> {
        self.wakers[half as usize].register(context.waker());
        if self.is_denied.load(Relaxed) { Poll::Ready(()) } else { Poll::Pending }
    }

    fn deny(&self) {
        self.is_denied.store(true, Relaxed);
        self.wakers.iter().for_each(AtomicWaker::wake);
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.session.client.forget_first_byte();

        let mut state = self.session.state.lock();
        state.requests.remove(&self.number);
        state.idle_since = Instant::now();
    }
}

impl Session {
    pub(super) fn new(
        port: Arc<HttpPort>,
        client: BoxedRelayStream,
        application: BoxedRelayStream,
        connection: Option<Arc<OpenConnection>>,
    ) -> io::Result<Self> {
        let (peer, identity, grants) = match &connection {
            Some(connection) => {
                let identity =
                    HeaderValue::try_from(format!("URI={}", connection.peer.id)).map_err(io::Error::other)?;
                (connection.peer.id.to_string(), Some(identity), connection.grant.subscribe())
            }
            None => (PLAINTEXT_PEER.into(), None, watch::Sender::default().subscribe()),
        };

        let traffic = match &connection {
            Some(connection) => port.metrics.traffic.verified_peer(Role::Destination, &connection.peer),
            None => port.metrics.traffic.peer(Role::Destination, Peer::Plaintext),
        };

        let now = Instant::now();
        let state = State {
            requests: BTreeMap::new(),
            requests_started: 0,
            idle_since: now,
            protocol: Protocol::Http1,
            failure: None,
            has_failed: false,
            response_wait: ResponseWait::None,
        };
        Ok(Self {
            port,
            peer: Arc::new(peer),
            traffic,
            client: Transport::for_client(client),
            application: Transport::for_application(application),
            log_limiter: LogLimiter::default(),
            identity,
            connection,
            grants,
            opened_at: now,
            state: Mutex::new(state),
        })
    }

    pub(super) fn set_protocol(&self, protocol: Protocol) {
        self.state.lock().protocol = protocol;
    }

    pub(super) fn record_failure(&self, failure: Failure) {
        let mut state = self.state.lock();
        state.failure.get_or_insert(failure);
        state.has_failed = true;
    }

    pub(super) fn has_application_failed(&self) -> bool {
        self.state.lock().has_failed
    }

    pub(super) fn check_failure(&self) -> Result<(), Failure> {
        self.state.lock().failure.take().map_or(Ok(()), Err)
    }

    pub(super) fn is_http2(&self) -> bool {
        self.state.lock().protocol == Protocol::Http2
    }

    /// Returns the rules that the proxy enforces.
    pub(super) fn rules(&self) -> Option<Arc<RequestRules>> {
        let grant = self.grants.borrow();
        grant.rules.clone().filter(|_| !grant.is_permissive)
    }

    /// Evaluates and reports a request, and returns it in the form that the application must receive.
    fn screen(&self, head: Head) -> Result<Head, Rejection> {
        let Grant { rules, is_permissive, .. } = self.grants.borrow().clone();
        let identity = self.identity.as_ref();
        let Some(rules) = rules else { return head.screen(identity, None) };

        let original = is_permissive.then(|| head.clone());
        let screened = head.screen(identity, Some(&rules));
        if screened.is_err()
            && let (Some(report), Some(connection)) = (&self.port.intercepted, &self.connection)
        {
            report.add_denied_request(self.port.port, &connection.peer);
        }

        if let (Some(head), Err(rejection)) = (&original, &screened) {
            self.log_rejection("strict mode would refuse a request", &head.method, &head.uri, rejection);
        }

        // Permissive mode forwards the request as if there were no rules.
        let screened = original.map_or(screened, |head| head.screen(identity, None));
        if matches!(screened, Ok(_) | Err(Rejection::Denied(_))) {
            self.port.report.count(&self.peer, screened.is_ok());
        }
        screened
    }

    /// Omits the query, which may contain secrets.
    pub(super) fn log_rejection(&self, kind: &'static str, method: &Method, uri: &Uri, rejection: &Rejection) {
        let Some(suppressed) = self.log_limiter.admit(kind) else { return };

        let (method, path) = (Redacted::new(method.as_str()), Redacted::new(uri.path()));
        log::info!(client = &*self.peer, %method, %path, reason = %rejection, suppressed, "{kind}");
    }

    pub(super) fn open_request(self: &Arc<Self>) -> Arc<OpenRequest> {
        let mut state = self.state.lock();
        state.requests_started += 1;
        state.response_wait = ResponseWait::Waiting;

        let request = Arc::new(OpenRequest {
            session: self.clone(),
            number: state.requests_started,
            forwarded: OnceLock::new(),
            is_sent: AtomicBool::new(false),
            is_denied: AtomicBool::new(false),
            wakers: Default::default(),
        });
        state.requests.insert(request.number, Arc::downgrade(&request));
        request
    }

    fn open_requests(&self) -> Vec<Arc<OpenRequest>> {
        self.state.lock().requests.values().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn has_open_requests(&self) -> bool {
        !self.state.lock().requests.is_empty()
    }

    /// Returns whether the application has a complete request, and has not finished its response.
    pub(super) fn awaits_only_response(&self) -> bool {
        let latest = self.state.lock().requests.values().next_back().and_then(Weak::upgrade);
        latest.is_some_and(|request| request.is_sent.load(Relaxed)) && !self.application.is_write_blocked()
    }

    fn has_lost_agent(&self) -> bool {
        self.connection.is_some() && self.port.health.authorization.has_been_down_for(AGENT_OUTAGE_MAX)
    }

    /// Returns whether the client must reconnect, so that its sidecar selects an instance again.
    pub(super) fn must_retire(&self) -> bool {
        // A gRPC client would reconnect forever if every connection ended before its first call.
        if self.state.lock().requests_started == 0 {
            return false;
        }

        // Without its agent, the proxy could not accept the client's next connection.
        let health = &self.port.health;
        let is_leaving =
            if self.port.intercepted.is_some() { health.is_draining() } else { health.is_out_of_service() };
        is_leaving || self.has_lost_agent() || (self.is_too_old() && !health.authorization.is_known_down())
    }

    fn is_too_old(&self) -> bool {
        // Each connection gets 90 to 100 % of the age, so that the connections of one pool do not end together.
        let number = self.connection.as_ref().map_or(0, |connection| connection.number);
        let tenths_of_percent = u32::try_from(number.wrapping_mul(61) % 100).unwrap_or_default();
        let age_max = self.port.connection_age / 1000 * (1000 - tenths_of_percent);

        !age_max.is_zero() && self.opened_at.elapsed() >= age_max
    }

    /// Returns whether to close the connection without waiting for another request.
    pub(super) fn must_close_idle(&self) -> bool {
        if !self.port.health.is_draining() && !self.has_lost_agent() {
            return false;
        }

        let state = self.state.lock();
        let is_receiving_head = state.protocol == Protocol::Http1 && self.client.first_byte_at().is_some();
        state.requests.is_empty() && !is_receiving_head && state.idle_since.elapsed() >= DRAINING_IDLE_MAX
    }

    /// Enforces changed rules and deadlines, and returns once the connection must be reset. Its timer also wakes the
    /// task, which then evaluates [`Self::must_retire`] and [`Self::must_close_idle`] again.
    pub(super) async fn supervise(&self) -> io::Result<Ending> {
        let health = &self.port.health;
        let mut grants = self.grants.clone();

        loop {
            let is_draining = health.is_draining();
            let interval = if is_draining { DRAINING_CHECK_INTERVAL } else { CHECK_INTERVAL };
            tokio::select! {
                biased;
                Ok(()) = grants.changed() => {
                    if let Err(reason) = self.recheck_open_requests() {
                        return Ok(Ending::Denied(reason));
                    }
                }
                () = health.wait_until_draining(), if !is_draining => {}
                () = sleep(interval) => {}
            }

            self.count_abandoned_request();
            self.check_head_deadline()?;
            self.check_peers()?;
        }
    }

    /// Resets each HTTP/2 stream that is now denied. Fails for a denied HTTP/1 request, which has its connection to itself.
    fn recheck_open_requests(&self) -> Result<(), String> {
        let Some(rules) = self.rules() else { return Ok(()) };

        for request in self.open_requests() {
            let Some(head) = request.forwarded.get() else { continue };
            let Err(rejection) = head.recheck(self.identity.as_ref(), &rules) else { continue };
            if !self.is_http2() {
                return Err(rejection.to_string());
            }

            if self.log_limiter.admit("reset").is_some() {
                log::info!(client = &*self.peer, reason = %rejection, "resetting an open stream because it is now denied");
            }
            request.deny();
        }
        Ok(())
    }

    pub(super) fn record_client_closed(&self) {
        let mut state = self.state.lock();
        if state.response_wait == ResponseWait::Waiting {
            state.response_wait = ResponseWait::ClientClosedAt(Instant::now());
        }
    }

    pub(super) fn end_wait_for_response(&self) -> ResponseWait {
        std::mem::replace(&mut self.state.lock().response_wait, ResponseWait::None)
    }

    fn count_abandoned_request(&self) {
        let mut state = self.state.lock();
        let ResponseWait::ClientClosedAt(closed_at) = state.response_wait else { return };

        if closed_at.elapsed() >= HALF_CLOSED_WAIT_MAX {
            state.response_wait = ResponseWait::CountedAsFailed;
            self.traffic.count_request(None);
            self.record_server_error("the client gave up before the response");
        }
    }

    /// Records the failure of a request that is already counted.
    pub(super) fn record_server_error(&self, detail: &str) {
        self.traffic.fail(live_traffic::Failure::new(Cause::ServerError, detail, Some(self.port.port)));
    }

    fn check_head_deadline(&self) -> io::Result<()> {
        let state = self.state.lock();
        let is_between_requests = state.protocol == Protocol::Http1 && state.requests.is_empty();

        if is_between_requests && self.client.first_byte_at().is_some_and(|time| time.elapsed() >= HEAD_TIMEOUT) {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the client has not completed its request headers"));
        }
        Ok(())
    }

    /// Detects a dead peer that no read or write reveals. A relay has its own check.
    fn check_peers(&self) -> io::Result<()> {
        if self.state.lock().protocol == Protocol::Upgraded {
            return Ok(());
        }

        let client = self.client.clone().transport_state();
        let application = self.application.clone().transport_state();
        match (client, application) {
            (TransportState::Closed, _) => Err(io::Error::new(io::ErrorKind::ConnectionReset, "the client is gone")),
            (TransportState::Unresponsive, _) | (_, TransportState::Unresponsive) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the peer no longer acknowledges packets"))
            }
            _ => Ok(()),
        }
    }
}
