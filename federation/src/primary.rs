//! The primary datacenter's side of federation: streams tables to the secondaries and signs their issuers. The caller
//! has already authenticated the secondary through its connection.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, Outcome, Rejection, State,
    federation::{Change, Cursor, Next, RemoteIssuer, Table, next, table_keys},
    id::{FeatureLevel, Revision},
    key::Der,
    root::{Ca, RootPhase},
    spiffe::Name,
    x509::csr::{CsrLimits, VerifiedIssuerCsr},
};
use futures::Stream;
use tokio::time::{Instant, sleep};

use crate::ports::{Digests, Heard, IssuerAsked, IssuerSigner, IssuerToSign, Log, LogError};

/// Interval between heartbeats on an idle replication stream. A heartbeat also confirms that the data sent so far is
/// still the committed state.
pub const ALIVE_EVERY: Duration = Duration::from_secs(5);
/// Minimum interval between updates of the datacenter list. The list is sent in full, and each datacenter may change it
/// every second.
const DATACENTERS_REST: Duration = Duration::from_secs(2);
/// Timeout for a linearizable read. A server that exceeds it is assumed to be partitioned, and the secondaries switch
/// to another server.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);
/// How long a server that is behind a secondary's cursor waits to catch up. After that, it concludes that the secondary
/// replicated a different history.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(5);
/// Interval between the digests that a secondary uses to verify its replica.
const COMPARED_EVERY: Duration = Duration::from_secs(60);
/// Records that expire within this margin are excluded from digests, because a secondary's clock may be ahead by this
/// much.
const COMPARED_UNTIL_END: Duration = Duration::from_secs(300);
/// Timeout for committing the record of a signed issuer.
const RECORDED_WITHIN: Duration = Duration::from_secs(10);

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

/// Streams a table's changes from the secondary's cursor, omitting records above the feature level `reads`. The stream
/// ends when this server can no longer confirm the committed state.
pub fn follow(
    log: Arc<dyn Log>,
    table: Table,
    from: Cursor,
    reads: FeatureLevel,
) -> impl Stream<Item = Result<Heard, PrimaryError>> + Send + 'static {
    async_stream::try_stream! {
        let mut cursor = from;
        let mut state = confirmed(&*log).await?;
        let deadline = Instant::now() + CAUGHT_UP_WITHIN;
        let heard = cursor.revision.max(cursor.reading.unwrap_or_default());
        if !log.applied(heard.0, deadline).await {
            // A majority has confirmed this state, so the revisions that the secondary received are lost. This happens
            // when all servers are restored from backups.
            let index = state.index();
            tracing::warn!(%table, %heard, index, "a secondary's replication cursor is ahead of the primary's log; restarting it with a full resync of the table");
            state = confirmed(&*log).await?;
            cursor = Cursor::default();
            let primary_revision = Revision(state.index());
            let digests = Digests::default();
            yield Heard { change: Change::Nothing, to: cursor, is_all: false, primary_revision, digests };
        }
        // Send the first message immediately, so that the secondary knows that the stream is open.
        let mut due = Instant::now();
        let (began, mut compared_at) = (Instant::now(), None::<Instant>);
        loop {
            let primary_revision = Revision(state.index());
            if let Some(Next { change, to, is_all }) = next(&state, table, &cursor) {
                cursor = to;
                due = Instant::now() + ALIVE_EVERY;
                let change = change.readable_at(reads);
                yield Heard { change, to, is_all, primary_revision, digests: Digests::default() };
                // A constantly changing table never sends the heartbeats that carry digests, so send them here. They
                // follow the change so that they do not delay it.
                if compared_at.unwrap_or(began).elapsed() >= COMPARED_EVERY && next(&state, table, &cursor).is_none() {
                    compared_at = Some(Instant::now());
                    let digests = digests_of(&*log, &state, table, reads).await;
                    if digests != Digests::default() {
                        yield Heard { change: Change::Nothing, to, is_all: true, primary_revision, digests };
                    }
                }
                if table == Table::Datacenters {
                    sleep(DATACENTERS_REST).await;
                }
                state = log.state();
                continue;
            }
            if Instant::now() < due {
                // Changes to other tables must not postpone the heartbeat.
                let seen = table_keys(table).iter().map(|key| (*key, state.modified(key))).collect();
                log.changed(seen, due).await;
                state = log.state();
                continue;
            }
            state = confirmed(&*log).await?;
            if next(&state, table, &cursor).is_none() {
                due = Instant::now() + ALIVE_EVERY;
                let primary_revision = Revision(state.index());
                let mut digests = Digests::default();
                if compared_at.is_none_or(|at| at.elapsed() >= COMPARED_EVERY) {
                    digests = digests_of(&*log, &state, table, reads).await;
                    compared_at = Some(Instant::now());
                }
                yield Heard { change: Change::Nothing, to: cursor, is_all: true, primary_revision, digests };
            }
        }
    }
}

async fn digests_of(log: &dyn Log, state: &State, table: Table, reads: FeatureLevel) -> Digests {
    let after = log.log_time().max(state.now()).plus(COMPARED_UNTIL_END);
    let lasting = log.digest(state.clone(), table, reads, None).await;
    let ending = log.digest(state.clone(), table, reads, Some(after)).await;
    Digests { lasting, ending: ending.map(|digest| (after, digest)) }
}

