//! The per-request context that handlers use to read the state and propose commands. The caller's token and permission
//! are checked against every version of the state that a handler sees, including after a blocking query wakes up.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use axum::{body::Bytes, http::Method, response::Response};
use carrack_authority::{
    Command, Outcome, State, WatchKey,
    access::{acl::Token, intention::Party},
    federation::Table,
    id::Revision,
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::limits::FairPermit;
use carrack_client::{Operation, omission::Omission, warning::Warning};
use carrack_http::{
    error::{HttpError, RETRY_AFTER},
    request::{
        parameters::{Consistency, Parameters},
        permission::RequiredPermission,
    },
    response::{Freshness, Reply, ResponseBuilder},
};
use carrack_raft::{AppliedState, ProposalResult, ReadError, TooManyWatchers};
use carrack_server::{
    audit::trail::{AuditAction, RequestTrail},
    context::ServerIdentityInfo,
    http_error::{map_propose_error, shutting_down_error},
    service::{catalog::CatalogReader, pattern_warnings, people},
    status::readiness::superseded_problem,
};
use futures::future::{BoxFuture, select_all};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

use super::{
    authorization::{Caller, PathVariable, RoutePermission},
    write_authorization::{Verdict, authorize},
};
use crate::http::state::{ApiState, Tenant};

/// How long a linearizable read waits for the leader's confirmation. Matches Consul's `rpc_hold_timeout`.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a write waits for its outcome. Matches Consul's `rpc_hold_timeout`.
const WRITE_TIMEOUT: Duration = Duration::from_secs(7);

/// A route's request handler.
pub(crate) type BoxedHandler =
    Box<dyn Fn(RequestContext) -> BoxFuture<'static, Result<Response, HttpError>> + Send + Sync>;

/// A function that returns the part of a request body that may be forwarded to another datacenter.
pub(crate) type ForwardFilter = fn(&[u8]) -> Result<Bytes, HttpError>;

/// How a route treats `?ns=` and `X-Consul-Namespace`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceUse {
    /// The namespace selects the objects that the route reads or writes.
    Scoped,
    /// Any namespace is accepted, because the result is correct for all of them: the route reads shared data, or the
    /// request fully identifies its object. Consul clients send their configured namespace with every request.
    Independent,
    /// A namespace other than `default` is rejected, because the route would act outside that namespace.
    Refused,
}

/// The servers of other datacenters that may read a secondary's route under their own identity. With `?dc=`, such a
/// route checks the caller's permission locally, and sends no token to a secondary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRead {
    Never,
    /// Another secondary sends its request through the primary.
    ByPrimary,
    ByAnyDatacenter,
}

/// An entry in the route table, for one combination of HTTP method and path.
pub struct Route {
    pub method: Method,
    /// The path pattern. A segment in braces is a variable.
    pub path: &'static str,
    /// The endpoint that the route implements. An alias has another method than its endpoint.
    pub operation: &'static Operation,
    /// The permission that the caller must have.
    pub permission: RoutePermission,
    /// The permissions that the handler checks on resources named in the query or body.
    pub named: &'static [&'static str],
    /// Size limit for the request body, in bytes.
    pub body_bytes_max: usize,
    /// Whether the request can be forwarded to another datacenter. False for routes that report on the receiving node.
    pub is_forwardable: bool,
    /// Whether each server has its own response, so that the `server` parameter selects one.
    pub is_per_server: bool,
    /// The replicated table, owned by the primary datacenter, that the route may write.
    pub table: Option<Table>,
    /// Whether a secondary forwards the request to the primary when only the primary can handle it.
    pub falls_back_to_primary: bool,
    pub server_read: ServerRead,
    /// How the route treats the request's namespace.
    pub namespace_use: NamespaceUse,
    /// Selects the part of the body that may be forwarded to another datacenter. If `None`, the whole body is
    /// forwarded.
    pub forward_filter: Option<ForwardFilter>,
    /// The row fields that `?filter=` can select on. For example, `Policies.Name` is the `Name` of each element of the
    /// list `Policies`.
    pub rows: &'static [&'static str],
    /// Whether the route belongs to the Vault-compatible API, which has its own headers and error format.
    pub is_vault_api: bool,
    /// Whether the route's permission check ignores `acl.token_staleness_max`.
    pub accepts_stale_token: bool,
    /// Whether even a stale read waits until this server has caught up with the leader after its start.
    pub needs_catch_up: bool,
    /// What the audit log records about requests to the route.
    pub audit: AuditAction,
    pub handler: BoxedHandler,
}

