//! JWT-SVIDs: requested and entitled like leaves, signed by this server's own key. No record of them is kept: they live for minutes.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    acl::{AccessorId, Token},
    spiffe::{Name, SpiffeId},
    time::Timestamp,
    trust::JWT_SVID_TTL_MAX,
};
use carrack_base::{
    jwt::svid::{Claims, sign},
    keys::pool::PoolError,
};

use super::{IssueError, IssuingDesk, TOKEN_IS_STALE};
use crate::server::{cluster::clock_problems, issuance::jwt_keys::JwtKeys};

/// How long a JWT-SVID lives if nobody asks for another time: as long as SPIRE's.
const TTL: Duration = Duration::from_secs(300);

/// Where JWT-SVIDs come from.
pub struct SvidDesk {
    pub keys: JwtKeys,
    /// Where OpenID's clients find the keys; `None`: nowhere.
    pub issuer: Option<String>,
}

/// A request for a JWT-SVID.
pub struct SvidRequest {
    /// Whose token asks.
    pub accessor: AccessorId,
    pub service: Name,
    pub audiences: Vec<String>,
    /// Another life than the usual one.
    pub ttl: Option<Duration>,
}

/// A signed JWT-SVID.
pub struct Svid {
    pub subject: SpiffeId,
    pub text: String,
    pub expires_at: Timestamp,
}

impl IssuingDesk {
    /// Signs a JWT-SVID for a service that the token may be.
    pub async fn sign_svid(&self, desk: &SvidDesk, request: SvidRequest) -> Result<Svid, IssueError> {
        self.entitled(&request)?;
        let _place = self.admit(&self.replica.state().state)?;
        let signer = desk.keys.signer().await.map_err(IssueError::Unavailable)?;
        // The first key takes seconds to be published: the token, or the right to issue, may have gone meanwhile.
        let (subject, issued_at) = self.entitled(&request)?;
        let expires_at = issued_at.plus(request.ttl.unwrap_or(TTL).min(JWT_SVID_TTL_MAX));
        let issuer = desk.issuer.clone();
        let work = move || {
            let (issuer, audiences) = (issuer.as_deref(), &*request.audiences);
            let text = sign(&*signer, &Claims { subject: &subject, audiences, issuer, issued_at, expires_at });
            text.map(|text| Svid { subject, text, expires_at })
        };
        let signed = self.pool.run(work).await.map_err(|error| match error {
            PoolError::Overloaded { .. } => {
                IssueError::RateLimited { reason: error.to_string(), retry_after: Duration::from_secs(1) }
            }
            PoolError::Stopped => IssueError::Unavailable(error.to_string()),
        })?;
        let svid = signed.map_err(|error| IssueError::Unavailable(error.to_string()))?;
        self.metrics.count_jwt_svid();
        Ok(svid)
    }

    /// Whose it is, and the time by the servers' clocks.
    fn entitled(&self, request: &SvidRequest) -> Result<(SpiffeId, Timestamp), IssueError> {
        let (applied, now) = (self.replica.state(), self.replica.log_time());
        let state = &applied.state;
        self.check_switch(state, now)?;
        if let Some(reason) = clock_problems::issuing_stands(state) {
            return Err(IssueError::Unavailable(reason));
        }
        let cluster = state.cluster().ok_or_else(|| IssueError::Unavailable("this datacenter has not begun".into()))?;
        let token: &Arc<Token> = state
            .acl()
            .token(request.accessor, now)
            .ok_or_else(|| IssueError::denied(format!("token {} has ended", request.accessor)))?;
        if state.is_stale(token, now, self.token_staleness_max) {
            return Err(IssueError::denied(TOKEN_IS_STALE));
        }
        let subject =
            SpiffeId::service(cluster.trust_domain.clone(), cluster.datacenter.clone(), request.service.clone());
        state.authorizer(token).may_be(&subject.path).map_err(|lacks| IssueError::denied(lacks.of(token.accessor)))?;
        // As the log has it for leaves.
        let within = request.service.namespace();
        if !state.has_namespace(within) {
            return Err(match state.namespace(within) {
                Some(_) => IssueError::denied(format!("namespace `{within}` is deleted")),
                None => IssueError::namespace_not_found(within),
            });
        }
        Ok((subject, state.clock().by_clocks(now)))
    }
}
