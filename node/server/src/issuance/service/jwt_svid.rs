//! Issues JWT-SVIDs. Requests are authorized like leaf requests, and signed with this server's own JWT key. JWT-SVIDs
//! expire within minutes, so they are not recorded in the log.

use std::{sync::Arc, time::Duration};

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    access::acl::{AccessorId, Token},
    issuance::trust::JWT_SVID_TTL_MAX,
    spiffe::{Name, SpiffeId},
    time::Timestamp,
};
use carrack_base::jwt::svid::{Claims, sign};
use carrack_keys::pool::PoolError;

use super::{IssuanceService, TOKEN_IS_STALE};
use crate::{cluster::clock_problems, issuance::jwt_keys::JwtKeys};

/// The default TTL of a JWT-SVID, which matches SPIRE's.
const DEFAULT_TTL: Duration = Duration::from_secs(300);

/// The keys and the issuer URL that this server signs JWT-SVIDs with.
pub struct JwtSvidIssuer {
    pub keys: JwtKeys,
    /// The `iss` claim: the URL at which OpenID Connect clients discover the keys. `None` omits the claim.
    pub issuer: Option<String>,
}

/// A request for a JWT-SVID.
pub struct SvidRequest {
    /// The accessor id of the caller's ACL token.
    pub accessor: AccessorId,
    pub service: Name,
    pub audiences: Vec<String>,
    /// The requested TTL. `None` selects the default.
    pub ttl: Option<Duration>,
}

/// A signed JWT-SVID.
pub struct Svid {
    pub subject: SpiffeId,
    pub text: String,
    pub expires_at: Timestamp,
}

impl IssuanceService {
    /// Signs a JWT-SVID for the service, if the token has permission to use that service's identity.
    pub async fn sign_svid(&self, svid_issuer: &JwtSvidIssuer, request: SvidRequest) -> Result<Svid, IssueError> {
        self.authorize_svid(&request)?;
        let _permit = self.admit(&self.replica.state().state)?;
        let signer = svid_issuer.keys.signer().await.map_err(|error| IssueError::Unavailable(error.to_string()))?;

        // Authorize again: publishing the first key takes seconds, and the token may have been deleted or issuing
        // halted in that time.
        let (subject, issued_at) = self.authorize_svid(&request)?;
        let expires_at = issued_at.plus(request.ttl.unwrap_or(DEFAULT_TTL).min(JWT_SVID_TTL_MAX));

        let issuer = svid_issuer.issuer.clone();
        let work = move || {
            let issuer = issuer.as_deref();
            let audiences = &*request.audiences;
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

    /// Authorizes the request. Returns the subject's SPIFFE ID and the current time according to the servers' clocks.
    fn authorize_svid(&self, request: &SvidRequest) -> Result<(SpiffeId, Timestamp), IssueError> {
        let applied = self.replica.state();
        let now = self.replica.cluster_time();
        let state = &applied.state;

        self.check_issuing_enabled(state, now)?;
        if let Some(reason) = clock_problems::issuance_blocker(state) {
            return Err(IssueError::Unavailable(reason));
        }

        let cluster = state
            .cluster()
            .identity()
            .ok_or_else(|| IssueError::Unavailable("this datacenter is not initialized yet".into()))?;
        let token: &Arc<Token> = state
            .access()
            .acl()
            .token(request.accessor, now)
            .ok_or_else(|| IssueError::denied(format!("token {} has expired or was deleted", request.accessor)))?;
        if state.is_stale(token, now, self.token_staleness_max) {
            return Err(IssueError::denied(TOKEN_IS_STALE));
        }

        let subject =
            SpiffeId::service(cluster.trust_domain.clone(), cluster.datacenter.clone(), request.service.clone());
        state
            .authorizer(token)
            .check_identity(&subject.path)
            .map_err(|denial| IssueError::denied(denial.message_for(token.accessor)))?;

        // The state machine applies the same namespace check to leaves.
        let namespace = request.service.namespace();
        if !state.access().has_namespace(namespace) {
            return Err(match state.access().namespace(namespace) {
                Some(_) => IssueError::denied(format!("namespace `{namespace}` has been deleted")),
                None => IssueError::namespace_not_found(namespace),
            });
        }

        Ok((subject, state.cluster().clock().to_wall_time(now)))
    }
}