async fn confirmed(log: &dyn Log) -> Result<State, PrimaryError> {
    let state = log.confirmed(CONFIRMED_WITHIN).await?;
    only_primary(&state)?;
    Ok(state)
}

fn only_primary(state: &State) -> Result<(), PrimaryError> {
    match state.primary() {
        Some(primary) => Err(refused(format!("this datacenter is a secondary; the primary is `{primary}`"))),
        None if state.cluster().is_none() => Err(PrimaryError::Unavailable("this datacenter is not bootstrapped".into())),
        None => Ok(()),
    }
}

/// Signs an issuer for a server in another datacenter, and returns the certificate once its record is committed.
/// Idempotent: the same key always gets the same certificate.
pub async fn sign_issuer(
    log: &dyn Log,
    signer: &dyn IssuerSigner,
    datacenter: &Name,
    asked: IssuerAsked,
) -> Result<Der, PrimaryError> {
    let state = confirmed(log).await?;
    if state.datacenter(datacenter).is_none() {
        return Err(refused(format!("the datacenter `{datacenter}` is not a member of this federation")));
    }
    let csr = VerifiedIssuerCsr::verify(asked.csr.as_bytes(), &CsrLimits::default());
    let csr = csr.map_err(|error| refused(error.to_string()))?;
    let cluster = state.cluster().ok_or_else(|| PrimaryError::Unavailable("this datacenter is not bootstrapped".into()))?;
    if *csr.trust_domain() != cluster.trust_domain {
        let (asked, own) = (csr.trust_domain(), &cluster.trust_domain);
        return Err(refused(format!("the CSR is for trust domain `{asked}`, but the primary's trust domain is `{own}`")));
    }
    if let Some(answer) = recorded(&state, datacenter, &asked, &csr) {
        return answer;
    }
    if !state.has_told_of(datacenter, asked.node) {
        let (name, node) = (&asked.node_name, asked.node);
        return Err(match state.servers_of(datacenter) {
            Some(servers) if servers.is_removed(node) => {
                refused(format!("server {name} ({node}) has been removed from datacenter `{datacenter}`"))
            }
            _ => PrimaryError::Unavailable(format!(
                "datacenter `{datacenter}` has not yet reported server {name} ({node}) as a member"
            )),
        });
    }
    state.check_may_have_issuer(datacenter, asked.node).map_err(|rejection| refused(rejection.to_string()))?;
    let root = state.roots(Ca::Mesh).find(&asked.root).cloned();
    let root = root.ok_or_else(|| refused(format!("there is no root {} in the trust bundle", asked.root)))?;
    if root.phase == RootPhase::Retired {
        return Err(refused(format!("root {} is retired and can no longer sign issuers", asked.root)));
    }
    let (now, ttl) = state.clock().life_of_ca(log.log_time(), state.ca_config().config.intermediate_ttl);
    let key = csr.public_key().id;
    let to_sign =
        IssuerToSign { csr: csr.clone(), datacenter: datacenter.clone(), server: asked.node_name.clone(), now, ttl };
    let signed = signer.sign(&root, to_sign).await.map_err(PrimaryError::Unavailable)?;
    let issuer = RemoteIssuer {
        id: key,
        datacenter: datacenter.clone(),
        node: asked.node,
        root: asked.root,
        certificate: signed.der.clone(),
        not_before: signed.facts.not_before,
        not_after: signed.facts.not_after,
        created: Revision(0),
    };
    match log.propose(Command::RecordRemoteIssuer(Box::new(issuer)), RECORDED_WITHIN).await?.accepted() {
        Ok(Outcome::Done) => Ok(signed.der),
        Ok(other) => Err(PrimaryError::Unavailable(format!(
            "unexpected result of recording an issuer: {}",
            carrack_authority::error_text::variant_words(&other)
        ))),
        // Another server has concurrently signed an issuer for the same key.
        Err(Rejection::AlreadyExists { what }) => {
            let state = confirmed(log).await?;
            recorded(&state, datacenter, &asked, &csr).unwrap_or_else(|| Err(refused(format!("{what} already exists"))))
        }
        Err(rejection @ (Rejection::Halted | Rejection::LimitReached { .. })) => {
            Err(PrimaryError::Unavailable(rejection.to_string()))
        }
        Err(rejection) => Err(refused(rejection.to_string())),
    }
}

/// Returns the response for a CSR whose key is already certified, or `None` if the key is new.
fn recorded(
    state: &State,
    datacenter: &Name,
    asked: &IssuerAsked,
    csr: &VerifiedIssuerCsr,
) -> Option<Result<Der, PrimaryError>> {
    let found = state.remote_issuer(&csr.public_key().id)?;
    let is_same = found.datacenter == *datacenter && found.node == asked.node && found.root == asked.root;
    Some(match is_same {
        true => Ok(found.certificate.clone()),
        false => Err(refused(format!("the key {} is already used by an issuer of another server or under another root", found.id))),
    })
}

#[cfg(test)]
mod tests;
