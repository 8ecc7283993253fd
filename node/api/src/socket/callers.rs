//! The programs that ask at the agent's socket: who they are by the kernel's word, and the token that each gets for it. What the token may do
//! is followed like that of any other, so what a deleted one was for ends at once.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::http::{HeaderValue, Method, StatusCode, header};
use carrack_base::{
    input_file::read_text_blocking,
    leaf_files::{group_name, user_name},
    local_sockets::Caller,
    log,
};
use carrack_daemon::{
    agent::{
        server_connection::Link,
        state_cache::{Followed, UnknownError},
    },
    server::{
        federation::forwarding::ForwardedRequest,
        grpc_client::{reason, within},
    },
};
use carrack_integrations::auth::kubernetes::TOKEN_BYTES_MAX;
use carrack_proto::{agent, agent::agents_client::AgentsClient, convert::agent::RightsTold};
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::{Code, Status};
use uuid::Uuid;

use crate::http::{agent_api::forwarded_request::call, request::parameters::parse_uuid};

/// The most programs whose tokens are kept: a host runs fewer.
const CALLERS_MAX: usize = 1024;
/// How long the servers may take to say what a token may do.
const RIGHTS_WITHIN: Duration = Duration::from_secs(5);
/// How long a login may take.
const LOGGED_IN_WITHIN: Duration = Duration::from_secs(10);
/// How long a program that is nobody stays nobody: one that asks again and again does not ask the servers.
const NOBODY_FOR: Duration = Duration::from_secs(2);

/// What shows who a caller is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallerProof {
    /// The kernel, to an auth method of the type `unix`.
    Kernel {
        /// Its name.
        method: String,
    },
    /// What the platform has signed for the pod: whoever reaches the socket is the pod's.
    Platform {
        /// The auth method that takes it.
        method: String,
        /// The file with it.
        token_file: PathBuf,
    },
}

/// Why a program has no identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NoIdentity {
    /// It is nobody.
    Denied(String),
    /// It is not known now.
    Unavailable(String),
}