/// The context of a request that passed its route's admission checks.
pub struct RequestContext {
    /// The state that this server's HTTP listeners share.
    pub api_state: Arc<ApiState>,
    pub route: &'static Route,
    /// The peer address of the connection, if known.
    pub peer: Option<SocketAddr>,
    /// The options from the query string and headers.
    pub parameters: Parameters,
    /// The parsed value of the last variable segment in the URL path, such as a service name or an ID.
    pub variable: PathVariable,
    pub body: Bytes,
    pub trail: Arc<RequestTrail>,
}

/// One version of the replicated state, with the caller as authenticated against that version.
pub struct StateView {
    pub applied: Arc<AppliedState>,
    pub caller: Caller,
    /// The consistency mode of the read that returned this state, and how stale the state may be.
    pub freshness: Freshness,
    /// The namespace that the request names explicitly.
    scope: Option<Name>,
    trail: Arc<RequestTrail>,
}

impl StateView {
    pub fn state(&self) -> &State {
        &self.applied.state
    }

    /// Returns the caller's token, or an error if the caller is anonymous.
    pub fn token(&self) -> Result<&Arc<Token>, HttpError> {
        self.caller.token()
    }

    /// Returns the part of the service catalog that the caller may read.
    pub(crate) fn catalog_reader(&self) -> Result<CatalogReader<'_>, HttpError> {
        Ok(CatalogReader::new(self.state(), self.token()?))
    }

    /// Returns whether this request may read (or write, if `is_write`) the tokens, policies and roles of a namespace.
    /// The caller must have the permission in that namespace, and the request must not name a different one.
    pub fn has_acl_access(&self, namespace: &str, is_write: bool) -> bool {
        let Ok(name) = Name::parse_namespace(namespace) else { return false };
        if self.scope.as_ref().is_some_and(|scope| *scope != name) {
            return false;
        }

        let required = if is_write { RequiredPermission::AclWrite(&name) } else { RequiredPermission::AclRead(&name) };
        self.caller.require(required, self.state()).is_ok()
    }

    /// Like [`Self::has_acl_access`], for an object that the request names by its ID.
    pub fn is_acl_object_visible(&self, namespace: &str, is_write: bool) -> bool {
        let Ok(name) = Name::parse_namespace(namespace) else { return false };
        let required = if is_write { RequiredPermission::AclWrite(&name) } else { RequiredPermission::AclRead(&name) };
        self.is_visible(self.caller.require(required, self.state())) && self.has_acl_access(namespace, is_write)
    }

    /// Returns whether a permission check on an object has passed. If not, the response says that the object does not
    /// exist, and the audit log records the denial.
    pub fn is_visible(&self, check: Result<(), HttpError>) -> bool {
        check.map_err(|denial| self.trail.set_hidden_denial(denial.to_string())).is_ok()
    }
}

/// A filter for the namespaces in a list response. It includes the requested namespaces that the caller may read.
pub struct ListedNamespaces<'a> {
    only: Option<Name>,
    view: &'a StateView,
    /// Caches, for each namespace checked so far, whether the caller may read its objects.
    readable: Mutex<BTreeMap<String, bool>>,
}

