//! Follows one request through the server, and makes sure that the audit log has its outcome.

use carrack_authority::{
    Command, Outcome, State,
    access::acl::{AccessorId, PolicyId, RoleId, Token, token::secret_digest},
    audit::{Actor, LoginIdentity, Origin, TokenActor},
    id::Digest,
    text::redacted::Redacted,
    time::Timestamp,
};
use carrack_http::request::source::RequestSource;
use carrack_raft::{ProposalResult, ProposeError};
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use super::record::{Record, UNCHANGED};
use crate::{context::ServerContext, service::login::oidc::description::person};

/// The audit policy for the requests to a route or gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditAction {
    /// Every request is recorded under this action, whatever its outcome.
    Always(&'static str),
    /// Only denied requests are recorded under this action, because the others change nothing or are in the issuance log.
    IfDenied(&'static str),
}

impl AuditAction {
    /// The action of a route that declares none.
    pub const READ: Self = Self::IfDenied("read");

    pub const fn name(self) -> &'static str {
        match self {
            Self::Always(name) | Self::IfDenied(name) => name,
        }
    }
}

/// The audit state of one request.
pub struct RequestTrail {
    pub source: RequestSource,
    action: AuditAction,
    details: Mutex<Details>,
}

#[derive(Default)]
struct Details {
    /// The digest of the token secret that the client presented, until it has been looked up.
    secret: Option<Digest>,
    /// `None` for a client without a credential.
    actor: Option<Actor>,
    /// A path pattern or the kind of an object, and the name that the client supplied.
    target: Option<(&'static str, Option<String>)>,
    /// Whether the record that `audit.on_failure = block` requires in advance has been written.
    is_admitted: bool,
    /// Whether another record, here or in another datacenter, already covers a successful outcome.
    is_covered: bool,
    /// Whether the request has an effect that no committed change covers, such as a download.
    has_effect: bool,
    /// The reason why a request with a successful response has failed.
    rejection: Option<String>,
    /// The denial that the response disguises as a missing object.
    hidden_denial: Option<String>,
}

impl RequestTrail {
    pub fn new(source: RequestSource, action: AuditAction) -> Self {
        Self { source, action, details: Mutex::default() }
    }

    /// Records that the client presented a token. `secret` is `None` if it is malformed.
    pub fn set_secret(&self, secret: Option<&Uuid>) {
        self.set_token(secret.map(secret_digest));
    }

    /// Like [`Self::set_secret`], with the digest of the secret.
    pub fn set_token(&self, digest: Option<Digest>) {
        let mut details = self.details.lock();
        details.secret = digest;
        details.actor = Some(Actor::Unknown);
    }

    /// Records that the request has an effect without committing a change. It is `unchanged` otherwise.
    pub fn set_effect(&self) {
        self.details.lock().has_effect = true;
    }

    /// Records that the request has failed, although its response has status 200.
    pub fn set_failure(&self, reason: &str) {
        self.details.lock().rejection = Some(reason.into());
    }

    /// Records that the request is denied, although its error reports a missing object.
    pub fn set_hidden_denial(&self, reason: String) {
        self.details.lock().hidden_denial = Some(reason);
    }

