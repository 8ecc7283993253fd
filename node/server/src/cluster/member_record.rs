//! Maintains this server's membership record: its addresses, and the server certificate that authenticates it to its
//! peers.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    Command, State, WatchKey,
    cluster::member::{Addresses, ServerCertificateRequest},
    id::{Digest, FeatureLevel, NodeId, Revision},
    key::{Der, KeyKind},
    plan::renew::{OwnRecordStep, RECHECK_INTERVAL, keeps_key, own_record},
    roots::root::Ca,
    x509::{CertificateFacts, HostNames, RequestedName, build_csr},
};
use carrack_base::{keys::secret::SecretKey, log};
use carrack_integrations::provider::builtin::server_alt_names;
use carrack_keys::server_keys::{ServerKeysError, TlsKey};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::transport::{Transport, chain_pem};
use crate::{
    enroll::bootstrap::served_ca_chain,
    reconciler::{PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope},
};

/// The key type of server certificates. It is fixed, because carrack controls both ends of the connection.
pub const SERVER_KEY_KIND: KeyKind = KeyKind::EcP256;

/// The task that keeps this server's membership record accurate and renews its certificate.
pub struct MemberRecordTask {
    pub node: NodeId,
    pub addresses: Addresses,
    /// The names from the `https.names` setting.
    pub names: HostNames,
    /// The feature level at which this process last requested a certificate with other names. A leader on an older
    /// release signs other names than this server expects, so the request is repeated only after an upgrade.
    pub renamed_at: Mutex<Option<FeatureLevel>>,
    pub replica: Replica,
    pub keys: TlsKey,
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
            OwnRecordStep::UpToDate { .. } if self.has_outdated_names(state)? => {
                let step = self.request_certificate(true).await?;
                *self.renamed_at.lock() = Some(state.cluster().feature_level());
                Ok(step)
            }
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

    /// Returns whether the certificate's names differ from this server's current addresses and configured names.
    fn has_outdated_names(&self, state: &State) -> Result<bool, StepError> {
        let Some((cluster, member)) = state.cluster().identity().zip(state.cluster().member(self.node)) else {
            return Ok(false);
        };
        let Some(recorded) = &member.certificate else { return Ok(false) };
        if *self.renamed_at.lock() == Some(state.cluster().feature_level()) {
            return Ok(false);
        }

        let facts = CertificateFacts::read(recorded.certificate.as_bytes())?;
        let (dns, ips) = server_alt_names(cluster, member, &self.names);
        let dns = BTreeSet::from_iter(dns.iter().map(ToString::to_string));
        let has_same_dns_names = dns == BTreeSet::from_iter(facts.dns_names);
        let has_same_ips = BTreeSet::from_iter(ips) == BTreeSet::from_iter(facts.ip_addresses);
        Ok(!has_same_dns_names || !has_same_ips)
    }

    async fn request_certificate(&self, keeps_key: bool) -> Result<Step, StepError> {
        let current = if keeps_key { self.keys.server()? } else { None };
        let key = match current {
            Some(credential) => credential.key,
            None => self.keys.pending_server_key(SERVER_KEY_KIND)?,
        };

        let (csr, public_key) = request_for(&self.keys, &key, &self.names)?;
        let request = ServerCertificateRequest { csr, public_key, revision: Revision::default() };
        self.propose(Command::RequestServerCertificate { node: self.node, request }).await
    }

    /// Starts presenting the recorded certificate, followed by the server CA's roots. Returns `false` if the
    /// certificate's key is missing. A new certificate must then be requested while this server still has the previous
    /// one.
    fn install_certificate(&self, state: &State) -> Result<bool, StepError> {
        let Some(member) = state.cluster().member(self.node) else { return Ok(true) };
        let Some(recorded) = &member.certificate else { return Ok(true) };
        let chain = chain_pem(&recorded.certificate, &served_ca_chain(state.roots().server()));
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

/// Returns the CSR of a joining server. If an earlier attempt got a response but did not finish, the pending key is
/// already the active one. The join token is bound to that key, so the retry must use it too.
pub(crate) fn joining_request(keys: &TlsKey) -> Result<Der, StepError> {
    let key = match keys.server()? {
        Some(credential) => credential.key,
        None => keys.pending_server_key(SERVER_KEY_KIND)?,
    };
    request_for(keys, &key, &HostNames::default()).map(|(csr, _)| csr)
}

fn request_for(keys: &TlsKey, key: &SecretKey, names: &HostNames) -> Result<(Der, Digest), StepError> {
    let signer = keys.signer(key)?;
    Ok((build_csr(&*signer, &RequestedName::NamedServer(names))?, signer.public_key().digest()))
}
