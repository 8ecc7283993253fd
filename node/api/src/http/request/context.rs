//! One request on its way through a handler: what it says, and the version of the state that it is answered from. Every
//! version that a handler sees was checked for the caller's token and right, also after a blocking query woke up.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{body::Bytes, http::Method, response::Response};
use carrack_authority::{
    Command, Outcome, State, WatchKey, acl::Token, federation::Table, id::Revision, intention::Party, spiffe::Name,
    time::Timestamp,
};
use carrack_raft::{AppliedState, ProposeError, Proposed, ReadError, TooManyWatchers};
use futures::future::{BoxFuture, select_all};
use serde::Serialize;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

use super::{
    authorization::{Caller, Need, Right, Variable},
    parameters::{Consistency, Parameters},
    write_authorization::{Verdict, authorize},
};
use crate::http::{
    error::{HttpError, RETRY_AFTER},
    response::{Answer, Freshness},
    state::Edge,
};

/// How long a read waits for a leader's confirmation: Consul's `rpc_hold_timeout`.
const READ_WITHIN: Duration = Duration::from_secs(7);
/// How long a write waits for its outcome: as above.
const WRITE_WITHIN: Duration = Duration::from_secs(7);

/// What answers a request.
pub(crate) type Handler = fn(Call) -> BoxFuture<'static, Result<Response, HttpError>>;

/// Selects the part of a body that may leave for another datacenter.
pub(crate) type PassedOn = fn(&[u8]) -> Result<Bytes, HttpError>;

/// How a route treats `?ns=` and `X-Consul-Namespace`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceUse {
    /// The namespace selects the objects that the route reads or writes.
    Scoped,
    /// Any namespace is accepted, because the result is right for all of them: the route reads data that they share, or the request
    /// identifies its object in full. Consul's clients send their configured namespace with every request.
    Independent,
    /// A namespace other than `default` is refused, because the route would act outside of it.
    Refused,
}

/// One method of one path.
pub struct Route {
    /// The method.
    pub method: Method,
    /// The path; a part in braces is variable.
    pub path: &'static str,
    /// What the caller must be allowed to do.
    pub right: Right,
    /// Rights on resources that the query or the body names: the handler checks them.
    pub named: &'static [&'static str],
    /// The longest body that is read.
    pub body_bytes_max: usize,
    /// Whether another datacenter may answer it. A question about one machine is answered there.
    pub is_forwardable: bool,
    /// The table of the primary that it may write.
    pub table: Option<Table>,
    /// Whether a secondary forwards the request to the primary when only the primary can handle it.
    pub falls_back_to_primary: bool,
    /// How it treats the request's namespace.
    pub namespace_use: NamespaceUse,
    /// The part of a body that may leave for another datacenter; `None`: all of it.
    pub passed_on: Option<PassedOn>,
    /// The fields of its rows, by which `?filter=` chooses among them: `Policies.Name` is that of each in the list `Policies`.
    pub rows: &'static [&'static str],
    /// Whether it is one of Vault's, whose clients have headers and errors of their own.
    pub is_vaults: bool,
    /// What answers.
    pub handler: Handler,
}

/// A request that was admitted to its route.
pub struct Call {
    /// The server's edge.
    pub edge: Arc<Edge>,
    /// Which route.
    pub route: &'static Route,
    /// Who is at the other end of the connection, if it is known.
    pub peer: Option<SocketAddr>,
    /// What the request says beside path and body.
    pub parameters: Parameters,
    /// The last variable part of the path.
    pub variable: Variable,
    /// The body.
    pub body: Bytes,
}

/// One version of the state, and the caller as he stands in it.
pub struct View {
    /// The version.
    pub applied: Arc<AppliedState>,
    /// Who asks.
    pub caller: Caller,
    /// How fresh it is.
    pub freshness: Freshness,
    /// The namespace that the request names explicitly.
    scope: Option<Name>,
}

impl View {
    /// The state.
    pub fn state(&self) -> &State {
        &self.applied.state
    }

    /// The caller's token.
    pub fn token(&self) -> Result<&Arc<Token>, HttpError> {
        self.caller.token()
    }

