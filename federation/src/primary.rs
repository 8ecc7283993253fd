//! The primary datacenter's side of federation: streams tables to the secondaries and signs their issuers. The caller
//! has already authenticated the secondary through its connection.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, Outcome, Rejection, State,
    federation::{Change, Cursor, RemoteIssuer, Table, TableUpdate, next_update, table_keys},
    id::Revision,
    key::Der,
    recovery::switchover::SwitchoverPhase,
    roots::root::RootPhase,
    spiffe::Name,
    x509::csr::{CsrLimits, VerifiedIssuerCsr},
};
use futures::Stream;
use tokio::time::{Instant, sleep};

use crate::ports::{IssuerSigner, IssuerSigningRequest, IssuerToSign, Log, LogError, ReplicationMessage, TableDigests};

/// Interval between heartbeats on an idle replication stream. A heartbeat also confirms that the data sent so far is
/// still the committed state.
pub const STREAM_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between updates of the datacenter list. The list is sent in full, and each datacenter may change it
/// every second.
const DATACENTERS_UPDATE_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a linearizable read. A server that exceeds it is assumed to be partitioned, and the secondaries switch
/// to another server.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server that is behind a secondary's cursor waits to catch up. After that, it concludes that the secondary
/// replicated a different history.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between the digests that a secondary uses to verify its replica.
const DIGEST_INTERVAL: Duration = Duration::from_secs(60);
/// Records that expire within this margin are excluded from digests, because a secondary's clock may be ahead by this
/// much.
const DIGEST_EXPIRY_MARGIN: Duration = Duration::from_secs(300);
/// Timeout for committing the record of a signed issuer.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// An error in handling a request from another datacenter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrimaryError {
    /// A temporary failure. The request may succeed on another server or later.
    #[error("{0}")]
    Unavailable(String),
    /// The request is rejected.
    #[error("{0}")]
    Refused(String),
}

