//! Handles `POST /v1/agent/connect/authorize` on an agent, using the data that the servers sent last. The request, the
//! decision logic and the response are the same as on a server.

use std::{collections::BTreeSet, num::NonZeroU16, sync::Arc};

use axum::response::Response;
use carrack_agent::{live_traffic::Activity, state_cache::CacheLookupError};
use carrack_authority::{
    access::intention::{
        AuthorizationContext, AuthorizationResult, ClientId, DecisionBasis, IntentionsBySource, Request, RequestRules,
        ServicePort, authorize,
    },
    id::{Revision, Serial},
    revocation::Revocation,
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::{
    json_body,
    live_traffic::{Cause, Counts, Failure, Pair, Peer, Role},
};
use carrack_client::intention::AuthorizeResponse;
use carrack_http::{
    authorize::{AuthorizeRequest, federated_roots},
    error::HttpError,
    response::ResponseBuilder,
};
use tokio::time::Instant;
use uuid::Uuid;

use super::{AgentApiState, AgentRequestContext, LOOKUP_TIMEOUT, map_lookup_error};

/// The intentions and revocations that are needed to authorize a connection.
pub(crate) struct AuthorizationData {
    intentions: Arc<IntentionsBySource>,
    revoked: Arc<BTreeSet<Serial>>,
}

impl AgentApiState {
    /// Returns the data for authorizing a connection, and waits for a server if the agent has not subscribed to it yet.
    /// `secret` is the secret of a token that may read the intentions.
    pub(crate) async fn authorization_data(
        &self,
        target: &Name,
        secret: Option<Uuid>,
    ) -> Result<AuthorizationData, CacheLookupError> {
        let deadline = Instant::now() + LOOKUP_TIMEOUT;
        let intentions = self.state_cache.intentions(target, secret, deadline).await?;
        Ok(AuthorizationData { intentions, revoked: self.state_cache.revoked(deadline).await? })
    }

    /// Records the client, the target and the decision in the metrics and in the traffic report.
    pub(crate) fn record_traffic(&self, query: &AuthorizeRequest, decision: &AuthorizationResult) {
        self.metrics.count_flow(&query.client, &query.target, decision.is_allowed, 1);
        if let Some(client) = query.client.to_spiffe_id() {
            self.traffic.record(&client, &query.target, decision);
        }
    }

    /// Counts a decision in the live traffic, for a proxy that does not report its outcome itself.
    pub(crate) fn record_live_decision(
        &self,
        query: &AuthorizeRequest,
        decision: &AuthorizationResult,
        is_request: bool,
    ) {
        let mut activity = Activity { counts: Counts::for_attempt(is_request), ..Activity::default() };

        if decision.is_allowed {
            activity.counts.unobserved = 1;
            activity.last_success = Some(Instant::now());
        } else {
            let cause = denial_cause(decision.basis, is_request);

            // A cause that would deny the whole connection counts as one, because the servers add those to the requests.
            activity.counts = Counts::for_attempt(cause == Cause::DeniedRequest);
            activity.counts.add_failure(cause);
            activity.last_failure = Some(Failure::new(cause, &decision.reason, query.port.map(NonZeroU16::get)));
        }

        let peer = match &query.client {
            ClientId::Local(id) => id.into(),
            ClientId::Foreign(id) => Peer::from_id(id.clone()),
        };
        let pair = Pair { service: query.target.clone(), role: Role::Destination, peer };
        self.state_cache.live_traffic().record(pair, activity);
    }

    /// Authorizes the connection, and counts the decision. Returns `None` if no server has sent the bundle yet.
    pub(crate) fn decide(
        &self,
        query: &AuthorizeRequest,
        data: &AuthorizationData,
        request: Option<&Request>,
    ) -> Option<AuthorizationResult> {
        let decision = self.evaluate(query, data, request)?;
        self.metrics.count_decisions(decision.is_allowed, decision.basis, 1);
        Some(decision)
    }

    /// Returns the rules that decide a client's requests, or `None` if no intention matches.
    pub(crate) fn request_rules(
        &self,
        client: &ClientId,
        target: &ServicePort,
        data: &AuthorizationData,
    ) -> Option<RequestRules> {
        let default = self.state_cache.bundle()?.update.default_policy;
        RequestRules::new(data.intentions.matching(&client.source()?), client, target, default)
    }

    /// Like [`Self::decide`], but counts nothing.
    pub(crate) fn evaluate(
        &self,
        query: &AuthorizeRequest,
        data: &AuthorizationData,
        request: Option<&Request>,
    ) -> Option<AuthorizationResult> {
        let bundle = self.state_cache.bundle()?;
        let revocation = query.serial.filter(|serial| data.revoked.contains(serial)).map(|serial| Revocation {
            serial,
            until: Timestamp::EPOCH,
            // Agents receive only the serial numbers. `carrack leaf revoked` shows the reasons.
            reason: String::new(),
            revoked_at: Timestamp::EPOCH,
            created: Revision(0),
            modified: Revision(0),
        });

        let revoked_issuers = &bundle.update.revoked_issuers;
        // The servers send the issuers only while TLS verifiers accept a revoked issuer or root.
        let is_any_revoked = revoked_issuers.count() > 0 || !bundle.update.issuers.is_empty();
        let roots = match &query.client {
            ClientId::Foreign(id) => {
                federated_roots(bundle.update.federated_bundles.get(id.trust_domain()).map(String::as_str))
            }
            ClientId::Local(_) if query.depends_on_issuer(is_any_revoked) => {
                bundle.update.roots.iter().map(|root| root.material.certificate.clone()).collect()
            }
            ClientId::Local(_) => Vec::new(),
        };

        let context = AuthorizationContext {
            trust_domain: &self.identity.trust_domain,
            default: bundle.update.default_policy,
            revocation: revocation.as_ref(),
            revoked_issuers,
            revoked_keys: &bundle.update.revoked_keys,
            requires_known_issuer: is_any_revoked,
            deleted_namespace: query.deleted_namespace(|name| {
                bundle.update.deleted_namespaces.iter().any(|deleted| deleted.as_str() == name)
            }),
            roots: &roots,
            issuers: &query.issuers(|| bundle.update.issuers.iter().map(|(id, certificate)| (*id, certificate))),
            signatures: &self.signatures,
            now: self.state_cache.now(),
        };

        let intentions = query.client.source().into_iter().flat_map(|source| data.intentions.matching(&source));
        Some(authorize(intentions, &query.connection(request), &context))
    }
}

const fn denial_cause(basis: DecisionBasis, is_request: bool) -> Cause {
    match basis {
        DecisionBasis::Revoked | DecisionBasis::RevokedIssuer | DecisionBasis::Certificate => {
            Cause::CertificateRejected
        }
        DecisionBasis::L7Intention if is_request => Cause::DeniedRequest,
        DecisionBasis::TrustDomain
        | DecisionBasis::Namespace
        | DecisionBasis::NoService
        | DecisionBasis::L4Intention
        | DecisionBasis::L7Intention
        | DecisionBasis::Default => Cause::Denied,
    }
}

pub(super) async fn handle(request: AgentRequestContext) -> Result<Response, HttpError> {
    let namespace = request.namespace().await?;
    let query =
        AuthorizeRequest::new(json_body::decode(&request.body)?, &namespace, &request.api_state.identity.trust_domain)?;
    request.require(&query.required_permissions()).await?;

    let secret = request.parameters.secret.as_ref().and_then(|secret| secret.as_uuid());
    let data = request.api_state.authorization_data(&query.target, secret).await.map_err(map_lookup_error)?;
    // Check again after the wait: the agent may have been suspended, or the token may have been deleted.
    request.require(&query.required_permissions()).await?;

    query.check_client_path(|partner| {
        let is_named = query.client.source().is_some_and(|source| data.intentions.matching(&source).next().is_some());
        let bundle = || request.api_state.state_cache.bundle();
        is_named || bundle().is_some_and(|bundle| bundle.update.federated_bundles.contains_key(partner))
    })?;

    let decision = request.api_state.decide(&query, &data, None);
    let decision = decision.ok_or_else(|| {
        HttpError::Unavailable("this agent has not received the trust bundle from a server yet".into())
    })?;
    request.api_state.record_traffic(&query, &decision);
    request.api_state.record_live_decision(&query, &decision, false);

    let response = ResponseBuilder::json(&AuthorizeResponse::from(decision), request.parameters.is_pretty)?;
    Ok(response.with_cache(Some(request.age())).into_response())
}
