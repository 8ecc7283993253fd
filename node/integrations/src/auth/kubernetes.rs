//! Kubernetes, asked who has a token: by its TokenReview, and by whether the service account still stands. Nothing that it says is kept: an
//! account that is deleted is nobody at the next question.

pub mod account;
mod bodies;
pub(crate) mod config_map;
mod expiry;
pub mod mesh;
mod permissions;
mod pod;
mod server;
pub mod settings;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
pub use carrack_authority::login::KUBERNETES;
use carrack_authority::{redacted::Given, spiffe::Name};
use carrack_base::{
    keys::{sealed_text::SealedText, server_keys::ServerKeys},
    log,
};
use carrack_raft::{error_chain::chain_of, ports::Entropy};
use reqwest::StatusCode;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::Instant;
use zeroize::Zeroizing;

pub use self::pod::Pod;
use self::{
    account::Account,
    bodies::{Reviewed, ServiceAccount, Status, TokenReview},
    mesh::Meshes,
    server::{ApiServer, post},
    settings::{Settings, base_url},
};
use crate::auth::{
    endpoint::Remote,
    http_client::{ApiServers, Asked},
};

/// The longest token that is shown or read: those of Kubernetes have 1 KiB.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Where an account says which service it is.
pub const ANNOTATION: &str = "consul.hashicorp.com/service-name";
/// How many API servers, and how many reviewers' tokens, are kept at hand: one for each auth method.
const KEPT_MAX: usize = 256;
/// The longest part of a TokenReview's error that is repeated.
const REASON_CHARACTERS_MAX: usize = 512;
/// Shorter parts of a token are not redacted from that error, because they could match ordinary words.
const TOKEN_PART_BYTES_MIN: usize = 8;

/// Why nobody was proven, and who has to do something about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// The token that the login has shown is refused.
    #[error("{0}")]
    Shown(String),
    /// The token with which this server asks is refused, or is not there.
    #[error("{0}")]
    Reviewer(String),
    /// The API server gives no answer that can be used.
    #[error("{0}")]
    Away(String),
    /// Too many ask.
    #[error("too many logins ask it at once")]
    Busy,
}

/// Who has shown a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proven {
    pub account: Account,
    /// The pod for which Kubernetes has made the token.
    pub place: Place,
    /// What its annotation says that it is.
    pub annotated: Option<String>,
}

/// Where a token is at home; empty texts: Kubernetes does not say, because the token is of no pod, or it is too old.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    pub pod: String,
    pub pod_uid: String,
    /// The node of Kubernetes on which the pod runs.
    pub node: String,
}

/// The way to every API server.
pub struct Kubernetes {
    keys: Arc<ServerKeys>,
    entropy: Arc<dyn Entropy>,
    pod: Pod,
    way: Arc<dyn ApiServers>,
    servers: Mutex<BTreeMap<Remote, Arc<ApiServer>>>,
    tokens: Mutex<BTreeMap<Name, Unsealed>>,
    meshes: Meshes,
}

/// The reviewer's token of an auth method, as long as the method has it in this form.
struct Unsealed {
    sealed: SealedText,
    token: Arc<Zeroizing<String>>,
}

/// Whom to ask, and with which token.
struct Reviewer {
    server: Arc<ApiServer>,
    token: Arc<Zeroizing<String>>,
    deadline: Instant,
}

impl Kubernetes {
    pub fn new(keys: Arc<ServerKeys>, entropy: Arc<dyn Entropy>, pod: Pod, way: Arc<dyn ApiServers>) -> Self {
        Self { keys, entropy, pod, way, servers: Mutex::default(), tokens: Mutex::default(), meshes: Meshes::default() }
    }

    /// Sets the meshes whose proxies this server certifies.
    #[must_use]
    pub fn with_meshes(self, meshes: Meshes) -> Self {
        Self { meshes, ..self }
    }

    /// The meshes whose proxies this server certifies.
    pub const fn meshes(&self) -> &Meshes {
        &self.meshes
    }

    /// Where the server's own pod finds Kubernetes.
    pub const fn pod(&self) -> &Pod {
        &self.pod
    }

