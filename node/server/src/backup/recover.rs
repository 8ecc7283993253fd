//! Builds the state of a datacenter that is recovered from a backup on a new server, and writes that server's keys.

use carrack_authority::{
    Command, Entry, Proposal, State,
    cluster::member::Addresses,
    id::{FeatureLevel, NodeId},
    plan::seal::{SealedRecord, sealed_records},
    recovery::takeover::{GenerationCertificate, Recovery},
    roots::root::NewRoot,
    time::Timestamp,
    x509::CertificateAuthority,
};
use carrack_base::data_directory::NodeIdentity;
use carrack_integrations::provider::SealRecipients;
use carrack_ports::Entropy;
use carrack_proto::stored::backup::BackupHead;

use super::secrets::RecoveredSecrets;
use crate::{
    enroll::bootstrap::FirstServer,
    keys::Keyring,
    leader::{seal::reseal_command, sign::SERVER_CERTIFICATE_TTL},
    reconciler::StepError,
    service::login::auth_methods::is_stranded,
};

/// The recovered state's Raft index is the Unix time in milliseconds times this number. No cluster commits 100,000
/// entries per second, so the index exceeds every index of the lost servers and of earlier recoveries. It stays below
/// 2^53, which JSON parsers read exactly.
const ENTRIES_PER_MILLISECOND: u64 = 100;

/// Returns the server ID and the Raft index with which `backup` is recovered at `now`. The ID is the Unix time in seconds,
/// so that a later recovery of the same backup supersedes an earlier one.
pub fn first_node_and_index(backup: &State, now: Timestamp) -> (NodeId, u64) {
    let now = now.max(backup.now());
    let index = now.0.saturating_mul(ENTRIES_PER_MILLISECOND).max(backup.index() + 1);
    (NodeId(now.seconds()).max(backup.cluster().own_servers().next), index)
}

/// A backup whose secrets a recovery key has decrypted and authenticated.
pub struct UnlockedBackup {
    pub head: BackupHead,
    pub state: State,
    pub secrets: RecoveredSecrets,
}

impl UnlockedBackup {
    /// Returns the decrypted private key of a root.
    pub fn root_key(&self, root: &NewRoot) -> Option<&[u8]> {
        let is_root =
            |record: &SealedRecord| matches!(record, SealedRecord::Root(_, found) if found.material.id == root.id);
        self.secrets.keys.iter().find(|(record, _)| is_root(record)).map(|(_, key)| key.as_slice())
    }

    /// Returns the decrypted settings of the external provider that holds a root's key.
    pub fn provider_settings(&self, root: &NewRoot) -> Option<&[u8]> {
        let holds_root =
            |record: &SealedRecord| matches!(record, SealedRecord::Provider(provider) if provider.id == root.provider);
        self.secrets.keys.iter().find(|(record, _)| holds_root(record)).map(|(_, settings)| settings.as_slice())
    }
}

/// The server on which a backup is recovered.
pub struct RecoveredServer<'a> {
    pub identity: &'a NodeIdentity,
    pub addresses: &'a Addresses,
    pub keys: &'a Keyring,
    pub entropy: &'a dyn Entropy,
    pub now: Timestamp,
    /// Whether this is a drill, which signs nothing that a peer would accept.
    pub is_drill: bool,
}

impl RecoveredServer<'_> {
    /// Writes this server's keys and returns its state. `later_roots` stay trusted in addition to the backup's roots.
    pub fn recover(&self, backup: &UnlockedBackup, later_roots: Vec<NewRoot>) -> Result<State, StepError> {
        let Self { identity, addresses, keys, entropy, now, .. } = *self;
        let cluster = backup.state.cluster().identity().ok_or("the backup has no datacenter")?;
        let slots = vec![(identity.node, keys.tls().sealing_recipient()?.to_string())];
        let seal_to = SealRecipients { slots, recovery: cluster.recovery.clone() };

        let mut server_root = keys.server_ca().generate_server_root(&cluster.id, &cluster.datacenter, now, &seal_to)?;
        let certificate = if self.is_drill { None } else { self.sign_succession(backup, &mut server_root)? };
        let server = FirstServer {
            identity,
            addresses,
            supports: FeatureLevel::SUPPORTED,
            server_ca: &keys.server_ca(),
            keys: &keys.tls(),
            entropy,
        };
        let member = server.member(cluster, &server_root, now, SERVER_CERTIFICATE_TTL)?;

        let (_, index) = first_node_and_index(&backup.state, now);
        let recovery = Recovery { index, now, member, server_root, certificate, later_roots };
        let mut state = backup.state.clone().recover(&recovery)?;

        let commands = self.reseal_commands(&state, &backup.secrets, &seal_to)?;
        let proposals = commands.into_iter().map(|command| Proposal { proposer: identity.node, command }).collect();
        for outcome in state.apply(index + 1, &Entry { stamp: now, proposals }).outcomes {
            outcome.into_result()?;
        }
        Ok(state)
    }

    /// Cross-signs the new server CA root with the succession key and with the backup's root, so that peers accept it
    /// whether or not the server CA was rotated after the backup. Returns the generation certificate.
    fn sign_succession(
        &self,
        backup: &UnlockedBackup,
        server_root: &mut NewRoot,
    ) -> Result<Option<GenerationCertificate>, StepError> {
        let cluster = &self.identity.cluster;
        let first_node = self.identity.node;
        let succession =
            backup.state.roots().succession_key().map(|key| &**key).zip(backup.secrets.succession_key.as_deref());
        let succession = succession.map(|(root, key)| (root, key.as_slice()));
        let former = backup.state.roots().server().active().map(|root| &root.material);
        let former = former.and_then(|root| Some((root, backup.root_key(root)?)));

        for (root, key) in succession.into_iter().chain(former).filter(|(root, _)| root.not_after > self.now) {
            let authority = CertificateAuthority::new(
                root.certificate.clone(),
                self.keys.for_recovery().signer_from_pem(root, key)?,
            )?;
            server_root.chain.push(self.keys.for_recovery().cross_sign_server_root(
                &authority,
                server_root,
                cluster,
                self.now,
            )?);
        }

        let Some((root, key)) = succession else { return Ok(None) };
        let message = GenerationCertificate::message(cluster, first_node);
        let signature = self.keys.for_recovery().signer_from_pem(root, key)?.sign(&message)?;
        Ok(Some(GenerationCertificate { first_node, signature }))
    }

    /// Returns the commands that seal each recovered secret to this server.
    fn reseal_commands(
        &self,
        state: &State,
        secrets: &RecoveredSecrets,
        seal_to: &SealRecipients,
    ) -> Result<Vec<Command>, StepError> {
        let mut commands = Vec::new();
        for record in sealed_records(state) {
            if let Some((_, secret)) = secrets.keys.iter().find(|(saved, _)| saved.key() == record.key()) {
                commands.push(reseal_command(record, self.keys.for_recovery().seal_bytes(secret, seal_to)?));
            }
        }

        for (secret, plaintext) in &secrets.method_secrets {
            // A secret that cannot be recovered or rewritten stays as it is, and `status` reports it.
            let Some(plaintext) = plaintext.as_ref().filter(|_| !is_stranded(&secret.method, state)) else { continue };
            let sealed =
                self.keys.method_secrets().seal_text(plaintext, state.cluster().reviewer_token_recipients())?;
            let method = Box::new(secret.method_with(sealed)?);
            commands.push(Command::PutAuthMethod { expected: method.modified, method });
        }
        Ok(commands)
    }
}