    /// Whether this request may read, or write, the tokens, policies and roles of a namespace: the caller has the permission there, and the
    /// request does not name another namespace.
    pub fn may_acl(&self, namespace: &str, is_written: bool) -> bool {
        let Ok(name) = Name::parse_namespace(namespace) else { return false };
        if self.scope.as_ref().is_some_and(|scope| *scope != name) {
            return false;
        }
        let need = if is_written { Need::AclWrite(&name) } else { Need::AclRead(&name) };
        self.caller.expect(need, self.state()).is_ok()
    }
}

/// The namespaces whose content a list shall have, and the caller may see.
pub struct ListedNamespaces<'a> {
    only: Option<Name>,
    view: &'a View,
    /// Whether the caller may see the content of those that were asked about.
    seen: Mutex<BTreeMap<String, bool>>,
}

impl ListedNamespaces<'_> {
    /// Whether the list has what lies in this one.
    pub fn has(&self, namespace: &str) -> bool {
        if let Some(only) = &self.only {
            return only.as_str() == namespace;
        }
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(may) = seen.get(namespace) {
            return *may;
        }
        let may = self.view.may_acl(namespace, false);
        seen.insert(namespace.to_owned(), may);
        may
    }

    /// Whether something was left out since the caller may not see it.
    pub fn is_filtered(&self) -> bool {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).values().any(|may| !may)
    }

    /// The one other than `default` that the list is about alone: its content is found without a look at that of all others.
    pub fn single(&self) -> Option<&Name> {
        self.only.as_ref().filter(|only| !only.is_default())
    }
}

impl Call {
    /// The variable part of a path on which no right depends.
    pub fn text(&self) -> &str {
        match &self.variable {
            Variable::Text(text) => text,
            _ => "",
        }
    }

    /// The same as a name.
    pub fn name(&self, what: &str) -> Result<Name, HttpError> {
        Name::parse(what, self.text()).map_err(|error| HttpError::BadRequest(error.to_string()))
    }

    /// The namespace that the path names, on which the caller has the route's right.
    pub fn named_namespace(&self) -> Result<&Name, HttpError> {
        match &self.variable {
            Variable::Namespace(name) => Ok(name),
            _ => Err(HttpError::Internal("the path names no namespace".into())),
        }
    }

    /// The namespace that the request is about, which is a single one.
    pub fn namespace(&self) -> Result<Name, HttpError> {
        self.parameters.single_namespace().map(|_| self.listed_namespace())
    }

    /// The namespace that a list is about, unless it is about all.
    pub fn listed_namespace(&self) -> Name {
        self.parameters.namespace.clone().unwrap_or_else(Name::default_namespace)
    }

