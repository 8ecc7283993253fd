//! Maintains this server's membership record: its addresses, and the server certificate that authenticates it to its
//! peers.

use std::sync::Arc;

use carrack_authority::{
    Command, State, WatchKey,
    id::{Digest, NodeId, Revision},
    key::{Der, KeyKind},
    member::{Addresses, ServerCertificateRequest},
    plan::renew::{OwnRecordStep, RECHECK_INTERVAL, keeps_key, own_record},
    root::Ca,
    x509::request::{RequestedName, build_csr},
};
use carrack_base::{
    keys::{
        secret::SecretKey,
        server_keys::{ServerKeys, ServerKeysError},
    },
    log,
};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use super::transport::{Transport, chain_pem};
use crate::server::{
    enroll::bootstrap::served_ca_chain,
    reconciler::{PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope},
};

/// The key type of server certificates. It is fixed, because carrack controls both ends of the connection.
pub const SERVER_KEY_KIND: KeyKind = KeyKind::EcP256;

/// The task that keeps this server's membership record accurate and renews its certificate.
pub struct MemberRecordTask {
    pub node: NodeId,
    pub addresses: Addresses,
    pub replica: Replica,
    pub keys: Arc<ServerKeys>,
    pub transport: Arc<Transport>,
}

impl Task for MemberRecordTask {
    fn name(&self) -> &'static str {
        "update this server's member record"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members, WatchKey::Roots(Ca::Server), WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move { self.reconcile(&observed.state).await }.boxed()
    }
}

impl MemberRecordTask {
    async fn reconcile(&self, state: &State) -> Result<Step, StepError> {
        let is_key_gone = !self.install_certificate(state)?;
        let now = self.replica.cluster_time();
        match own_record(state, self.node, now, &self.addresses, self.replica.supported_level()) {
            OwnRecordStep::UpToDate { .. } if is_key_gone => self.request_certificate(false).await,
            OwnRecordStep::UpToDate { renew_at } => Ok(Step::Idle(renew_at.since(now).min(RECHECK_INTERVAL))),
            OwnRecordStep::WaitForCertificate | OwnRecordStep::Removed => Ok(Step::Idle(RECHECK_INTERVAL)),
            OwnRecordStep::Announce => {
                let supports = self.replica.supported_level();
                let addresses = self.addresses.clone();
                self.propose(Command::AnnounceServer { node: self.node, addresses, supports }).await
            }
            OwnRecordStep::RequestCertificate => {
                self.request_certificate(!is_key_gone && keeps_key(state, self.node, now)).await
            }
        }
    }

    async fn request_certificate(&self, keeps_key: bool) -> Result<Step, StepError> {
        let shown = if keeps_key { self.keys.server()? } else { None };
        let (csr, public_key) = match shown {
            Some(credential) => request_for(&self.keys, &credential.key)?,
            None => certificate_request(&self.keys)?,
        };
        let request = ServerCertificateRequest { csr, public_key, revision: Revision::default() };
        self.propose(Command::RequestServerCertificate { node: self.node, request }).await
    }

    /// Starts presenting the recorded certificate, followed by the server CA's roots. Returns `false` if the
    /// certificate's key is missing. A new certificate must then be requested while this server still has the previous
    /// one.
    fn install_certificate(&self, state: &State) -> Result<bool, StepError> {
        let Some(member) = state.member(self.node) else { return Ok(true) };
        let Some(recorded) = &member.certificate else { return Ok(true) };
        let chain = chain_pem(&recorded.certificate, &served_ca_chain(state.roots(Ca::Server)));
        if self.transport.is_presenting(&chain) {
            return Ok(true);
        }
        let credential = match self.keys.activate_server(&chain) {
            Ok(credential) => credential,
            Err(ServerKeysError::NoKeyForCertificate) => {
                log::warn!(until = %recorded.not_after, "the key of this server's newest certificate is missing; requesting a new certificate");
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        };
        self.transport.present(&credential)?;
        log::info!(until = %recorded.not_after, "this server now presents a new certificate to its peers");
        Ok(true)
    }

    async fn propose(&self, command: Command) -> Result<Step, StepError> {
        let proposed = self.replica.propose(command, Instant::now() + PROPOSE_TIMEOUT).await?;
        proposed.outcome.into_result()?;
        // Wait until the command is applied locally. Otherwise the next step would propose it again.
        self.replica.wait_index(proposed.index, Instant::now() + PROPOSE_TIMEOUT).await;
        Ok(Step::Acted)
    }
}

/// Returns a CSR for the pending server key, and the digest of that key. Repeated calls use the same key.
pub(crate) fn certificate_request(keys: &ServerKeys) -> Result<(Der, Digest), StepError> {
    request_for(keys, &keys.pending_server_key(SERVER_KEY_KIND)?)
}

/// Returns the CSR of a joining server. If an earlier attempt got a response but did not finish, the pending key is
/// already the active one. The join token is bound to that key, so the retry must use it too.
pub(crate) fn joining_request(keys: &ServerKeys) -> Result<Der, StepError> {
    let key = match keys.server()? {
        Some(credential) => credential.key,
        None => keys.pending_server_key(SERVER_KEY_KIND)?,
    };
    request_for(keys, &key).map(|(csr, _)| csr)
}

fn request_for(keys: &ServerKeys, key: &SecretKey) -> Result<(Der, Digest), StepError> {
    let signer = keys.signer(key)?;
    Ok((build_csr(&*signer, &RequestedName::Server)?, signer.public_key().digest()))
}
