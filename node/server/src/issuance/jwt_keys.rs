//! This server's signing keys for JWT-SVIDs. A private key never leaves the server. A request publishes a key only if
//! the background task has not done so yet.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::{KeyId, NodeId},
    issuance::trust::{JWT_KEY_SIGNING_PERIOD, JwtKey},
    key::{KeyKind, Signer},
    plan::{jwt_key::is_jwt_key_due, waits::jwt_signing_key},
    revocation::tombstone::Withdrawn,
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::log;
use carrack_federation::PrimaryPort;
use carrack_keys::server_keys::JwtSigningKeys;
use carrack_raft::Replica;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::reconciler::StepError;

/// How long a request waits for every datacenter to publish this server's first key.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(8);
/// The longest plausible signing period. A key with a longer one was created while cluster time was ahead, and is
/// replaced immediately.
const SIGNING_PERIOD_MAX: Duration = JWT_KEY_SIGNING_PERIOD.saturating_add(Duration::from_secs(3600));

/// The reason why this server cannot sign JWT-SVIDs yet.
#[derive(Debug, thiserror::Error)]
pub enum JwtSignerError {
    #[error("this server's JWT signing key is still being published: try again")]
    StillPublishing,
    #[error("cannot publish this server's JWT signing key: {error}")]
    Publish { error: StepError },
    #[error(
        "this server's JWT signing key waits up to 30 s until every datacenter has published it; still waiting for \
         {}: see `carrack federation show`",
        .datacenters.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
    )]
    Unconfirmed { datacenters: Vec<Name> },
    #[error("this server's JWT signing key is not ready yet: try again")]
    NotReady,
}

/// This server's signing keys for JWT-SVIDs.
pub struct JwtKeys {
    datacenter: Name,
    node: NodeId,
    kind: KeyKind,
    replica: Replica,
    keys: JwtSigningKeys,
    primary: Arc<dyn PrimaryPort>,
    /// Held while a key is being published.
    publishing: tokio::sync::Mutex<()>,
    signers: Mutex<BTreeMap<KeyId, Arc<dyn Signer>>>,
}

impl JwtKeys {
    pub fn new(
        (datacenter, node): (Name, NodeId),
        kind: KeyKind,
        replica: Replica,
        keys: JwtSigningKeys,
        primary: Arc<dyn PrimaryPort>,
    ) -> Self {
        let publishing = tokio::sync::Mutex::default();
        let signers = Mutex::default();
        Self { datacenter, node, kind, replica, keys, primary, publishing, signers }
    }

    /// Returns the key type that is used for new keys.
    pub const fn kind(&self) -> KeyKind {
        self.kind
    }

    /// Returns the signer to use now. If there is none yet, waits a few seconds for one.
    pub(super) async fn signer(&self) -> Result<Arc<dyn Signer>, JwtSignerError> {
        let deadline = Instant::now() + PUBLISH_TIMEOUT;
        if let Some(signer) = self.current() {
            return Ok(signer);
        }

        // Concurrent requests wait for the same key instead of each publishing one.
        let guard = timeout_at(deadline, self.publishing.lock()).await;
        let _guard = guard.map_err(|_| JwtSignerError::StillPublishing)?;
        if self.published_key(&self.replica.state().state).is_none() {
            let published = self.publish(deadline).await;
            published.map_err(|error| JwtSignerError::Publish { error })?;
        }

        loop {
            if let Some(signer) = self.current() {
                return Ok(signer);
            }
            let state = self.replica.state().state.clone();
            if !self.wait_for_change(&state, deadline).await {
                return self.current().ok_or_else(|| self.not_ready_reason(&state));
            }
        }
    }

    fn is_own(&self, key: &JwtKey) -> bool {
        key.node == self.node && key.datacenter == self.datacenter
    }