impl ListedNamespaces<'_> {
    /// Returns whether the list includes the objects in `namespace`.
    pub fn includes(&self, namespace: &str) -> bool {
        if let Some(only) = &self.only {
            return only.as_str() == namespace;
        }

        let mut readable = self.readable.lock();
        if let Some(is_readable) = readable.get(namespace) {
            return *is_readable;
        }

        let is_readable = self.view.has_acl_access(namespace, false);
        readable.insert(namespace.to_owned(), is_readable);
        is_readable
    }

    /// Returns an omission if the list has skipped a namespace that the caller may not read.
    pub fn omission(&self) -> Option<Omission> {
        self.readable.lock().values().any(|is_readable| !is_readable).then_some(Omission::Namespaces)
    }

    /// Returns the namespace if the list request covers exactly one and it is not `default`. Its objects can then be
    /// looked up without scanning all other namespaces.
    pub fn single(&self) -> Option<&Name> {
        self.only.as_ref().filter(|only| !only.is_default())
    }
}

impl RequestContext {
    /// Returns the path variable as text, for routes whose permission does not depend on it.
    pub fn text(&self) -> &str {
        match &self.variable {
            PathVariable::Text(text) => text,
            _ => "",
        }
    }

    /// Parses the path variable as a name.
    pub fn name(&self, what: &str) -> Result<Name, HttpError> {
        Name::parse(what, self.text()).map_err(|error| HttpError::BadRequest(error.to_string()))
    }

    /// Returns the namespace in the path. The route's permission has been checked on it.
    pub fn named_namespace(&self) -> Result<&Name, HttpError> {
        match &self.variable {
            PathVariable::Namespace(name) => Ok(name),
            _ => Err(HttpError::Internal("the request path does not name a namespace".into())),
        }
    }

    /// Returns the request's namespace, or an error if the request specifies `*`.
    pub fn namespace(&self) -> Result<Name, HttpError> {
        self.parameters.single_namespace().map(|_| self.listed_namespace())
    }

    /// Returns the namespace that a list request covers. Not meaningful if the request lists all namespaces.
    pub fn listed_namespace(&self) -> Name {
        self.parameters.namespace.clone().unwrap_or_else(Name::default_namespace)
    }