    /// The namespaces whose content a list shall have.
    pub fn listed<'a>(&self, view: &'a View) -> ListedNamespaces<'a> {
        let only = (!self.parameters.is_of_every_namespace).then(|| self.listed_namespace());
        ListedNamespaces { only, view, seen: Mutex::default() }
    }

    /// The service that the path names, on which the caller has the route's right.
    pub fn service(&self) -> Result<&Name, HttpError> {
        match &self.variable {
            Variable::Service(service) => Ok(service),
            _ => Err(HttpError::Internal("the path names no service".into())),
        }
    }

    /// The destination that the path names, on which the caller has the route's right.
    pub fn destination(&self) -> Result<&Party, HttpError> {
        match &self.variable {
            Variable::Destination(destination) => Ok(destination),
            _ => Err(HttpError::Internal("the path names no destination".into())),
        }
    }

    /// The log's time.
    pub fn now(&self) -> Timestamp {
        self.edge.context.replica.log_time()
    }

    /// A version of the state as fresh as the request asks for.
    pub async fn view(&self) -> Result<View, HttpError> {
        self.view_as(self.parameters.consistency).await
    }

    /// The state as this server has applied it: needs no quorum.
    pub fn local_view(&self) -> Result<View, HttpError> {
        let view = self.checked(self.edge.context.replica.state(), Consistency::Stale)?;
        self.parameters
            .take_staleness(view.freshness.staleness(), || "this server has no contact with a leader".into())?;
        Ok(view)
    }

    /// The committed state, whatever the request asks for: what a write is decided on.
    pub async fn committed_view(&self) -> Result<View, HttpError> {
        let consistency = match self.parameters.consistency {
            Consistency::Stale => Consistency::Default,
            consistency => consistency,
        };
        self.view_as(consistency).await
    }

    async fn view_as(&self, consistency: Consistency) -> Result<View, HttpError> {
        let replica = &self.edge.context.replica;
        if consistency == Consistency::Stale {
            // A leader writes at least its clock every 10 s: what was applied last tells how old the state may be.
            let applied = replica.state();
            let age = applied.published_at.elapsed();
            if self.parameters.max_stale.is_none_or(|most| age <= most) {
                return self.checked(applied, consistency);
            }
        }
        let _place = self.anonymous_place(&self.edge.anonymous_reads)?;
        let applied = replica.read_linearizable(Instant::now() + READ_WITHIN).await.map_err(of_read)?;
        let consistency = if consistency == Consistency::Stale { Consistency::Default } else { consistency };
        self.checked(applied, consistency)
    }

    /// A place among the requests without a token: they take none of the others'.
    fn anonymous_place<'a>(&self, places: &'a Semaphore) -> Result<Option<SemaphorePermit<'a>>, HttpError> {
        let is_anonymous = self.parameters.secret.is_none();
        let place = is_anonymous.then(|| places.try_acquire()).transpose();
        place.map_err(|_| HttpError::RateLimited { retry_after: RETRY_AFTER })
    }

    fn checked(&self, applied: Arc<AppliedState>, consistency: Consistency) -> Result<View, HttpError> {
        let (right, namespace) = (self.route.right, self.listed_namespace());
        let caller = right.check(&self.parameters, &namespace, &self.variable, &applied.state, self.edge.moment())?;
        let freshness = self.freshness(&applied, consistency);
        Ok(View { applied, caller, freshness, scope: self.parameters.explicit_namespace.clone() })
    }

    fn freshness(&self, applied: &AppliedState, consistency: Consistency) -> Freshness {
        if consistency != Consistency::Stale {
            return Freshness { consistency, is_leader_known: true, last_contact: Duration::ZERO };
        }
        let is_leader_known = self.edge.context.replica.heard_leader().is_some();
        Freshness { consistency, is_leader_known, last_contact: applied.published_at.elapsed() }
    }

    /// Answers from a table: at once, or with an index when the table changed after it, or when the wait is over.
    pub async fn read<T: Serialize>(
        &self,
        key: WatchKey,
        shape: impl Fn(&View) -> Result<T, HttpError>,
    ) -> Result<Response, HttpError> {
        let (view, index) = self.watched(key).await?;
        let answer = self.json(&shape(&view)?)?.with_index(index).with_freshness(view.freshness);
        Ok(answer.into_response())
    }

    /// The view that answers a request about a table, and the table's index in it.
    pub async fn watched(&self, key: WatchKey) -> Result<(View, u64), HttpError> {
        self.watched_any(&[key]).await
    }

    /// The same about several tables: a change in any of them is one.
    pub async fn watched_any(&self, keys: &[WatchKey]) -> Result<(View, u64), HttpError> {
        let deadline = Instant::now() + self.wait();
        loop {
            let view = self.view().await?;
            if let Some(index) = self.index_to_answer(&view, keys, deadline) {
                return Ok((view, index));
            }
            let Some(applied) = self.sleep_until_change(&view, keys, deadline).await? else { continue };
            // What this server has applied is committed: a change in it needs no leader's word again, from each of a herd.
            let view = self.checked(applied, view.freshness.consistency)?;
            let index = last_change(view.state(), keys);
            if index > self.parameters.index {
                return Ok((view, index));
            }
        }
    }

    fn index_to_answer(&self, view: &View, keys: &[WatchKey], deadline: Instant) -> Option<u64> {
        let index = last_change(view.state(), keys).max(1);
        let is_new = self.parameters.index == 0 || index > self.parameters.index;
        (is_new || Instant::now() >= deadline).then_some(index)
    }

    /// Sleeps until one of the tables changes, and answers the version in which it did; or until the caller's token changes.
    async fn sleep_until_change(
        &self,
        view: &View,
        keys: &[WatchKey],
        deadline: Instant,
    ) -> Result<Option<Arc<AppliedState>>, HttpError> {
        let _place = self.anonymous_place(&self.edge.anonymous_waiting)?;
        let after = Revision(self.parameters.index);
        let waits = keys.iter().map(|key| Box::pin(self.edge.context.replica.wait_for(*key, after, deadline)));
        tokio::select! {
            (changed, ..) = select_all(waits) => changed.map(Some).map_err(of_wait),
            changed = self.token_changed(view, deadline) => changed.map(|()| None),
        }
    }

    /// Sleeps until the caller's token changes or ends; for ever if he has none.
    pub async fn token_changed(&self, view: &View, deadline: Instant) -> Result<(), HttpError> {
        let Caller::Token(token) = &view.caller else { return std::future::pending().await };
        self.wait_for(WatchKey::Token(token.accessor), token.modified, deadline).await
    }

    /// Sleeps until a table has changed after a revision, or until the deadline.
    pub async fn wait_for(&self, key: WatchKey, after: Revision, deadline: Instant) -> Result<(), HttpError> {
        let changed = self.edge.context.replica.wait_for(key, after, deadline).await;
        changed.map(drop).map_err(of_wait)
    }

    /// How long this request may wait, with its jitter.
    pub fn wait(&self) -> Duration {
        self.parameters.waits_with_jitter(&*self.edge.context.entropy)
    }

    /// Authorizes a command against the object that it changes, proposes it, and waits for its outcome. Handlers write only through this
    /// method; a repository check enforces that.
    pub async fn propose(&self, command: Command) -> Result<Proposed, HttpError> {
        let replica = &self.edge.context.replica;
        let view = self.checked(replica.state(), Consistency::Default)?;
        if authorize(&command, self.route.right, &view.caller, view.state())? == Verdict::NothingToDelete {
            return Ok(Proposed { index: view.state().index(), outcome: Outcome::Done });
        }
        drop(view);
        let deadline = Instant::now() + WRITE_WITHIN;
        let proposed = replica.propose(command, deadline).await.map_err(of_proposal)?;
        if let Outcome::Rejected(rejection) = proposed.outcome {
            return Err(rejection.into());
        }
        Ok(proposed)
    }

    /// The state after a write of this request; `None` if this server has not seen it in time.
    pub async fn state_after(&self, index: u64) -> Option<Arc<AppliedState>> {
        self.edge.context.replica.wait_index(index, Instant::now() + READ_WITHIN).await
    }

    /// A value as JSON, indented if the request asks for it; of a list the rows that it asks for.
    pub fn json<T: Serialize>(&self, value: &T) -> Result<Answer, HttpError> {
        if !self.parameters.has_filter() {
            return Answer::json(value, self.parameters.is_pretty);
        }
        let value = serde_json::to_value(value).map_err(|error| HttpError::Internal(error.to_string()))?;
        Answer::json(&self.parameters.filtered(value, self.route.rows), self.parameters.is_pretty)
    }

    /// The answer `true`.
    pub fn yes(&self) -> Result<Response, HttpError> {
        Ok(self.json(&true)?.into_response())
    }
}

