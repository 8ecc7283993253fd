//! The secret that a datacenter's servers share, the proofs that a server knows it, and the task that activates it.
//!
//! A proof is an HMAC of the TLS connection's channel binding, so it is valid on that connection only. The caller sends
//! one with its request, and [`authenticate`] returns another for the response.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use aws_lc_rs::hmac;
use bytes::Bytes;
use carrack_authority::{
    Command, State, WatchKey, cluster::join_secret::Retirement, id::Digest, spiffe::Name, text::redacted::Redacted,
};
use carrack_base::{
    input_file::read_text,
    log,
    tls::{channel_binding::ChannelBinding, peer::PeerIdentity},
};
use carrack_ports::error_chain::describe;
use carrack_proto::server::SecretProof;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tonic::Status;

use crate::reconciler::{Step, StepError, Task, TaskScope, propose};

pub(crate) const TASK_NAME: &str = "accept servers with the join secret";

/// Minimum length of the secret. Anyone who receives a proof can test guesses offline, so a password is not enough.
const SECRET_BYTES_MIN: usize = 32;
const FILE_BYTES_MAX: usize = 4096;
/// Interval at which a member rereads the file.
const REREAD_INTERVAL: Duration = Duration::from_secs(2);

/// Requests and responses have different labels, so that a peer cannot return a caller's own proof.
const REQUEST: &[u8] = b"carrack join secret: request";
const RESPONSE: &[u8] = b"carrack join secret: response";
const FINGERPRINT: &[u8] = b"carrack join secret: fingerprint";

#[derive(Debug, thiserror::Error)]
pub enum JoinSecretError {
    #[error("cannot read the join secret from {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error(
        "the join secret in {} must be one line of at least {SECRET_BYTES_MIN} characters; generate one with `openssl \
         rand -base64 32`",
        .0.display()
    )]
    Invalid(PathBuf),
}

/// The shared secret. It is never sent or stored.
pub struct JoinSecret(hmac::Key);

impl JoinSecret {
    pub async fn read(path: &Path) -> Result<Self, JoinSecretError> {
        let text = read_text(path, FILE_BYTES_MAX).await;
        let text = text.map_err(|source| JoinSecretError::Unreadable { path: path.into(), source })?;

        let secret = text.trim();
        if secret.len() < SECRET_BYTES_MIN || secret.contains('\n') {
            return Err(JoinSecretError::Invalid(path.into()));
        }

        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes())))
    }

    /// Returns the value that identifies the secret in the replicated state.
    pub fn fingerprint(&self) -> Digest {
        let mut digest = [0; 32];
        digest.copy_from_slice(hmac::sign(&self.0, FINGERPRINT).as_ref());
        Digest(digest)
    }

    pub(super) fn request_proof(&self, binding: ChannelBinding, datacenter: &Name) -> SecretProof {
        SecretProof { mac: self.mac(REQUEST, binding), datacenter: datacenter.to_string() }
    }

    pub(super) fn is_valid_response(&self, binding: ChannelBinding, mac: &[u8]) -> bool {
        self.is_valid(RESPONSE, binding, mac)
    }

    fn mac(&self, label: &[u8], binding: ChannelBinding) -> Bytes {
        Bytes::copy_from_slice(hmac::sign(&self.0, &[label, &binding.0].concat()).as_ref())
    }

    fn is_valid(&self, label: &[u8], binding: ChannelBinding, mac: &[u8]) -> bool {
        hmac::verify(&self.0, &[label, &binding.0].concat(), mac).is_ok()
    }
}

/// A caller that has proved that it knows this server's join secret.
pub struct SecretHolder {
    pub fingerprint: Digest,
    /// The proof that authenticates this server's response.
    pub response_mac: Bytes,
}