    /// The reviewer's token of these settings, if they hold one.
    pub fn unsealed(&self, method: &Name, settings: &Settings) -> Result<Option<Arc<Zeroizing<String>>>, Trouble> {
        let Some(sealed) = &settings.token else { return Ok(None) };
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = tokens.get(method).filter(|known| known.sealed == *sealed) {
            return Ok(Some(known.token.clone()));
        }
        let token = self.keys.unseal_text(sealed).map_err(|error| {
            log::warn!(method = method.as_str(), error = %chain_of(&error), "a reviewer's token cannot be read");
            let text = "it is not sealed to this server: the leader does that within seconds of a server's joining; if this lasts, write the auth method with its ServiceAccountJWT again";
            Trouble::Reviewer(text.into())
        })?;
        let token = Arc::new(token);
        if tokens.len() >= KEPT_MAX {
            tokens.clear();
        }
        tokens.insert(method.clone(), Unsealed { sealed: sealed.clone(), token: token.clone() });
        Ok(Some(token))
    }

    /// A reviewer's token, for these servers.
    pub fn seal(&self, token: &str, recipients: Vec<String>) -> Result<SealedText, String> {
        self.keys.seal_text(token, recipients).map_err(|error| chain_of(&error))
    }

    async fn reviewer(&self, method: &Name, settings: &Settings) -> Result<Reviewer, Trouble> {
        let deadline = Instant::now() + settings.timeout();
        let token = match (self.unsealed(method, settings)?, &settings.token_file) {
            (Some(token), _) => token,
            (None, Some(file)) => Arc::new(pod::read_token(file.as_ref()).await?),
            (None, None) if settings.host.is_none() => Arc::new(self.pod.token().await?),
            (None, None) => return Err(Trouble::Reviewer("none is set: write it as ServiceAccountJWT".into())),
        };
        let remote = self.remote(settings).await?;
        Ok(Reviewer { server: self.server(remote)?, token, deadline })
    }

    async fn remote(&self, settings: &Settings) -> Result<Remote, Trouble> {
        let url = match &settings.host {
            Some(host) => base_url(host).map_err(|why| Trouble::Away(format!("its Host is refused: {why}")))?,
            None => self.pod.url()?,
        };
        let ca = match &settings.ca {
            Some(ca) => Some(ca_text(ca)),
            None if settings.host.is_none() => self.pod.ca().await?,
            None => None,
        };
        Ok(Remote { url, ca })
    }

    /// The connections to an API server outlast a login.
    fn server(&self, remote: Remote) -> Result<Arc<ApiServer>, Trouble> {
        let mut servers = self.servers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(server) = servers.get(&remote) {
            return Ok(server.clone());
        }
        let server = ApiServer::new(&*self.way, &remote, self.entropy.clone());
        let server = Arc::new(server.map_err(Trouble::Away)?);
        if servers.len() >= KEPT_MAX {
            // Whoever asks one of them now goes on with it.
            servers.clear();
        }
        servers.insert(remote, server.clone());
        Ok(server)
    }

    /// Who has this token.
    pub async fn prove(&self, method: &Name, settings: &Settings, shown: &str) -> Result<Proven, Trouble> {
        let reviewer = self.reviewer(method, settings).await?;
        let _turn = reviewer.server.turn(reviewer.deadline).await?;
        let (account, place) = reviewer.review(shown, &settings.audiences).await?;
        let found = reviewer.account(&account).await?;
        let found = found.ok_or_else(|| Trouble::Shown(format!("{account} has been deleted")))?;
        if found.metadata.uid != account.uid {
            return Err(Trouble::Shown(format!("{account} was deleted and made again since this token was signed")));
        }
        let annotated = found.metadata.annotations.and_then(|mut annotations| annotations.remove(ANNOTATION));
        Ok(Proven { account, place, annotated: annotated.filter(|name| !name.is_empty()) })
    }

    /// Whether an account is still the one that it was.
    pub async fn stands(&self, method: &Name, settings: &Settings, account: &Account) -> Result<bool, Trouble> {
        let reviewer = self.reviewer(method, settings).await?;
        let _turn = reviewer.server.turn(reviewer.deadline).await?;
        Ok(reviewer.account(account).await?.is_some_and(|found| found.metadata.uid == account.uid))
    }
}

