//! The steps that join, agent and federation tokens share when a server creates one.

use std::time::Duration;

use carrack_agent::enroll::token_format::{SECRET_BYTES, TokenKind, TokenSecret};
use carrack_authority::{
    Command, Rejection, State,
    id::Digest,
    time::{Timestamp, format_go_duration},
};
use carrack_raft::ProposeError;
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::{audit::trail::RequestTrail, context::ServerContext, reconciler::PROPOSE_TIMEOUT};

/// The TTL of a one-time token if the request specifies none.
pub const TOKEN_TTL_DEFAULT: Duration = Duration::from_secs(3600);

#[derive(Debug, thiserror::Error)]
pub enum CreateTokenError {
    #[error("the TTL of the {kind} token must be between 1s and {}, but is {}", format_go_duration(*max), format_go_duration(*ttl))]
    BadTtl { kind: &'static str, ttl: Duration, max: Duration },
    /// An external address of a federation token is invalid, or there are too many.
    #[error("{0}")]
    BadAddress(String),
    #[error("this datacenter has no server CA yet: see `carrack status`")]
    NoServerCa,
    #[error(
        "no server of this datacenter accepts connections from other datacenters: set `listen.wan` on at least one \
         server, and restart it"
    )]
    NoWan,
    #[error("cannot commit the new token to the Raft log")]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

/// The values that are common to every kind of new one-time token.
pub(super) struct NewToken {
    pub(super) secret: TokenSecret,
    /// SHA-256 of the server CA's root certificate.
    pub(super) pin: Digest,
    /// The gRPC addresses of this datacenter's servers.
    pub(super) addresses: Vec<String>,
    pub(super) expires_at: Timestamp,
}

impl NewToken {
    /// Checks the TTL, and generates the secret.
    pub(super) fn generate(
        context: &ServerContext,
        state: &State,
        kind: TokenKind,
        ttl: Duration,
        max: Duration,
    ) -> Result<Self, CreateTokenError> {
        if ttl < Duration::from_secs(1) || ttl > max {
            return Err(CreateTokenError::BadTtl { kind: kind.kind, ttl, max });
        }
        let root = state.roots().server().active().ok_or(CreateTokenError::NoServerCa)?;

        let mut secret = Zeroizing::new([0; SECRET_BYTES]);
        context.entropy.fill(&mut *secret);

        Ok(Self {
            secret,
            pin: root.material.certificate.digest(),
            addresses: state.cluster().members().map(|member| member.addresses.grpc.clone()).collect(),
            expires_at: context.replica.cluster_time().plus(ttl),
        })
    }
}

/// Commits the command that stores a token's digest.
pub(super) async fn commit(
    context: &ServerContext,
    command: Command,
    request: Option<&RequestTrail>,
) -> Result<(), CreateTokenError> {
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let proposed = match request {
        Some(request) => request.propose(context, command, deadline).await?,
        None => context.replica.propose(command, deadline).await?,
    };
    proposed.outcome.into_result()?;
    Ok(())
}