    /// Returns the namespace filter for a list response.
    pub fn listed_namespaces<'a>(&self, view: &'a StateView) -> ListedNamespaces<'a> {
        let only = (!self.parameters.is_of_every_namespace).then(|| self.listed_namespace());
        ListedNamespaces { only, view, readable: Mutex::default() }
    }

    /// Returns the service in the path. The route's permission has been checked on it.
    pub fn service(&self) -> Result<&Name, HttpError> {
        match &self.variable {
            PathVariable::Service(service) => Ok(service),
            _ => Err(HttpError::Internal("the request path does not name a service".into())),
        }
    }

    /// Returns the intention destination in the path. The route's permission has been checked on it.
    pub fn destination(&self) -> Result<&Party, HttpError> {
        match &self.variable {
            PathVariable::Destination(destination) => Ok(destination),
            _ => Err(HttpError::Internal("the request path does not name an intention destination".into())),
        }
    }

    /// Returns the name of this server's datacenter.
    pub(crate) fn datacenter(&self) -> &Name {
        &self.api_state.context.identity.datacenter
    }

    pub(crate) fn server_identity(&self) -> &ServerIdentityInfo {
        &self.api_state.context.identity
    }

    /// Returns the current cluster time.
    pub fn now(&self) -> Timestamp {
        self.api_state.context.replica.cluster_time()
    }

    /// Reads the state with the consistency mode that the request specifies.
    pub async fn view(&self) -> Result<StateView, HttpError> {
        self.view_as(self.parameters.consistency).await
    }

    /// Reads the state that this server has applied. Does not need a quorum.
    pub fn local_view(&self) -> Result<StateView, HttpError> {
        let view = self.authorized_view(self.api_state.context.replica.state(), Consistency::Stale)?;
        self.parameters
            .check_staleness(view.freshness.staleness(), || "this server has no contact with a leader".into())?;
        Ok(view)
    }

    /// Reads the committed state, even if the request allows a stale read. Writes must be based on this view.
    pub async fn committed_view(&self) -> Result<StateView, HttpError> {
        let consistency = match self.parameters.consistency {
            Consistency::Stale => Consistency::Default,
            consistency => consistency,
        };
        self.view_as(consistency).await
    }

    async fn view_as(&self, consistency: Consistency) -> Result<StateView, HttpError> {
        let replica = &self.api_state.context.replica;
        if consistency == Consistency::Stale {
            // The leader writes at least a clock entry every 10 s, so the time since the last applied entry bounds the
            // staleness.
            let applied = replica.state();
            let age = applied.published_at.elapsed();
            if self.parameters.max_stale.is_none_or(|limit| age <= limit) {
                return self.authorized_view(applied, consistency);
            }
        }

        let _permit = self.anonymous_permit(&self.api_state.anonymous_reads)?;
        let applied = replica.read_linearizable(Instant::now() + READ_TIMEOUT).await.map_err(map_read_error)?;
        let consistency = if consistency == Consistency::Stale { Consistency::Default } else { consistency };
        self.authorized_view(applied, consistency)
    }

    /// Acquires a concurrency permit if the request has no token. Anonymous requests have their own limit, so they
    /// cannot starve authenticated ones.
    fn anonymous_permit<'a>(&self, permits: &'a Semaphore) -> Result<Option<SemaphorePermit<'a>>, HttpError> {
        let is_anonymous = self.parameters.secret.is_none();
        let permit = is_anonymous.then(|| permits.try_acquire()).transpose();
        permit.map_err(|_| HttpError::RateLimited { retry_after: RETRY_AFTER })
    }

    /// Counts a blocking query toward the share of the caller's tenant. An anonymous caller has none.
    fn tenant_permit(&self, caller: &Caller) -> Result<Option<FairPermit<Tenant>>, HttpError> {
        let Caller::Token(token) = caller else { return Ok(None) };
        let namespace = self.api_state.context.replica.state().state.access().namespace_of(token);
        let tenant = if namespace.is_default() { Tenant::Token(token.accessor) } else { Tenant::Namespace(namespace) };

        self.api_state.waiting.try_acquire(tenant).map(Some).ok_or(HttpError::RateLimited { retry_after: RETRY_AFTER })
    }

    /// Waits until this server has caught up with the leader since its start. Until then, its catalog can be empty, so
    /// even a stale read must wait.
    pub(crate) async fn catch_up(&self) -> Result<(), HttpError> {
        self.api_state.context.catch_up(Instant::now() + READ_TIMEOUT).await.map_err(map_read_error)
    }

    fn authorized_view(&self, applied: Arc<AppliedState>, consistency: Consistency) -> Result<StateView, HttpError> {
        let permission = self.route.permission;
        let namespace = self.listed_namespace();
        let caller = permission.check(
            &self.parameters,
            &namespace,
            &self.variable,
            &applied.state,
            self.api_state.authorization_context(self.route),
        )?;

        let freshness = self.freshness(&applied, consistency);
        let scope = self.parameters.explicit_namespace.clone();
        let trail = self.trail.clone();
        Ok(StateView { applied, caller, freshness, scope, trail })
    }

    fn freshness(&self, applied: &AppliedState, consistency: Consistency) -> Freshness {
        if consistency != Consistency::Stale {
            return Freshness { consistency, is_leader_known: true, last_contact: Duration::ZERO };
        }

        let is_leader_known = self.api_state.context.replica.reachable_leader().is_some();
        Freshness { consistency, is_leader_known, last_contact: applied.published_at.elapsed() }
    }

    /// Responds with JSON built from a table. A blocking query first waits until the table changes after the query's
    /// index, or until its wait time elapses.
    pub async fn read<T: Serialize>(
        &self,
        key: WatchKey,
        build: impl Fn(&StateView) -> Result<T, HttpError>,
    ) -> Reply<T> {
        let (view, index) = self.watched(key).await?;
        let value = build(&view).map_err(|error| error.with_index_if_missing(index))?;
        Ok(self.json(&value)?.with_index(index).with_freshness(view.freshness))
    }

    /// Runs a possibly blocking query on one table. Returns the version of the state to respond from, and the table's
    /// index in that version.
    pub async fn watched(&self, key: WatchKey) -> Result<(StateView, u64), HttpError> {
        self.watched_any(&[key]).await
    }

    /// Runs a possibly blocking query that wakes up when any of several tables changes. Returns the version of the
    /// state to respond from, and the index for the response.
    pub async fn watched_any(&self, keys: &[WatchKey]) -> Result<(StateView, u64), HttpError> {
        let deadline = Instant::now() + self.wait();
        loop {
            let view = self.view().await?;
            if let Some(index) = self.response_index(&view, keys, deadline) {
                return Ok((view, index));
            }

            drop(view.applied);
            let Some(applied) = self.sleep_until_change(&view.caller, keys, deadline).await? else { continue };

            // Applied entries are already committed, so skip a second linearizable read. Otherwise every woken query
            // would contact the leader at once.
            let view = self.authorized_view(applied, view.freshness.consistency)?;
            let index = last_change(view.state(), keys);
            if index > self.parameters.index {
                return Ok((view, index));
            }
        }
    }

    fn response_index(&self, view: &StateView, keys: &[WatchKey], deadline: Instant) -> Option<u64> {
        let index = last_change(view.state(), keys).max(1);
        let is_new = self.parameters.index == 0 || index > self.parameters.index;
        (is_new || Instant::now() >= deadline).then_some(index)
    }

    /// Waits until one of the tables changes, and returns the new state. Returns `None` if the caller's token changes
    /// first.
    async fn sleep_until_change(
        &self,
        caller: &Caller,
        keys: &[WatchKey],
        deadline: Instant,
    ) -> Result<Option<Arc<AppliedState>>, HttpError> {
        let _permit = self.anonymous_permit(&self.api_state.anonymous_waiting)?;
        let _tenant_permit = self.tenant_permit(caller)?;

        let after = Revision(self.parameters.index);
        let waits = keys.iter().map(|key| Box::pin(self.api_state.context.replica.wait_for(*key, after, deadline)));
        tokio::select! {
            (changed, ..) = select_all(waits) => changed.map(Some).map_err(map_watch_error),
            changed = self.token_changed(caller, deadline) => changed.map(|()| None),
        }
    }

    /// Waits until the caller's token is changed or deleted, or until the deadline. Never completes for an anonymous
    /// caller.
    pub async fn token_changed(&self, caller: &Caller, deadline: Instant) -> Result<(), HttpError> {
        let Caller::Token(token) = caller else { return std::future::pending().await };
        self.wait_for(WatchKey::Token(token.accessor), token.modified, deadline).await
    }

    /// Waits until a table changes after revision `after`, or until the deadline.
    pub async fn wait_for(&self, key: WatchKey, after: Revision, deadline: Instant) -> Result<(), HttpError> {
        let changed = self.api_state.context.replica.wait_for(key, after, deadline).await;
        changed.map(drop).map_err(map_watch_error)
    }

    /// Returns this request's blocking wait time, including jitter.
    pub fn wait(&self) -> Duration {
        self.parameters.wait_time_with_jitter(&*self.api_state.context.entropy)
    }

    /// Authorizes a command against the object that it changes, proposes it, and waits for its outcome. Handlers write
    /// only through this method; a repository check enforces that.
    pub async fn propose(&self, command: Command) -> Result<ProposalResult, HttpError> {
        let context = &self.api_state.context;
        let replica = &context.replica;
        if super::hold::must_wait(context, &replica.state().state, &command) {
            super::hold::wait_for_end(context).await?;
        }

        let view = self.authorized_view(replica.state(), Consistency::Default)?;
        if authorize(&command, self.route.permission, &view.caller, view.state())? == Verdict::NothingToDelete {
            return Ok(ProposalResult { index: view.state().index(), outcome: Outcome::Done });
        }

        if view.token().is_ok_and(|token| !view.state().is_operator(token)) {
            view.state().check_reserve(&command)?;
        }

        // During a switchover, the state machine rejects global writes and accepts local ones. An unhalt would
        // succeed without resuming issuance.
        if let Some(promoted) = view.state().cluster().superseded_by()
            && (view.state().recovery().frozen_by().is_none() || matches!(command, Command::SetHalt { .. }))
            && !is_allowed_when_superseded(&command)
        {
            return Err(HttpError::Conflict(superseded_problem(view.state(), promoted)));
        }

        // Every route creates its credentials here, so none can escape an offboarding.
        let command = match view.token() {
            Ok(caller) => people::with_inherited_creator(command, caller, view.state()),
            Err(_) => command,
        };

        drop(view);
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let proposed =
            self.trail.propose(&self.api_state.context, command, deadline).await.map_err(map_propose_error)?;
        if let Outcome::Rejected(rejection) = proposed.outcome {
            return Err(rejection.into());
        }
        Ok(proposed)
    }

    /// Waits until this server has applied the log entry at `index`, and returns that state. Returns `None` on timeout.
    pub async fn state_after(&self, index: u64) -> Option<Arc<AppliedState>> {
        self.api_state.context.replica.wait_index(index, Instant::now() + READ_TIMEOUT).await
    }

    /// Builds a JSON response, applying the request's `?pretty` and `?filter=` options.
    pub fn json<T: Serialize>(&self, value: &T) -> Reply<T> {
        if !self.parameters.has_filter() {
            return ResponseBuilder::json(value, self.parameters.is_pretty)?.with_warnings(&self.query_warnings());
        }

        let value = serde_json::to_value(value).map_err(|error| HttpError::Internal(error.to_string()))?;
        let rows = self.parameters.filtered(value, self.route.rows);
        let response = ResponseBuilder::json(&rows, self.parameters.is_pretty)?;
        Ok(response.with_warnings(&self.query_warnings())?.into_response().into())
    }

    /// Returns the warnings about patterns in the route's query parameters.
    pub(crate) fn query_warnings(&self) -> Vec<Warning> {
        let mut warnings = self.parameters.filter().map(pattern_warnings::for_filter).unwrap_or_default();

        for parameter in self.route.operation.parameters {
            if let Some(value) = self.parameters.text(parameter.name) {
                warnings.extend(pattern_warnings::for_list_parameter(parameter.name, value));
            }
        }

        warnings
    }

    /// Returns a response whose JSON body is `true`.
    pub fn respond_true(&self) -> Reply<bool> {
        self.json(&true)
    }
}

