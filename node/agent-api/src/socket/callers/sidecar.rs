//! The one login of a pod agent. The agent reports a lasting refusal, and can resume the login after a restart.
//!
//! A login is resumed only after a server has responded that it cannot reach Kubernetes, and only with the pod's token.
//! The agent then keeps submitting that token. If the review fails, it deletes the resumed login.

use std::{path::PathBuf, sync::Arc, time::Duration};

use carrack_agent::stored_login::LoginFile;
use carrack_authority::id::Digest;
use carrack_base::{
    jwt::platform_token::{REVIEW_TIMEOUT_MAX, has_expired},
    local_sockets::Caller,
    log,
};
use carrack_ports::Entropy;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{
    Callers, IdentityError, LOGIN_TIMEOUT,
    platform::{LoginFailure, read_token},
};

/// The interval at which the login is checked, and at which a resumed one is submitted for review.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A shorter refusal is not reported. It can come from one server during an upgrade.
const REFUSAL_REPORTED_AFTER: Duration = Duration::from_secs(10);
/// How long a resumed login survives the refusal of a token that has expired during the outage. The kubelet renews
/// the token within its sync period of a minute.
const EXPIRED_TOKEN_GRACE: Duration = Duration::from_secs(120);
/// Outlasts a server's longest wait for Kubernetes, so that the agent learns of the outage.
const OUTAGE_LOGIN_TIMEOUT: Duration = REVIEW_TIMEOUT_MAX.saturating_add(Duration::from_secs(5));

pub(super) struct SidecarLogin {
    method: String,
    token_file: PathBuf,
    file: LoginFile,
    entropy: Arc<dyn Entropy>,
    state: Mutex<LoginState>,
}

#[derive(Default)]
struct LoginState {
    /// Whether the file is from an earlier process, and this one has had neither a login nor a refusal.
    may_resume: bool,
    /// The secret of a resumed login, until Kubernetes has reviewed the pod's token.
    unreviewed: Option<Uuid>,
    /// The secret in the file, and the digest of the token that encrypts it.
    saved: Option<(Uuid, Digest)>,
    refused_since: Option<Instant>,
}

impl SidecarLogin {
    pub(super) fn new(method: String, token_file: PathBuf, file: LoginFile, entropy: Arc<dyn Entropy>) -> Self {
        let may_resume = file.exists().unwrap_or_else(|error| {
            log::warn!(%error, "cannot read the stored login");
            false
        });

        let state = Mutex::new(LoginState { may_resume, ..LoginState::default() });
        Self { method, token_file, file, entropy, state }
    }

    /// Saves the login, unless the file is current. The kubelet replaces the token every few minutes.
    fn save(&self, secret: Uuid, token: &str) {
        let current = Some((secret, Digest::sha256(token.as_bytes())));
        if std::mem::replace(&mut self.state.lock().saved, current) == current {
            return;
        }

        if let Err(error) = self.file.save(&secret, token, &*self.entropy) {
            log::warn!(%error, "cannot store the login, so a restart will need the Kubernetes API server");
        }
    }

    fn resume(&self, token: &str) -> Option<Uuid> {
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.may_resume) {
            return None;
        }

        match self.file.read(token) {
            Ok(secret) => state.unreviewed = Some(secret),
            Err(error) => log::warn!(%error, "cannot resume the pod's earlier login"),
        }
        state.unreviewed
    }

    /// Ensures that no later process resumes the login. Returns how long the servers have been refusing it.
    fn record_refusal(&self) -> Duration {
        let mut state = self.state.lock();
        state.may_resume = false;
        state.saved = None;

        if let Err(error) = self.file.delete() {
            log::warn!(%error, "cannot delete the stored login");
        }
        state.refused_since.get_or_insert_with(Instant::now).elapsed()
    }

    fn record_success(&self) {
        let mut state = self.state.lock();
        *state = LoginState { saved: state.saved, ..LoginState::default() };
    }
}

impl Callers {
    pub(super) async fn log_in_sidecar(&self, sidecar: &SidecarLogin) -> Result<Uuid, IdentityError> {
        let token = read_token(&sidecar.token_file).await?;
        let timeout = if sidecar.state.lock().may_resume { OUTAGE_LOGIN_TIMEOUT } else { LOGIN_TIMEOUT };

        match self.log_in_with_platform_token(&sidecar.method, &token, timeout).await {
            Ok(secret) => {
                sidecar.record_success();
                sidecar.save(secret, &token);
                self.state_cache.own_pod().set_login_refusal(None);
                Ok(secret)
            }
            Err(LoginFailure::Refused(reason)) => {
                if sidecar.record_refusal() >= REFUSAL_REPORTED_AFTER {
                    self.state_cache.own_pod().set_login_refusal(Some(reason.clone()));
                }
                Err(IdentityError::Denied(reason))
            }
            Err(LoginFailure::PlatformUnavailable(reason)) if let Some(secret) = sidecar.resume(&token) => {
                log::warn!(reason, "resuming the pod's earlier login until Kubernetes can review its token");
                Ok(secret)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    /// Maintains a pod agent's login until the future is dropped. A program's own attempts are not enough: it may give
    /// up before a server does, and may not try again after a refusal.
    pub(in crate::socket) async fn maintain_sidecar_login(&self) {
        let Some(sidecar) = &self.sidecar else { return std::future::pending().await };

        loop {
            let is_needed = sidecar.state.lock().may_resume || !self.logins.lock().is_empty();
            if is_needed
                && let Err(IdentityError::Denied(reason) | IdentityError::Unavailable(reason)) =
                    self.check_sidecar_login(sidecar).await
            {
                log::debug!(reason, "the pod has no login; retrying");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check_sidecar_login(&self, sidecar: &SidecarLogin) -> Result<(), IdentityError> {
        let (secret, _) = self.permissions(&Caller::default()).await?;
        let token = read_token(&sidecar.token_file).await?;

        if sidecar.state.lock().unreviewed == Some(secret) {
            self.review_resumed_login(sidecar, secret, &token).await;
        } else {
            sidecar.save(secret, &token);
        }
        Ok(())
    }

    async fn review_resumed_login(&self, sidecar: &SidecarLogin, secret: Uuid, token: &str) {
        // The programs keep the resumed login. The new one only proves the review, and expires unused.
        let reason = match self.log_in_with_platform_token(&sidecar.method, token, LOGIN_TIMEOUT).await {
            Ok(_) => {
                log::info!("Kubernetes has confirmed the pod's token after the outage");
                return sidecar.record_success();
            }
            Err(LoginFailure::Refused(reason)) => reason,
            Err(LoginFailure::PlatformUnavailable(_) | LoginFailure::Unavailable(_)) => return,
        };

        let refused_for = sidecar.record_refusal();
        if has_expired(token, self.state_cache.now()) && refused_for < EXPIRED_TOKEN_GRACE {
            return;
        }

        // The login stays unreviewed after a failure, so the next check tries again.
        if self.log_out(secret).await {
            log::warn!(reason, "deleted the resumed login, because the pod's token is refused");
        }
    }
}
