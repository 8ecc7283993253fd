//! Logs in the programs that connect to the agent's socket, and caches a token for each. A program is identified by its
//! Unix peer credentials and its cgroup, or by the pod's platform token. The agent watches each token's permissions as it
//! does for any other token, so deleting the token revokes the program's access immediately.

mod platform;
mod sidecar;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use carrack_agent::{
    server_connection::ServerLink,
    state_cache::{CacheLookupError, StateCache},
    stored_login::LoginFile,
};
use carrack_base::{
    cgroup::{AllowedCgroup, Inspection, Workload},
    grpc_client::{call_with_timeout, failure_reason},
    leaf_files::{group_name, user_name},
    local_sockets::Caller,
    log,
    log_limiter::LogLimiter,
};
use carrack_proto::{
    agent::{self, agents_client::AgentsClient},
    convert::agent::TokenPermissions,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use uuid::Uuid;

use self::sidecar::SidecarLogin;
use crate::http::AgentApiState;

/// Maximum number of programs whose tokens are cached. A host normally runs fewer.
const CALLERS_MAX: usize = 1024;
/// How long to wait for the servers to send a token's permissions.
const PERMISSIONS_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a denied login is cached, so that a program that keeps retrying does not send every attempt to the servers.
const DENIAL_CACHE_TTL: Duration = Duration::from_secs(2);
/// Interval between the attempts of a program's open streams to get its permissions.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The method for authenticating callers on the socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallerAuthentication {
    /// Unix peer credentials from the kernel, used with an auth method of type `unix`.
    Kernel {
        /// The name of the auth method.
        method: String,
        /// The `kubernetes` auth method for callers in pods. If `None`, pods are not identified.
        pod_method: Option<String>,
        identifies_units: bool,
        allowed_cgroups: Vec<AllowedCgroup>,
    },
    /// A token that the platform issued to the pod. Any caller that can reach the socket is treated as part of the pod.
    Platform {
        /// The auth method that verifies the token.
        method: String,
        /// The file that contains the token.
        token_file: PathBuf,
        /// Whether the servers must refuse the login unless they can tie its token to the pod's agent.
        is_sidecar: bool,
    },
}

impl CallerAuthentication {
    pub(super) fn inspection(&self) -> Inspection {
        match self {
            Self::Kernel { pod_method, identifies_units, allowed_cgroups, .. } => Inspection {
                pods: pod_method.is_some(),
                units: *identifies_units,
                allowed_cgroups: allowed_cgroups.clone(),
            },
            Self::Platform { .. } => Inspection::default(),
        }
    }
}

/// The reason why a program has no identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum IdentityError {
    /// The program is not entitled to an identity.
    Denied(String),
    /// The identity cannot be determined now. A retry may succeed.
    Unavailable(String),
}