/// Returns the index of the latest log entry that changed any of the tables.
fn last_change(state: &State, keys: &[WatchKey]) -> u64 {
    keys.iter().map(|key| state.modified(key).0).max().unwrap_or_default()
}

pub(crate) fn map_read_error(error: ReadError) -> HttpError {
    match error {
        ReadError::NoLeader => HttpError::NoLeader,
        ReadError::Lagging { .. } => HttpError::Unavailable(error.to_string()),
        ReadError::Overloaded => HttpError::RateLimited { retry_after: RETRY_AFTER },
        ReadError::Stopped => shutting_down_error(),
    }
}

fn map_watch_error(_: TooManyWatchers) -> HttpError {
    HttpError::RateLimited { retry_after: RETRY_AFTER }
}

/// Returns whether a primary that was superseded by a promotion still accepts a command. Any other change would not
/// reach the federation. These commands keep the servers running, or respond to a false notice of promotion.
const fn is_allowed_when_superseded(command: &Command) -> bool {
    matches!(
        command,
        Command::RemoveDatacenter { .. }
            | Command::RevokeDatacenter { .. }
            | Command::ReportCompromise { .. }
            | Command::RevokeIssuer { .. }
            | Command::BootstrapAcl { .. }
            | Command::RequestRemoval { .. }
    )
}