impl From<UnknownError> for NoIdentity {
    fn from(error: UnknownError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// The login of one program.
#[derive(Default)]
struct Login {
    /// Its token. Proxies ask thousands of times a second: whoever has one waits for nobody.
    secret: Mutex<Option<Uuid>>,
    /// Since when it is nobody, and why. Held while it logs in.
    refused: tokio::sync::Mutex<Option<(Instant, String)>>,
}

impl Login {
    fn secret(&self) -> MutexGuard<'_, Option<Uuid>> {
        self.secret.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the log has to say why a program is nobody. It asks again and again and is told each time, and the log has that once.
fn is_news(former: Option<&(Instant, String)>, why: &str) -> bool {
    former.is_none_or(|(_, former)| former != why)
}

/// The logins of this host's programs.
pub(super) struct Callers {
    proof: CallerProof,
    link: Arc<Link>,
    followed: Arc<Followed>,
    logins: Mutex<BTreeMap<Caller, Arc<Login>>>,
}

impl Callers {
    pub(super) fn new(proof: CallerProof, link: Arc<Link>, followed: Arc<Followed>) -> Self {
        Self { proof, link, followed, logins: Mutex::default() }
    }

    /// The token of a program, and what it may do. It logs in when it has none, or its former one has ended.
    pub(super) async fn rights(&self, caller: &Caller) -> Result<(Uuid, Arc<RightsTold>), NoIdentity> {
        let login = self.login(caller);
        if let Some(known) = self.known(&login).await {
            return known;
        }
        // Others that ask for the same program wait for its login.
        let mut refused = login.refused.lock().await;
        if let Some(known) = self.known(&login).await {
            return known;
        }
        if let Some((since, why)) = refused.as_ref().filter(|(since, _)| since.elapsed() < NOBODY_FOR) {
            log::debug!(%caller, ago = %carrack_authority::time::readable(since.elapsed()), "a program that is nobody asks again");
            return Err(NoIdentity::Denied(why.clone()));
        }
        let secret = self.log_in(caller).await.inspect_err(|none| {
            if let NoIdentity::Denied(why) = none {
                if is_news(refused.as_ref(), why) {
                    log::info!(%caller, why, "a program at the agent's socket has no identity");
                }
                *refused = Some((Instant::now(), why.clone()));
            }
        })?;
        (*login.secret(), *refused) = (Some(secret), None);
        let rights = self.followed.rights(secret, Instant::now() + RIGHTS_WITHIN).await?;
        log::info!(%caller, token = %rights.accessor, "a program at the agent's socket has logged in");
        Ok((secret, rights))
    }

    /// What the token of a program may do; `None`: it has none, or none any more.
    async fn known(&self, login: &Login) -> Option<Result<(Uuid, Arc<RightsTold>), NoIdentity>> {
        let secret = (*login.secret())?;
        match self.followed.rights(secret, Instant::now() + RIGHTS_WITHIN).await {
            Err(UnknownError::Nobody) => {
                // Another one may have come meanwhile.
                login.secret().take_if(|known| *known == secret);
                None
            }
            known => Some(known.map(|rights| (secret, rights)).map_err(NoIdentity::from)),
        }
    }

    fn login(&self, caller: &Caller) -> Arc<Login> {
        // With a pod's own proof there is one login for all.
        let caller = match self.proof {
            CallerProof::Kernel { .. } => caller.clone(),
            _ => Caller { uid: 0, gid: 0, path: String::new() },
        };
        let mut logins = self.logins.lock().unwrap_or_else(PoisonError::into_inner);
        if logins.len() >= CALLERS_MAX && !logins.contains_key(&caller) {
            // Those that nobody asks for at the moment log in again when they come back.
            logins.retain(|_, login| Arc::strong_count(login) > 1);
        }
        logins.entry(caller).or_default().clone()
    }

    async fn log_in(&self, caller: &Caller) -> Result<Uuid, NoIdentity> {
        match &self.proof {
            CallerProof::Kernel { method } => self.log_in_by_kernel(method, caller).await,
            CallerProof::Platform { method, token_file } => {
                // Read for each login, because the platform rotates the token.
                let token = read_text_blocking(token_file, TOKEN_BYTES_MAX).map_err(|error| {
                    let file = token_file.display();
                    NoIdentity::Unavailable(format!("cannot read what the platform has signed in {file}: {error}"))
                })?;
                self.log_in_by_platform(method, token.trim()).await
            }
        }
    }

    async fn log_in_by_kernel(&self, method: &str, caller: &Caller) -> Result<Uuid, NoIdentity> {
        let channel = self.link.channel(RIGHTS_WITHIN).await.ok_or_else(|| {
            let trouble = self.followed.heard().trouble.unwrap_or_else(|| "none has been asked yet".into());
            NoIdentity::Unavailable(format!("a server has to say who this program is, and none is reached: {trouble}"))
        })?;
        let question = agent::Caller {
            auth_method: method.into(),
            uid: caller.uid,
            gid: caller.gid,
            user: user_name(caller.uid).unwrap_or_default(),
            group: group_name(caller.gid).unwrap_or_default(),
            path: caller.path.clone(),
        };
        let mut client = AgentsClient::new(channel);
        let answered = within(LOGGED_IN_WITHIN, question, |request| client.log_in(request)).await.map_err(refused)?;
        Uuid::from_slice(&answered.secret)
            .map_err(|_| NoIdentity::Unavailable("a server's answer to a login cannot be read".into()))
    }

    async fn log_in_by_platform(&self, method: &str, shown: &str) -> Result<Uuid, NoIdentity> {
        let request = ForwardedRequest {
            method: Method::POST,
            path_and_query: "/v1/acl/login".into(),
            headers: vec![(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))],
            body: json!({ "AuthMethod": method, "BearerToken": shown }).to_string().into(),
        };
        let unavailable = |text: String| NoIdentity::Unavailable(text);
        let answered = call(&self.link, &self.followed, request, LOGGED_IN_WITHIN).await;
        let answered = answered.map_err(|error| unavailable(error.to_string()))?;
        let text = String::from_utf8_lossy(&answered.body);
        match answered.status {
            StatusCode::OK => {
                let answer = serde_json::from_str::<Value>(&text);
                let secret = answer.ok().and_then(|answer| parse_uuid(answer["SecretID"].as_str()?));
                secret.ok_or_else(|| unavailable("a server's answer to a login cannot be read".into()))
            }
            status if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
                Err(NoIdentity::Denied(text.into_owned()))
            }
            _ => Err(unavailable(text.into_owned())),
        }
    }
}

fn refused(status: Status) -> NoIdentity {
    match status.code() {
        Code::PermissionDenied | Code::InvalidArgument => NoIdentity::Denied(status.message().into()),
        Code::Unimplemented => NoIdentity::Unavailable(
            "the server of this agent is of an older release, which knows no programs by their kernel: upgrade it"
                .into(),
        ),
        _ => NoIdentity::Unavailable(format!("a server has not said who this program is: {}", reason(&status))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_says_once_why_a_program_is_nobody() {
        let former = (Instant::now(), "no rule".to_owned());
        assert!(
            is_news(None, "no rule") && !is_news(Some(&former), "no rule") && is_news(Some(&former), "two namespaces")
        );
    }
}
