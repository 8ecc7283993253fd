//! The keys with which this server signs JWT-SVIDs. A private key never leaves the server, and signs once every datacenter publishes its
//! public key. A request publishes a key only if the background task has not done so yet.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::{
    Command, State, WatchKey,
    id::{KeyId, NodeId},
    key::{KeyKind, Signer},
    plan::jwt_key::is_jwt_key_due,
    spiffe::Name,
    time::Timestamp,
    trust::{JwtKey, KEY_SIGNS_FOR},
};
use carrack_base::{keys::server_keys::ServerKeys, log};
use carrack_federation::FromPrimary;
use carrack_raft::Replica;
use tokio::time::{Instant, timeout_at};

use crate::server::reconciler::StepError;

/// How long the first request waits until every datacenter publishes the key.
const READY_WITHIN: Duration = Duration::from_secs(8);
/// A key that signs for longer than this was made while the log's time was ahead: it is replaced now.
const SIGNS_FOR_AT_MOST: Duration = KEY_SIGNS_FOR.saturating_add(Duration::from_secs(3600));

/// This server's keys of JWT-SVIDs.
pub struct JwtKeys {
    datacenter: Name,
    node: NodeId,
    kind: KeyKind,
    replica: Replica,
    keys: Arc<ServerKeys>,
    primary: Arc<dyn FromPrimary>,
    /// Held while a key is being published.
    publishing: tokio::sync::Mutex<()>,
    signers: Mutex<BTreeMap<KeyId, Arc<dyn Signer>>>,
}

impl JwtKeys {
    pub fn new(
        (datacenter, node): (Name, NodeId),
        kind: KeyKind,
        replica: Replica,
        keys: Arc<ServerKeys>,
        primary: Arc<dyn FromPrimary>,
    ) -> Self {
        let (publishing, signers) = (tokio::sync::Mutex::default(), Mutex::default());
        Self { datacenter, node, kind, replica, keys, primary, publishing, signers }
    }

    /// The kind of its next key.
    pub const fn kind(&self) -> KeyKind {
        self.kind
    }

    /// The signer whose key every datacenter publishes; waits a moment for the first one.
    pub async fn signer(&self) -> Result<Arc<dyn Signer>, String> {
        let deadline = Instant::now() + READY_WITHIN;
        if let Some(signer) = self.current() {
            return Ok(signer);
        }
        // Others that want the first one wait for the same.
        let turn = timeout_at(deadline, self.publishing.lock()).await;
        let _turn =
            turn.map_err(|_| "this server's key of JWT-SVIDs is still being published: ask again".to_owned())?;
        if self.own(&self.replica.state().state).is_none() {
            let published = self.publish(deadline).await;
            published.map_err(|error| format!("this server's key of JWT-SVIDs cannot be published: {error}"))?;
        }
        loop {
            if let Some(signer) = self.current() {
                return Ok(signer);
            }
            let state = self.replica.state().state.clone();
            if !self.changed(&state, deadline).await {
                return Err(self.waits_for(&state));
            }
        }
    }

    fn is_own(&self, key: &JwtKey) -> bool {
        key.node == self.node && key.datacenter == self.datacenter
    }