impl Reviewer {
    async fn review(&self, shown: &str, audiences: &[String]) -> Result<(Account, Place), Trouble> {
        let body = TokenReview::of(shown, audiences);
        let path = "/apis/authentication.k8s.io/v1/tokenreviews";
        let answer = self.server.ask((path, post(&body)?), &self.token, self.deadline).await?;
        self.expect(answer.status, "create tokenreviews")?;
        let Reviewed { status } = answer.read("TokenReview")?;
        if !status.authenticated {
            let why = status.error.map(|why| redact_reason(&why, [shown, &self.token])).unwrap_or_default();
            let why = if why.is_empty() { why } else { format!(": {why}") };
            return Err(Trouble::Shown(format!("Kubernetes does not accept it{why}")));
        }
        // An API server that does not know audiences confirms none.
        let confirmed = status.audiences.unwrap_or_default();
        let is_ours = confirmed.iter().any(|audience| audiences.contains(audience));
        if !audiences.is_empty() && !is_ours {
            let wanted = audiences.join(", ");
            return Err(Trouble::Shown(format!("Kubernetes does not confirm that it is for the audience {wanted}")));
        }
        let user = status.user.unwrap_or_default();
        let account = Account::of_user(&user.username, &user.uid);
        let account = account.ok_or_else(|| Trouble::Shown("it is of no service account".into()))?;
        // A user of another kind could have such a name, and an answer could be another's.
        if subject(shown).as_deref() != Some(&*user.username) {
            return Err(Trouble::Shown(format!(
                "Kubernetes says that it is of {account}, but it does not say so itself"
            )));
        }
        let (pod, pod_uid, node) = (user.known("pod-name"), user.known("pod-uid"), user.known("node-name"));
        Ok((account, Place { pod, pod_uid, node }))
    }

    /// The account of this name; `None`: there is none.
    async fn account(&self, account: &Account) -> Result<Option<ServiceAccount>, Trouble> {
        let path = format!("/api/v1/namespaces/{}/serviceaccounts/{}", account.namespace, account.name);
        let answer = self.server.ask((&path, Asked::Read), &self.token, self.deadline).await?;
        if answer.status == StatusCode::NOT_FOUND {
            // Not the 404 of something else at this address.
            let status: Status = answer.read("answer of Kubernetes")?;
            let is_account = status.details.is_some_and(|details| details.kind == "serviceaccounts");
            let is_gone = status.reason == "NotFound" && is_account;
            return if is_gone { Ok(None) } else { Err(Trouble::Away("it knows no service accounts".into())) };
        }
        self.expect(answer.status, "get serviceaccounts")?;
        let found: ServiceAccount = answer.read("ServiceAccount")?;
        let is_asked = found.metadata.namespace == account.namespace && found.metadata.name == account.name;
        if is_asked { Ok(Some(found)) } else { Err(Trouble::Away("it answers with another service account".into())) }
    }

    fn expect(&self, status: StatusCode, right: &str) -> Result<(), Trouble> {
        match status {
            status if status.is_success() => Ok(()),
            StatusCode::UNAUTHORIZED => {
                Err(Trouble::Reviewer("Kubernetes does not accept it: it has expired, its service account was deleted, or it belongs to another cluster".into()))
            }
            StatusCode::FORBIDDEN => Err(Trouble::Reviewer(format!(
                "{} may not {right} in Kubernetes: write the auth method again, and the answer has what to apply",
                subject(&self.token).as_deref().map_or("its account".into(), |user| Given::new(user).to_string())
            ))),
            status => Err(Trouble::Away(format!(
                "it answers with status {}: is it a Kubernetes API server?",
                status.as_u16()
            ))),
        }
    }
}

/// A CA as PEM; kubeconfig files have it in base64 once more.
pub fn ca_text(given: &str) -> String {
    let decoded = || base64::engine::general_purpose::STANDARD.decode(given.trim()).ok();
    let decoded = if given.contains("-----BEGIN") { None } else { decoded() };
    decoded.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_else(|| given.to_owned())
}

/// Of whom a token says that it is. Nobody has verified that.
fn subject(token: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Claims {
        sub: String,
    }
    unverified_claims::<Claims>(token).map(|claims| claims.sub)
}

fn unverified_claims<T: DeserializeOwned>(token: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()
}

/// Turns the error of a TokenReview into one bounded line without tokens. A webhook authenticator may echo the token.
fn redact_reason(reason: &str, tokens: [&str; 2]) -> String {
    let parts = tokens.into_iter().chain(tokens.into_iter().flat_map(|token| token.split('.')));
    let secrets = parts.filter(|part| part.len() >= TOKEN_PART_BYTES_MIN);
    let reason = secrets.fold(reason.trim().to_owned(), |reason, secret| reason.replace(secret, "<token>"));
    let printable = reason.chars().map(|character| if character.is_ascii_graphic() { character } else { ' ' });
    let ellipsis = if reason.chars().count() > REASON_CHARACTERS_MAX { "..." } else { "" };
    printable.take(REASON_CHARACTERS_MAX).chain(ellipsis.chars()).collect()
}

#[cfg(test)]
mod tests;