impl From<LogError> for PrimaryError {
    fn from(error: LogError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

fn refused(reason: impl Into<String>) -> PrimaryError {
    PrimaryError::Refused(reason.into())
}

/// Streams a table's changes from the secondary's cursor. The stream ends when this server can no longer confirm the
/// committed state.
pub fn stream_table(
    log: Arc<dyn Log>,
    table: Table,
    from: Cursor,
) -> impl Stream<Item = Result<ReplicationMessage, PrimaryError>> + Send + 'static {
    async_stream::try_stream! {
        let mut cursor = from;
        let mut state = confirmed_primary_state(&*log).await?;

        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let replicated = cursor.revision.max(cursor.reading.unwrap_or_default());
        if !log.applied(replicated.0, deadline).await {
            // A majority has confirmed this state, so the revisions that the secondary received are lost. This happens
            // when all servers are restored from backups.
            let index = state.index();
            tracing::warn!(%table, heard = %replicated, index, "a secondary's replication cursor is ahead of the \
                primary's log; restarting replication with a full resync of the table");

            state = confirmed_primary_state(&*log).await?;
            cursor = Cursor::default();
            let primary_revision = Revision(state.index());
            let digests = TableDigests::default();
            yield ReplicationMessage { change: Change::Nothing, to: cursor, is_all: false, primary_revision, digests };
        }

        // Send the first message immediately, so that the secondary knows that the stream is open.
        let mut heartbeat_at = Instant::now();
        let opened_at = Instant::now();
        let mut last_digest_at: Option<Instant> = None;
        loop {
            // A switchover can make this datacenter a secondary while the stream is open.
            require_primary(&state)?;

            let primary_revision = Revision(state.index());
            if let Some(TableUpdate { change, to, is_all }) = next_update(&state, table, &cursor) {
                cursor = to;
                heartbeat_at = Instant::now() + STREAM_HEARTBEAT_INTERVAL;
                yield ReplicationMessage { change, to, is_all, primary_revision, digests: TableDigests::default() };

                // A constantly changing table never sends the heartbeats that carry digests, so send them here. They
                // follow the change so that they do not delay it.
                let is_digest_due = last_digest_at.unwrap_or(opened_at).elapsed() >= DIGEST_INTERVAL;
                if is_digest_due && next_update(&state, table, &cursor).is_none() {
                    last_digest_at = Some(Instant::now());
                    let digests = compute_digests(&*log, &state, table).await;
                    if digests != TableDigests::default() {
                        yield ReplicationMessage { change: Change::Nothing, to, is_all: true, primary_revision, digests };
                    }
                }

                if table == Table::Datacenters {
                    sleep(DATACENTERS_UPDATE_INTERVAL).await;
                }
                state = log.state();
                continue;
            }

            if Instant::now() < heartbeat_at {
                // Changes to other tables must not postpone the heartbeat.
                let revisions = table_keys(table).iter().map(|key| (*key, state.modified(key))).collect();
                log.changed(revisions, heartbeat_at).await;
                state = log.state();
                continue;
            }

            state = confirmed_primary_state(&*log).await?;
            if next_update(&state, table, &cursor).is_none() {
                heartbeat_at = Instant::now() + STREAM_HEARTBEAT_INTERVAL;
                let primary_revision = Revision(state.index());
                let mut digests = TableDigests::default();
                if last_digest_at.is_none_or(|at| at.elapsed() >= DIGEST_INTERVAL) {
                    digests = compute_digests(&*log, &state, table).await;
                    last_digest_at = Some(Instant::now());
                }
                yield ReplicationMessage { change: Change::Nothing, to: cursor, is_all: true, primary_revision, digests };
            }
        }
    }
}

async fn compute_digests(log: &dyn Log, state: &State, table: Table) -> TableDigests {
    let after = log.cluster_time().max(state.now()).plus(DIGEST_EXPIRY_MARGIN);
    let permanent = log.digest(state.clone(), table, None).await;
    let expiring = log.digest(state.clone(), table, Some(after)).await;
    TableDigests { permanent, expiring: expiring.map(|digest| (after, digest)) }
}

async fn confirmed_primary_state(log: &dyn Log) -> Result<State, PrimaryError> {
    let state = log.confirmed_state(CONFIRM_TIMEOUT).await?;
    require_primary(&state)?;
    Ok(state)
}

/// Rejects replication to a datacenter that must first hand back its records. A resync would overwrite them.
pub fn check_may_replicate(state: &State, datacenter: &Name) -> Result<(), PrimaryError> {
    if let Some(own) = state.cluster().identity().filter(|_| state.cluster().primary() == Some(datacenter)) {
        return Err(refused(format!(
            "`{}` and `{datacenter}` are each other's secondaries, because one has returned to an older state. The \
             federation has no primary: run `carrack federation promote` in one of them (docs/runbooks/lost-primary.md)",
            own.datacenter
        )));
    }

    require_primary(state)?;
    if state.recovery().awaits_handback(datacenter) {
        return Err(refused(format!(
            "after a recovery or a change of primary, the primary is waiting for `{datacenter}` to hand back its \
             revocations and roots; this normally takes a few seconds"
        )));
    }
    Ok(())
}

/// Rejects a request that carries no feature level, if the secondary has reported one that is too low.
pub fn check_reported_level(state: &State, datacenter: &Name) -> Result<(), PrimaryError> {
    state.too_old_secondary(datacenter).map_or(Ok(()), |too_old| Err(refused(too_old.to_string())))
}

fn require_primary(state: &State) -> Result<(), PrimaryError> {
    if let Some(switchover) = state.recovery().switchover_in(SwitchoverPhase::Fenced) {
        return Err(refused(format!(
            "the primary role is moving to `{}`; if `carrack federation switchover` was interrupted, repeat it there",
            switchover.to
        )));
    }

    if let Some(promoted) = state.cluster().superseded_by() {
        return Err(refused(format!(
            "`{promoted}` was promoted and has replaced this primary; reattach with a federation token from \
             `{promoted}`, as described in docs/runbooks/reattach.md"
        )));
    }

    match state.cluster().primary() {
        Some(primary) => Err(refused(format!("this datacenter is a secondary; the primary is `{primary}`"))),
        None if state.cluster().identity().is_none() => {
            Err(PrimaryError::Unavailable("this datacenter is not bootstrapped".into()))
        }
        None => Ok(()),
    }
}

/// Signs an issuer for a server in another datacenter, and returns the certificate once its record is committed.
/// Idempotent: the same key always gets the same certificate.
pub async fn sign_issuer(
    log: &dyn Log,
    signer: &dyn IssuerSigner,
    datacenter: &Name,
    request: IssuerSigningRequest,
) -> Result<Der, PrimaryError> {
    let state = confirmed_primary_state(log).await?;
    if state.federation().datacenter(datacenter).is_none() {
        return Err(refused(format!("the datacenter `{datacenter}` is not a member of this federation")));
    }
    // A secondary that cannot replicate would keep issuing without the primary's revocations.
    check_reported_level(&state, datacenter)?;

    let csr = VerifiedIssuerCsr::verify(request.csr.as_bytes(), &CsrLimits::default());
    let csr = csr.map_err(|error| refused(error.to_string()))?;
    let cluster = state
        .cluster()
        .identity()
        .ok_or_else(|| PrimaryError::Unavailable("this datacenter is not bootstrapped".into()))?;
    if *csr.trust_domain() != cluster.trust_domain {
        let requested = csr.trust_domain();
        let own = &cluster.trust_domain;
        return Err(refused(format!(
            "the CSR is for trust domain `{requested}`, but the primary's trust domain is `{own}`"
        )));
    }

    if let Some(response) = existing_issuer_response(&state, datacenter, &request, &csr) {
        return response;
    }

    if !state.federation().has_reported_server(datacenter, request.node) {
        let name = &request.node_name;
        let node = request.node;
        return Err(match state.federation().servers_of(datacenter) {
            Some(servers) if servers.is_removed(node) => {
                refused(format!("server {name} ({node}) has been removed from datacenter `{datacenter}`"))
            }
            _ => PrimaryError::Unavailable(format!(
                "datacenter `{datacenter}` has not yet reported server {name} ({node}) as a member"
            )),
        });
    }
    state
        .revocation()
        .check_may_have_issuer(datacenter, request.node)
        .map_err(|rejection| refused(rejection.to_string()))?;

    let root = state.roots().mesh().find(&request.root).cloned();
    let root = root.ok_or_else(|| refused(format!("there is no root {} in the trust bundle", request.root)))?;
    if root.phase == RootPhase::Retired {
        return Err(refused(format!(
            "root {} is retired and can no longer sign issuers (intermediate CAs)",
            request.root
        )));
    }

    let (now, ttl) =
        state.cluster().clock().ca_validity(log.cluster_time(), state.roots().ca_config().config.intermediate_ttl);
    let key = csr.public_key().id;
    let to_sign =
        IssuerToSign { csr: csr.clone(), datacenter: datacenter.clone(), server: request.node_name.clone(), now, ttl };
    let signed = signer.sign(&root, to_sign).await.map_err(|error| PrimaryError::Unavailable(error.to_string()))?;

    let issuer = RemoteIssuer {
        id: key,
        datacenter: datacenter.clone(),
        node: request.node,
        root: request.root,
        certificate: signed.der.clone(),
        not_before: signed.facts.not_before,
        not_after: signed.facts.not_after,
        created: Revision(0),
    };

    match log.propose(Command::RecordRemoteIssuer(Box::new(issuer)), RECORD_TIMEOUT).await?.into_result() {
        Ok(Outcome::Done) => Ok(signed.der),
        Ok(other) => Err(PrimaryError::Unavailable(format!(
            "unexpected result of recording an issuer: {}",
            carrack_authority::text::error_text::variant_words(&other)
        ))),
        // Another server has concurrently signed an issuer for the same key.
        Err(Rejection::AlreadyExists { what }) => {
            let state = confirmed_primary_state(log).await?;
            existing_issuer_response(&state, datacenter, &request, &csr)
                .unwrap_or_else(|| Err(refused(format!("{what} already exists"))))
        }
        Err(rejection @ (Rejection::Halted | Rejection::LimitReached { .. })) => {
            Err(PrimaryError::Unavailable(rejection.to_string()))
        }
        Err(rejection) => Err(refused(rejection.to_string())),
    }
}

/// Returns the response for a CSR whose key is already certified, or `None` if the key is new.
fn existing_issuer_response(
    state: &State,
    datacenter: &Name,
    request: &IssuerSigningRequest,
    csr: &VerifiedIssuerCsr,
) -> Option<Result<Der, PrimaryError>> {
    let existing = state.issuance().remote_issuer(&csr.public_key().id)?;
    let is_same = existing.datacenter == *datacenter && existing.node == request.node && existing.root == request.root;
    if is_same {
        return Some(Ok(existing.certificate.clone()));
    }

    let reason =
        format!("the key {} is already used by an issuer of another server or under another root", existing.id);
    Some(Err(refused(reason)))
}

#[cfg(test)]
mod tests;