impl From<CacheLookupError> for IdentityError {
    fn from(error: CacheLookupError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// The login state of one program.
#[derive(Default)]
struct Login {
    /// The program's token. It has its own lock because proxies make thousands of requests per second, which must not
    /// wait for a login in progress.
    secret: Mutex<Option<Uuid>>,
    /// The time and reason of the last denial. This lock is held during a login.
    last_denial: tokio::sync::Mutex<Option<(Instant, String)>>,
    /// Held by the one stream that retries, so that a gateway's thousands of streams do not each send logins.
    retry_turn: tokio::sync::Mutex<()>,
}

/// Returns whether a denial should be logged. A program that keeps retrying gets the reason every time, but the same
/// reason is logged only once.
fn is_new_denial(former: Option<&(Instant, String)>, reason: &str) -> bool {
    former.is_none_or(|(_, former)| former != reason)
}

/// The cached logins of this host's programs.
pub(super) struct Callers {
    authentication: CallerAuthentication,
    link: Arc<ServerLink>,
    state_cache: Arc<StateCache>,
    /// Each login, with the time of its last use.
    logins: Mutex<BTreeMap<Caller, (Instant, Arc<Login>)>>,
    sidecar: Option<SidecarLogin>,
    log_limiter: LogLimiter,
}

impl Callers {
    pub(super) fn new(authentication: CallerAuthentication, api_state: &AgentApiState, login_file: LoginFile) -> Self {
        let sidecar = match &authentication {
            CallerAuthentication::Platform { method, token_file, is_sidecar: true } => {
                Some(SidecarLogin::new(method.clone(), token_file.clone(), login_file, api_state.entropy.clone()))
            }
            _ => None,
        };

        Self {
            authentication,
            link: api_state.link.clone(),
            state_cache: api_state.state_cache.clone(),
            logins: Mutex::default(),
            sidecar,
            log_limiter: LogLimiter::default(),
        }
    }

    /// Returns a program's token and its permissions. Logs the program in first if it has no token, or if its token has
    /// expired or was deleted.
    pub(super) async fn permissions(&self, caller: &Caller) -> Result<(Uuid, Arc<TokenPermissions>), IdentityError> {
        if let Workload::Unidentified(reason) = &caller.workload {
            if let Some(suppressed) = self.log_limiter.admit("unidentified") {
                log::info!(%caller, why = reason, suppressed, "cannot identify a program connected to the agent's socket");
            }
            let text = format!("the agent cannot identify the calling program (user {}): {reason}", caller.uid);
            return Err(IdentityError::Denied(text));
        }

        let login = self.login(caller);
        if let Some(cached) = self.cached_permissions(&login).await {
            return cached;
        }

        // Concurrent requests from the same program wait for a single login.
        let mut last_denial = login.last_denial.lock().await;
        if let Some(cached) = self.cached_permissions(&login).await {
            return cached;
        }
        if let Some((since, reason)) = last_denial.as_ref().filter(|(since, _)| since.elapsed() < DENIAL_CACHE_TTL) {
            log::debug!(%caller, ago = %carrack_authority::time::format_short_duration(since.elapsed()), "returning a cached denial to a local program that retried its login");
            return Err(IdentityError::Denied(reason.clone()));
        }

        // A pod agent also logs in without a calling program.
        let caller_name = if self.sidecar.is_some() { "the pod".into() } else { caller.to_string() };
        let secret = self.log_in(caller).await.inspect_err(|error| {
            if let IdentityError::Denied(reason) = error {
                if is_new_denial(last_denial.as_ref(), reason) {
                    log::info!(
                        caller = caller_name,
                        why = reason,
                        "refused to issue an identity to a program connected to the agent's \
                        socket"
                    );
                }
                *last_denial = Some((Instant::now(), reason.clone()));
            }
        })?;
        *login.secret.lock() = Some(secret);
        *last_denial = None;

        let permissions = self.state_cache.permissions(secret, Instant::now() + PERMISSIONS_TIMEOUT).await?;
        log::info!(caller = caller_name, token = %permissions.accessor, "a program connected to the agent's socket has logged in");
        Ok((secret, permissions))
    }

    /// Like [`Self::permissions`], but retries until the program is accepted or denied. The program ends the wait by
    /// closing its stream.
    pub(super) async fn wait_for_permissions(
        &self,
        caller: &Caller,
    ) -> Result<(Uuid, Arc<TokenPermissions>), IdentityError> {
        let login = self.login(caller);
        if let Some(Ok(cached)) = self.cached_permissions(&login).await {
            return Ok(cached);
        }

        let _turn = login.retry_turn.lock().await;
        loop {
            let reason = match self.permissions(caller).await {
                Err(IdentityError::Unavailable(reason)) => reason,
                decided => return decided,
            };

            if let Some(suppressed) = self.log_limiter.admit("unavailable") {
                log::warn!(%caller, why = reason, suppressed, "cannot check the permissions of a local program; retrying");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the secrets of the cached login tokens.
    pub(super) fn secrets(&self) -> Vec<Uuid> {
        let logins = self.logins.lock();
        logins.values().filter_map(|(_, login)| *login.secret.lock()).collect()
    }

    /// Returns the program's cached token and its permissions, or `None` if the program has no valid token.
    async fn cached_permissions(&self, login: &Login) -> Option<Result<(Uuid, Arc<TokenPermissions>), IdentityError>> {
        let secret = (*login.secret.lock())?;
        match self.state_cache.permissions(secret, Instant::now() + PERMISSIONS_TIMEOUT).await {
            Err(CacheLookupError::TokenNotFound) => {
                // Clear the token only if a concurrent login has not replaced it.
                login.secret.lock().take_if(|cached| *cached == secret);
                None
            }
            cached => Some(cached.map(|permissions| (secret, permissions)).map_err(IdentityError::from)),
        }
    }

    /// Returns a value that is equal for all callers that share a login.
    pub(super) fn login_key(&self, caller: &Caller) -> Caller {
        match (&self.authentication, &caller.workload) {
            (CallerAuthentication::Platform { .. }, _) => Caller::default(),
            // All containers and users of a pod share one login.
            (_, Workload::Pod { uid, .. }) => {
                Caller { workload: Workload::Pod { uid: uid.clone(), container: String::new() }, ..Caller::default() }
            }
            _ => caller.clone(),
        }
    }

    fn login(&self, caller: &Caller) -> Arc<Login> {
        let key = self.login_key(caller);

        let mut logins = self.logins.lock();
        if logins.len() >= CALLERS_MAX && !logins.contains_key(&key) {
            // Evict only the least recently used login, because a pod cannot log in while its API server is down.
            let oldest = logins.iter().min_by_key(|(_, (used_at, _))| *used_at).map(|(key, _)| key.clone());
            if let Some(oldest) = oldest {
                logins.remove(&oldest);
            }
        }

        let (used_at, login) = logins.entry(key).or_insert_with(|| (Instant::now(), Arc::default()));
        *used_at = Instant::now();
        login.clone()
    }

    async fn log_in(&self, caller: &Caller) -> Result<Uuid, IdentityError> {
        match &self.authentication {
            CallerAuthentication::Kernel { method, pod_method, .. } => {
                self.log_in_with_peer_credentials(method, pod_method.as_deref(), caller).await
            }
            CallerAuthentication::Platform { .. } if let Some(sidecar) = &self.sidecar => {
                self.log_in_sidecar(sidecar).await
            }
            CallerAuthentication::Platform { method, token_file, .. } => {
                let token = platform::read_token(token_file).await?;
                Ok(self.log_in_with_platform_token(method, &token, LOGIN_TIMEOUT).await?)
            }
        }
    }

    async fn log_in_with_peer_credentials(
        &self,
        method: &str,
        pod_method: Option<&str>,
        caller: &Caller,
    ) -> Result<Uuid, IdentityError> {
        let channel = self.link.channel(PERMISSIONS_TIMEOUT).await.ok_or_else(|| {
            let last_error = self
                .state_cache
                .last_contact()
                .last_error
                .unwrap_or_else(|| "the agent has not tried to connect to a server yet".into());
            IdentityError::Unavailable(format!(
                "the agent cannot log in the calling program because no server is reachable: {last_error}"
            ))
        })?;

        let mut client = AgentsClient::new(channel);
        let response = if let Workload::Pod { uid, .. } = &caller.workload {
            let pod = agent::PodCaller { auth_method: pod_method.unwrap_or_default().into(), pod_uid: uid.clone() };
            call_with_timeout(LOGIN_TIMEOUT, pod, |request| client.log_in_pod(request)).await
        } else {
            let program = agent::Caller {
                auth_method: method.into(),
                uid: caller.uid,
                gid: caller.gid,
                user: user_name(caller.uid).unwrap_or_default(),
                group: group_name(caller.gid).unwrap_or_default(),
                path: caller.path.clone(),
                systemd_unit: if let Workload::Unit(name) = &caller.workload { name.clone() } else { String::new() },
            };
            call_with_timeout(LOGIN_TIMEOUT, program, |request| client.log_in(request)).await
        };

        let response = response.map_err(map_login_status)?;
        Uuid::from_slice(&response.secret)
            .map_err(|_| IdentityError::Unavailable("the server's login response cannot be read".into()))
    }
}

fn map_login_status(status: Status) -> IdentityError {
    match status.code() {
        Code::PermissionDenied | Code::InvalidArgument => IdentityError::Denied(status.message().into()),
        _ => IdentityError::Unavailable(format!(
            "the server failed to log in the calling program: {}",
            failure_reason(&status)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_is_logged_only_when_its_reason_changes() {
        let former = (Instant::now(), "no rule".to_owned());
        assert!(
            is_new_denial(None, "no rule")
                && !is_new_denial(Some(&former), "no rule")
                && is_new_denial(Some(&former), "two namespaces")
        );
    }
}