/// The entry that changed one of the tables last.
fn last_change(state: &State, keys: &[WatchKey]) -> u64 {
    keys.iter().map(|key| state.modified(key).0).max().unwrap_or_default()
}

pub(crate) fn of_read(error: ReadError) -> HttpError {
    match error {
        ReadError::NoLeader => HttpError::NoLeader,
        ReadError::Lagging { .. } => HttpError::Unavailable(error.to_string()),
        ReadError::Overloaded => HttpError::RateLimited { retry_after: RETRY_AFTER },
        ReadError::Stopped => stopping(),
    }
}

/// What the log refused, as HTTP has it.
pub(crate) fn of_proposal(error: ProposeError) -> HttpError {
    match error {
        ProposeError::NoLeader => HttpError::NoLeader,
        ProposeError::OutcomeUnknown => HttpError::OutcomeUnknown("the leader did not answer in time".into()),
        ProposeError::Overloaded => HttpError::RateLimited { retry_after: RETRY_AFTER },
        ProposeError::TooLarge { .. } => HttpError::BadRequest(error.to_string()),
        ProposeError::NotLeader => HttpError::Internal(error.to_string()),
        ProposeError::NoRoom(lack) => HttpError::NoRoom(lack),
        ProposeError::Stopped => stopping(),
    }
}

fn of_wait(_: TooManyWatchers) -> HttpError {
    HttpError::RateLimited { retry_after: RETRY_AFTER }
}

fn stopping() -> HttpError {
    HttpError::Unavailable("this server is stopping; ask another one".into())
}
