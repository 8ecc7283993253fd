//! Authenticates ACME requests (RFC 8555 section 6), and reads and writes the replicated state for them.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    access::acme::{AccountKey, AcmeAccount, AcmeCommand, AcmeCredential},
};
use carrack_base::{
    identifiers::parse_uuid,
    jwt::{flattened::FlattenedJws, printable},
};
use carrack_raft::AppliedState;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{
    AcmeCall, nonces,
    problem::{Problem, ProblemType},
};
use crate::{audit::trail::RequestTrail, context::ServerContext, keys::AcmeKey};

/// How long a request waits for this server to apply an entry that is already committed.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct AcmeRequest<'a> {
    pub(super) context: &'a ServerContext,
    pub(super) key: &'a AcmeKey,
    pub(super) call: &'a AcmeCall<'a>,
    pub(super) trail: &'a RequestTrail,
    pub(super) deadline: Instant,
}

/// A request that an active account has signed, and whose nonce is redeemed.
pub(super) struct AccountRequest {
    pub(super) applied: Arc<AppliedState>,
    pub(super) account: Arc<AcmeAccount>,
    pub(super) credential: Arc<AcmeCredential>,
    /// Empty in a POST-as-GET request.
    pub(super) payload: Vec<u8>,
}

/// Parses JSON from a client. Unknown fields are ignored, as RFC 8555 requires.
pub(super) fn parse_json<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(bytes).map_err(|error| {
        ProblemType::Malformed.with(format!("the {what} is invalid: {}", printable(&error.to_string())))
    })
}

impl AcmeRequest<'_> {
    pub(super) fn url(&self, path: &str) -> String {
        format!("{}{path}", self.call.base)
    }

    /// Checks that a JWS was signed for this request's URL.
    pub(super) fn check_url(&self, jws: &FlattenedJws) -> Result<(), Problem> {
        let url = self.url(self.call.path);
        let detail =
            || format!("the JWS header `url` must be {}; a proxy must preserve the Host header", printable(&url));
        (*jws.header("url") == url).then_some(()).ok_or_else(|| ProblemType::Unauthorized.with(detail()))
    }

    /// Parses the request's body.
    pub(super) fn jws(&self) -> Result<FlattenedJws, Problem> {
        let jws = FlattenedJws::parse(&parse_json("request body", self.call.body)?)?;
        if jws.header("jwk").is_null() == jws.header("kid").is_null() {
            return Err(ProblemType::Malformed.with("the JWS header must have either `jwk` or `kid`"));
        }
        self.check_url(&jws)?;
        Ok(jws)
    }

    /// Verifies a JWS with the key in its header. Returns that key and the payload.
    pub(super) fn verify_self_signed(jws: &FlattenedJws) -> Result<(AccountKey, Vec<u8>), Problem> {
        if !jws.header("kid").is_null() {
            return Err(ProblemType::Malformed.with("the JWS header must have `jwk` instead of `kid`"));
        }
        let key = jws.embedded_key()?;
        let payload = jws.verify(&key)?;
        Ok((key, payload))
    }

    /// Redeems the request's nonce. Call this only for an authenticated client, because it stores the nonce.
    pub(super) async fn redeem_nonce(&self, jws: &FlattenedJws, state: &State) -> Result<(), Problem> {
        nonces::redeem(self.context, state, jws.header("nonce").as_str().unwrap_or_default()).await
    }

    pub(super) async fn authenticate(&self) -> Result<AccountRequest, Problem> {
        self.authenticate_account(&self.jws()?).await
    }

    pub(super) async fn authenticate_account(&self, jws: &FlattenedJws) -> Result<AccountRequest, Problem> {
        // Go's client omits `kid` if its account lookup fails, and does not report that failure.
        let no_kid = || {
            ProblemType::Malformed.with(
                "the JWS header must have the account's URL in `kid`; if the account or its credential was deleted, \
                 delete the client's stored account, and register again with a valid credential",
            )
        };

        // The host is ignored, so an account works through every name of the datacenter.
        let id = jws.header("kid").as_str().ok_or_else(no_kid)?.rsplit_once("/acme/account/");

        let applied = self.read().await?;
        let account = id.and_then(|(_, id)| applied.state.access().acme().account(parse_uuid(id)?)).cloned();
        let credential =
            account.as_ref().and_then(|account| applied.state.access().acme().credential(account.credential)).cloned();
        let (account, credential) = account.zip(credential).ok_or_else(|| {
            ProblemType::AccountDoesNotExist.with(
                "this datacenter has no such account: its credential was deleted, or it was evicted or lost in a \
                 recovery; delete the client's stored account, and register again with a valid credential",
            )
        })?;

        let payload = jws.verify(&account.key)?;
        self.admit(jws, &applied.state, &account).await?;
        Ok(AccountRequest { applied, account, credential, payload })
    }

    /// Completes the checks of a request whose signature belongs to `account`.
    pub(super) async fn admit(&self, jws: &FlattenedJws, state: &State, account: &AcmeAccount) -> Result<(), Problem> {
        self.trail.set_token(state.access().acl().token(account.credential, state.now()).map(|token| token.secret));
        if account.is_deactivated {
            return Err(ProblemType::Unauthorized.with("the account is deactivated; register a new key").status(401));
        }
        self.redeem_nonce(jws, state).await
    }

    /// Reads the committed state.
    pub(super) async fn read(&self) -> Result<Arc<AppliedState>, Problem> {
        Ok(self.context.replica.read_linearizable(self.deadline).await?)
    }

    /// Commits a command, and returns a state that includes it.
    pub(super) async fn commit(&self, command: AcmeCommand) -> Result<Arc<AppliedState>, Problem> {
        self.commit_command(Command::Acme(command)).await
    }

    pub(super) async fn commit_command(&self, command: Command) -> Result<Arc<AppliedState>, Problem> {
        let proposed = self.trail.propose(self.context, command, self.deadline).await?;
        proposed.outcome.into_result()?;
        self.state_after(proposed.index).await
    }

    pub(super) async fn state_after(&self, index: u64) -> Result<Arc<AppliedState>, Problem> {
        let applied = self.context.replica.wait_index(index, Instant::now() + APPLY_TIMEOUT).await;
        applied.ok_or_else(|| Problem::unavailable("this server is behind the leader; retry the request"))
    }
}