/// Verifies a caller's proof with the secret in `file`.
pub async fn authenticate(
    file: Option<&Path>,
    datacenter: &Name,
    peer: Option<&PeerIdentity>,
    proof: &SecretProof,
) -> Result<SecretHolder, Status> {
    let file = file.ok_or_else(|| Status::permission_denied("the server has no join_secret_file"))?;
    // The caller is not authenticated yet, so it must not learn the path.
    let secret = JoinSecret::read(file).await;
    let secret =
        secret.map_err(|_| Status::permission_denied("the server cannot read its join secret; see its log"))?;

    let binding = peer.and_then(|peer| peer.binding).filter(|binding| secret.is_valid(REQUEST, *binding, &proof.mac));
    let binding = binding.ok_or_else(|| Status::permission_denied("the server has a different join secret"))?;
    peer.inspect(|peer| peer.slot.mark_authenticated());

    if proof.datacenter != datacenter.as_str() {
        let requested = Redacted::new(&proof.datacenter);
        return Err(Status::permission_denied(format!(
            "the server is in datacenter `{datacenter}`, not `{requested}`"
        )));
    }

    Ok(SecretHolder { fingerprint: secret.fingerprint(), response_mac: secret.mac(RESPONSE, binding) })
}

/// The task that activates a new secret in this server's file, and reports a secret that admits no servers.
pub struct JoinSecretTask {
    replica: Replica,
    file: PathBuf,
    problem: Mutex<Option<String>>,
}

impl JoinSecretTask {
    pub fn new(replica: Replica, file: PathBuf) -> Self {
        Self { replica, file, problem: Mutex::default() }
    }

    async fn reconcile(&self, state: &State) -> Result<(), StepError> {
        let fingerprint = JoinSecret::read(&self.file).await?.fingerprint();
        let secrets = state.cluster().join_secrets();

        match secrets.retirement(&fingerprint) {
            Some(Retirement::Disabled) => Ok(()),
            Some(reason) => Err(reason.into()),
            None if secrets.active == Some(fingerprint) || state.cluster().identity().is_none() => Ok(()),
            None => {
                propose(&self.replica, Command::ActivateJoinSecret { fingerprint }).await?;
                log::info!(file = %self.file.display(), "activated the join secret; no earlier secret admits servers");
                Ok(())
            }
        }
    }
}

impl Task for JoinSecretTask {
    fn name(&self) -> &'static str {
        TASK_NAME
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster, WatchKey::JoinTokens]
    }

    fn persistent_errors(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// A problem is not returned as an error, because the backoff would delay the activation of a corrected file.
    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let problem = self.reconcile(&observed.state).await.err().map(|error| describe(&*error));
            let former = std::mem::replace(&mut *self.problem.lock(), problem.clone());
            if problem.is_some() && problem != former {
                log::warn!(problem, "this server cannot admit servers with its join secret");
            }

            Ok(Step::Idle(REREAD_INTERVAL))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    async fn read(text: &str) -> Result<JoinSecret, JoinSecretError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        JoinSecret::read(file.path()).await
    }

    #[tokio::test]
    async fn the_encoding_of_the_file_does_not_change_the_secret() {
        let plain = read(SECRET).await.unwrap().fingerprint();
        assert_eq!(read(&format!("\u{feff}{SECRET}\r\n\r\n")).await.unwrap().fingerprint(), plain);
        for invalid in ["", &SECRET[1..], &format!("{SECRET}\n{SECRET}")] {
            assert!(matches!(read(invalid).await, Err(JoinSecretError::Invalid(_))), "{invalid}");
        }
    }

    #[tokio::test]
    async fn a_proof_is_valid_for_one_connection_and_one_direction() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, SECRET).unwrap();
        let secret = read(SECRET).await.unwrap();
        let dc1 = Name::parse("datacenter", "dc1").unwrap();
        let own = ChannelBinding([1; 32]);
        let other = ChannelBinding([2; 32]);
        let proof = secret.request_proof(own, &dc1);

        let verify = async |binding| {
            let peer = PeerIdentity { binding, ..PeerIdentity::unauthenticated(([127, 0, 0, 1], 1).into()) };
            authenticate(Some(file.path()), &dc1, Some(&peer), &proof).await
        };

        let response = verify(Some(own)).await.unwrap().response_mac;
        assert!(secret.is_valid_response(own, &response));
        assert!(verify(Some(other)).await.is_err() && verify(None).await.is_err());
        assert!(!secret.is_valid_response(other, &response) && !secret.is_valid_response(own, &proof.mac));
    }
}