    /// A key of this server that signs, or will.
    fn own<'a>(&self, state: &'a State) -> Option<&'a Arc<JwtKey>> {
        let now = self.replica.log_time();
        state.jwt_keys().find(|key| self.is_own(key) && is_in_time(key, now) && self.held(&key.public_key.id).is_some())
    }

    /// The key that signs now: the older of two, so that the next one has been published for as long as can be.
    fn current(&self) -> Option<Arc<dyn Signer>> {
        let (applied, now) = (self.replica.state(), self.replica.log_time());
        let own = applied.state.jwt_keys().filter(|key| self.is_own(key) && is_in_time(key, now) && key.signs(now));
        let held = own.filter_map(|key| Some((key.signs_until, self.held(&key.public_key.id)?)));
        held.min_by_key(|(signs_until, _)| *signs_until).map(|(_, signer)| signer)
    }

    /// The signer of a key that is here.
    fn held(&self, id: &KeyId) -> Option<Arc<dyn Signer>> {
        let mut signers = self.signers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(signer) = signers.get(id) {
            return Some(signer.clone());
        }
        let read = || Ok::<_, StepError>(self.keys.jwt_key(*id)?.map(|key| self.keys.signer(&key)).transpose()?);
        let signer = read().unwrap_or_else(|error| {
            log::error!(key = %id, error = %carrack_raft::error_chain::chain_of(&*error), "a key of JWT-SVIDs cannot be read: another one takes its place");
            None
        })?;
        signers.insert(*id, signer.clone());
        Some(signer)
    }

    /// Publishes the first key, or the next one when the newest is past half of its signing period.
    pub(crate) async fn publish_if_due(&self) -> Result<(), StepError> {
        let is_due = || {
            let applied = self.replica.state();
            is_jwt_key_due(&applied.state, self.node, applied.log_time(), |id| self.held(id).is_some())
        };
        if !is_due() {
            return Ok(());
        }
        // After a restart the local state may not contain a key that is already published.
        self.replica.read_linearizable(Instant::now() + READY_WITHIN).await?;
        let _turn = self.publishing.lock().await;
        if is_due() {
            self.publish(Instant::now() + READY_WITHIN).await?;
        }
        Ok(())
    }

    /// Has a key published, and keeps it once this server knows that it is. Repeating it after a crash goes on with the same key.
    async fn publish(&self, deadline: Instant) -> Result<(), StepError> {
        let key = self.keys.pending_jwt_key(self.kind)?;
        let signer = self.keys.signer(&key)?;
        let public_key = signer.public_key().clone();
        let id = public_key.id;
        let state = self.replica.state().state.clone();
        let primary = state.primary().and_then(|name| state.datacenter(name)).cloned();
        match primary {
            Some(primary) => {
                let publishing = self.primary.publish_jwt_key(&primary, public_key);
                timeout_at(deadline, publishing).await.map_err(|_| "the primary has not answered in time")??;
            }
            None => {
                // Below feature level 3 the state machine does not check this.
                state.check_may_publish_jwt_key(&self.datacenter, self.node)?;
                let key = JwtKey::new(self.datacenter.clone(), self.node, public_key);
                let proposed = self.replica.propose(Command::PublishJwtKey(Box::new(key)), deadline).await?;
                proposed.outcome.accepted()?;
            }
        }
        loop {
            let state = self.replica.state().state.clone();
            if state.jwt_key(&id).is_some() {
                self.keys.activate_jwt_key(id)?;
                log::info!(key = %id, "this server's next key of JWT-SVIDs is published");
                return self.delete_ended(&state);
            }
            if !self.changed(&state, deadline).await {
                return Err("this server has not heard of it in time".into());
            }
        }
    }

    /// Deletes those that are not published any more. What knows of the newest one knows of all before it.
    fn delete_ended(&self, state: &State) -> Result<(), StepError> {
        for id in self.keys.jwt_keys()?.into_iter().filter(|id| state.jwt_key(id).is_none()) {
            self.keys.delete_jwt_key(id)?;
            self.signers.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
        }
        Ok(())
    }

    /// Waits for another state of the keys; whether there may be one.
    async fn changed(&self, state: &State, deadline: Instant) -> bool {
        let waited = self.replica.wait_for(WatchKey::JwtKeys, state.modified(&WatchKey::JwtKeys), deadline).await;
        waited.is_ok() && Instant::now() < deadline
    }

    /// Why the key does not sign yet.
    fn waits_for(&self, state: &State) -> String {
        let waiting = self.own(state).map(|key| key.unconfirmed.iter().map(Name::to_string).collect::<Vec<_>>());
        match waiting.filter(|waiting| !waiting.is_empty()) {
            Some(waiting) => format!(
                "this server's key of JWT-SVIDs signs once every datacenter publishes it; it waits for {}: see `carrack federation show`",
                waiting.join(", ")
            ),
            None => "this server's key of JWT-SVIDs is not ready yet: ask again".into(),
        }
    }
}

fn is_in_time(key: &JwtKey, now: Timestamp) -> bool {
    now < key.signs_until && key.signs_until <= now.plus(SIGNS_FOR_AT_MOST)
}