    /// Records that this request has received a stored secret, under another action and target.
    pub async fn record_disclosure(
        &self,
        context: &ServerContext,
        action: &'static str,
        (pattern, name): (&'static str, String),
    ) -> Result<(), ProposeError> {
        let trail = Self::new(self.source.clone(), AuditAction::Always(action));
        trail.set_actor(self.origin(context).actor);
        trail.set_target(pattern, Some(name));
        trail.set_effect();

        trail.admit(context).await?;
        trail.succeed(context).await;
        Ok(())
    }

    pub fn set_actor(&self, actor: Actor) {
        let mut details = self.details.lock();
        details.secret = None;
        details.actor = Some(actor);
    }

    /// Sets the object that the request names. `name` replaces the last `{variable}` in `pattern`. It is the client's
    /// input, and is redacted if it may be a secret.
    pub fn set_target(&self, pattern: &'static str, name: Option<String>) {
        self.details.lock().target = Some((pattern, name));
    }

    /// Records that another datacenter has handled the request, and has therefore audited it.
    pub fn set_forwarded(&self) {
        self.details.lock().is_covered = true;
    }

    /// Records that the client will repeat the request. Only the final request gets a record.
    pub fn set_pending(&self) {
        self.details.lock().is_covered = true;
    }

    fn origin(&self, context: &ServerContext) -> Origin {
        let applied = context.replica.state();
        let mut details = self.details.lock();
        let state = &applied.state;
        if let Some(token) =
            details.secret.and_then(|secret| state.access().acl().token_by_secret(&secret, Timestamp::EPOCH))
        {
            details.secret = None;
            details.actor = Some(token_actor(token, state));
        }

        Origin {
            request: self.source.id,
            action: self.action.name().into(),
            target: details.target.as_ref().map(|(pattern, name)| format_target(pattern, name.as_deref(), state)),
            actor: details.actor.clone().unwrap_or(Actor::Anonymous),
            address: self.source.address.map(|address| address.to_canonical().to_string()),
            via: self.source.via.clone(),
        }
    }

    /// Must be called before an authorized request takes effect. With `audit.on_failure = block`, it writes a durable
    /// record first, and fails if it cannot.
    pub async fn admit(&self, context: &ServerContext) -> Result<Origin, ProposeError> {
        let origin = self.origin(context);
        let required =
            context.audit.as_ref().filter(|audit| audit.blocks_on_failure && !self.details.lock().is_admitted);
        let Some(audit) = required else { return Ok(origin) };

        let now = context.replica.cluster_time();
        // While the log is known to fail, further records would only displace those of committed changes.
        let known_error = audit.health.error.lock().clone();
        let written = match known_error {
            Some(error) => Err(error),
            None => audit.write(vec![Record::for_request(&origin, "requested", now)], now).await,
        };
        written.map_err(|error| {
            ProposeError::AuditUnavailable(format!(
                "server {} refuses this request, because it cannot write its audit log ({error}) and \
                 audit.on_failure is block; nothing was changed. Send the request to another server",
                context.identity.name
            ))
        })?;

        self.details.lock().is_admitted = true;
        Ok(origin)
    }

    /// Proposes a command on behalf of the request.
    pub async fn propose(
        &self,
        context: &ServerContext,
        command: Command,
        deadline: Instant,
    ) -> Result<ProposalResult, ProposeError> {
        if command.audit_action().is_none() {
            return context.replica.propose(command, deadline).await;
        }

        let origin = self.admit(context).await?;
        let proposed = context.replica.propose_with_origin(command, Some(origin), deadline).await?;
        if let Outcome::Rejected(rejection) = &proposed.outcome {
            self.details.lock().rejection = Some(rejection.to_string());
            return Ok(proposed);
        }

        let mut details = self.details.lock();
        details.is_covered = true;
        details.rejection = None;
        Ok(proposed)
    }

    /// Returns whether [`Self::succeed`] has anything to record.
    pub fn records_success(&self) -> bool {
        matches!(self.action, AuditAction::Always(_)) && !self.details.lock().is_covered
    }

    /// Records a request that got a successful response, unless the record of a committed change covers it.
    pub async fn succeed(&self, context: &ServerContext) {
        let Some(audit) = context.audit.as_ref().filter(|_| self.records_success()) else { return };

        // A check-and-set write that fails responds with `false` and status 200.
        let rejection = self.details.lock().rejection.take();
        if let Some(reason) = rejection {
            return self.refuse(context, Refusal::Failed, &reason);
        }

        let now = context.replica.cluster_time();
        let outcome = if self.details.lock().has_effect { "success" } else { UNCHANGED };
        // After a failure the record stays queued, and `status` reports the problem.
        drop(audit.write(vec![Record::for_request(&self.origin(context), outcome, now)], now).await);
    }

    /// Records a request that got an error. `reason` must not contain a secret.
    pub fn refuse(&self, context: &ServerContext, refusal: Refusal, reason: &dyn std::fmt::Display) {
        let hidden = self.details.lock().hidden_denial.take();
        if let Some(reason) = hidden {
            return self.refuse(context, Refusal::Denied, &reason);
        }

        if refusal == Refusal::Denied {
            context.status.denied_requests.add(1, context.replica.cluster_time());
        }

        let outcome = match (refusal, self.action) {
            (Refusal::Denied, _) => "denied",
            (_, AuditAction::IfDenied(_)) => return,
            (Refusal::Failed, _) => "failed",
            (Refusal::OutcomeUnknown, _) => "unknown",
        };
        if let Some(audit) = &context.audit {
            let origin = self.origin(context);
            let reason = reason.to_string();
            audit.refusals.lock().add(origin, outcome, &reason, context.replica.cluster_time());
        }
    }
}

/// The kind of error that a request got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The client lacks a valid credential or a permission.
    Denied,
    Failed,
    /// The change may still be committed, and then gets its own record.
    OutcomeUnknown,
}

fn token_actor(token: &Token, state: &State) -> Actor {
    // Only the datacenter of the login has its subject.
    let recorded = state.access().acl().login_subject(token.accessor).map(str::to_owned);
    let subject = recorded.or_else(|| Some(person(token, state)?.name)).unwrap_or_default();

    let login = token.auth_method.clone().map(|method| LoginIdentity { method, subject });
    let actor = TokenActor {
        accessor: token.accessor,
        description: token.description.clone(),
        login,
        namespace: state.access().namespace_of(token),
        created: token.created,
        is_operator: state.is_operator(token),
    };

    match state.access().people().creator_of(token) {
        Some(person) => Actor::PersonToken(actor, Box::new(person.account.clone())),
        None => Actor::ResolvedToken(actor),
    }
}

/// A UUID may be a token secret that was pasted by mistake, so it is shown only if it is the ID of an object.
fn format_target(pattern: &str, name: Option<&str>, state: &State) -> String {
    let (Some(name), Some((start, end))) = (name, pattern.rfind('{').zip(pattern.rfind('}'))) else {
        return pattern.into();
    };

    let id = Uuid::try_parse(name).ok().filter(|id| {
        state.access().acl().token(AccessorId(*id), Timestamp::EPOCH).is_some()
            || state.access().acl().policy(PolicyId(*id)).is_some()
            || state.access().acl().role(RoleId(*id)).is_some()
            || state.access().logins().rule(id).is_some()
            || state.access().intentions().find_by_legacy_id(*id).is_some()
    });
    let name = id.map_or_else(|| Redacted::new(name).to_string(), |id| id.to_string());
    format!("{}{name}{}", &pattern[..start], &pattern[end + 1..])
}