    /// Returns a published key of this server that can sign now or once all datacenters confirm it.
    fn published_key<'a>(&self, state: &'a State) -> Option<&'a Arc<JwtKey>> {
        let now = self.replica.cluster_time();
        state.issuance().jwt_keys().find(|key| {
            self.is_own(key) && is_in_signing_period(key, now) && self.load_signer(&key.public_key.id).is_some()
        })
    }

    fn current(&self) -> Option<Arc<dyn Signer>> {
        let applied = self.replica.state();
        let now = self.replica.cluster_time();

        let own = applied.state.issuance().jwt_keys().filter(|key| self.is_own(key) && is_in_signing_period(key, now));
        let usable = own.filter(|key| self.load_signer(&key.public_key.id).is_some());
        self.load_signer(&jwt_signing_key(usable.map(Arc::as_ref), now)?.public_key.id)
    }

    /// Returns the signer for `id`, if this server has the private key.
    fn load_signer(&self, id: &KeyId) -> Option<Arc<dyn Signer>> {
        let mut signers = self.signers.lock();
        if let Some(signer) = signers.get(id) {
            return Some(signer.clone());
        }

        let read = || Ok::<_, StepError>(self.keys.jwt_key(*id)?.map(|key| self.keys.signer(&key)).transpose()?);
        let signer = read().unwrap_or_else(|error| {
            log::error!(key = %id, error = %carrack_ports::error_chain::format_chain(&*error), "a JWT signing key cannot be read and will be replaced");
            None
        })?;

        signers.insert(*id, signer.clone());
        Some(signer)
    }

    /// Publishes the first key, or the next one when the newest is past half of its signing period.
    pub(crate) async fn publish_if_due(&self) -> Result<(), StepError> {
        let is_due = || {
            let applied = self.replica.state();
            is_jwt_key_due(&applied.state, self.node, applied.cluster_time(), |id| self.load_signer(id).is_some())
        };
        if !is_due() {
            return Ok(());
        }

        // After a restart the local state may not contain a key that is already published.
        self.replica.read_linearizable(Instant::now() + PUBLISH_TIMEOUT).await?;
        let _guard = self.publishing.lock().await;
        if is_due() {
            self.publish(Instant::now() + PUBLISH_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Publishes a new key, and activates it once it appears in the local state. A retry after a crash continues with
    /// the same key.
    async fn publish(&self, deadline: Instant) -> Result<(), StepError> {
        let key = self.keys.pending_jwt_key(self.kind)?;
        let signer = self.keys.signer(&key)?;
        let public_key = signer.public_key().clone();
        let id = public_key.id;

        let state = self.replica.state().state.clone();
        if state.revocation().tombstones().contains(&Withdrawn::JwtKey(id)) {
            self.keys.discard_pending_jwt_key()?;
            return Err("the next JWT key was revoked before this server used it; the server generates another".into());
        }

        let primary = state.cluster().primary().and_then(|name| state.federation().datacenter(name)).cloned();
        match primary {
            Some(primary) => {
                let publishing = self.primary.publish_jwt_key(&primary, public_key);
                timeout_at(deadline, publishing).await.map_err(|_| "the primary did not respond in time")??;
            }
            None => {
                let key = JwtKey::new(self.datacenter.clone(), self.node, public_key);
                let proposed = self.replica.propose(Command::PublishJwtKey(Box::new(key)), deadline).await?;
                proposed.outcome.into_result()?;
            }
        }

        loop {
            let state = self.replica.state().state.clone();
            if state.issuance().jwt_key(&id).is_some() {
                self.keys.activate_jwt_key(id)?;
                log::info!(key = %id, "published this server's next JWT signing key");
                return self.delete_unpublished(&state);
            }

            if !self.wait_for_change(&state, deadline).await {
                return Err("the new JWT key did not appear in this server's replicated state in time".into());
            }
        }
    }

    /// Deletes the private JWT keys whose public keys are no longer published. `state` must contain the newest key,
    /// which guarantees that `state` is also up to date for all earlier keys.
    fn delete_unpublished(&self, state: &State) -> Result<(), StepError> {
        for id in self.keys.jwt_keys()?.into_iter().filter(|id| state.issuance().jwt_key(id).is_none()) {
            self.keys.delete_jwt_key(id)?;
            self.signers.lock().remove(&id);
        }
        Ok(())
    }

    /// Waits for the published keys to change. Returns `false` if the deadline passed or the wait failed.
    async fn wait_for_change(&self, state: &State, deadline: Instant) -> bool {
        let result = self.replica.wait_for(WatchKey::JwtKeys, state.modified(&WatchKey::JwtKeys), deadline).await;
        result.is_ok() && Instant::now() < deadline
    }

    /// Returns the reason why the key cannot be used for signing yet.
    fn not_ready_reason(&self, state: &State) -> JwtSignerError {
        match self.published_key(state).filter(|key| !key.unconfirmed.is_empty()) {
            Some(key) => JwtSignerError::Unconfirmed { datacenters: key.unconfirmed.iter().cloned().collect() },
            None => JwtSignerError::NotReady,
        }
    }
}

fn is_in_signing_period(key: &JwtKey, now: Timestamp) -> bool {
    now < key.signs_until && key.signs_until <= now.plus(SIGNING_PERIOD_MAX)
}
