//! The part of an issuance that runs on the signing pool: it verifies the CSR or generates the key, authorizes the
//! request, and signs the certificate.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_agent::issue_error::{ISSUE_TIMEOUT, IssueError};
use carrack_authority::{
    State,
    id::{Digest, NodeId, Serial},
    issuance::{Grant, Holder, Issuance, leaf::LeafProfile},
    key::{Der, KeyKind, PublicKey},
    spiffe::{Identity, SpiffeId},
    time::Timestamp,
    x509::{
        authority,
        csr::{CsrError, CsrLimits, VerifiedCsr},
        leaf_name::LeafName,
    },
};
use carrack_base::keys::secret::{KeyFactory, SecretKey};
use carrack_ports::error_chain::format_chain;
use uuid::Uuid;

use super::{ActiveIssuer, IssuanceCredential, IssueRequest, RenewalLimit, dns_names};

/// The shortest lifetime that Kubernetes accepts for a pod's certificate.
const POD_LIFETIME_MIN: Duration = Duration::from_secs(3600);

/// The key and the identity to certify.
#[derive(Clone)]
pub enum LeafSubject {
    /// A DER-encoded PKCS#10 request, whose signature proves possession of the key.
    Csr(Vec<u8>),
    /// A request without a URI SAN, for this identity.
    PlainCsr(Vec<u8>, SpiffeId),
    /// A key that this server generates, so it needs no proof of possession.
    NewKey { factory: Arc<dyn KeyFactory>, kind: KeyKind, id: SpiffeId },
    /// A pod's key, whose possession Kubernetes has verified. `lifetime_max` includes the backdating.
    PodKey { key: PublicKey, id: SpiffeId, lifetime_max: Duration },
    /// The verified CSR of an ACME order. The certificate is stored in that order when it is recorded.
    AcmeOrder { csr: VerifiedCsr, order: Uuid },
}

/// Runs the same check as for the name in a CSR. A record with an invalid ID could not be decoded.
fn checked_identity(id: &SpiffeId) -> Result<Identity, IssueError> {
    id.to_string().parse().map(Identity::Spiffe).map_err(|error| IssueError::CsrRefused(CsrError::Spiffe(error)))
}

impl LeafSubject {
    fn verify_or_generate(&self) -> Result<(VerifiedCsr, Option<SecretKey>), IssueError> {
        match self {
            Self::Csr(der) => {
                Ok((VerifiedCsr::verify(der, &CsrLimits::default()).map_err(IssueError::CsrRefused)?, None))
            }
            Self::PlainCsr(der, id) => {
                checked_identity(id)?;
                Ok((VerifiedCsr::verify_for_order(der, id, &BTreeSet::new()).map_err(IssueError::CsrRefused)?, None))
            }
            Self::NewKey { factory, kind, id } => {
                let identity = checked_identity(id)?;
                let generated = factory.generate_with_signer(*kind);
                let (key, signer) = generated.map_err(|error| IssueError::Unavailable(error.to_string()))?;
                Ok((VerifiedCsr::for_local_key(&*signer, identity), Some(key)))
            }
            Self::AcmeOrder { csr, .. } => Ok((csr.clone(), None)),
            Self::PodKey { key, id, .. } => {
                Ok((VerifiedCsr::for_attested_key(key.clone(), checked_identity(id)?), None))
            }
        }
    }
}

/// A signed leaf whose record is not committed yet.
pub(super) struct SignedLeaf {
    pub(super) issuance: Issuance,
    pub(super) names: BTreeSet<LeafName>,
    pub(super) certificate: Der,
    pub(super) key: Option<SecretKey>,
}

/// Derives a leaf's default slot, the label that distinguishes one holder's leaves, from its public key. Only a leaf
/// with the same key then supersedes the leaf. 64 bits are enough to distinguish one holder's keys.
fn default_slot(public_key: &Digest) -> String {
    public_key.to_short_hex()
}

/// Verifies the request and signs the leaf. This is all of the CPU-intensive work, so it runs outside the async
/// runtime's threads.
pub(super) fn sign_leaf(
    active: &ActiveIssuer,
    (state, node): (&State, NodeId),
    request: IssueRequest,
    serial: Serial,
    now: Timestamp,
    limit: RenewalLimit,
) -> Result<SignedLeaf, IssueError> {
    let (csr, key) = request.subject.verify_or_generate()?;
    let grant = check_grant(state, node, &request.granted, csr.identity())?;

    let public_key = csr.public_key().digest();
    let slot = request.slot.filter(|slot| !slot.is_empty()).unwrap_or_else(|| default_slot(&public_key));
    let holder = Holder { id: request.holder, slot: slot.into() };
    if matches!(grant, Grant::Token(_)) {
        limit.check(state, csr.identity(), &holder, now)?;
    }

    let ttl = state.issuance().leaf_ttl_of(state.roots(), csr.identity()).min(request.ttl.unwrap_or(Duration::MAX));
    let wall_time = state.cluster().clock().to_wall_time(now);
    let ttl = match request.subject {
        LeafSubject::PodKey { lifetime_max, .. } => {
            let backdating = active.leaf_issuer.backdating(wall_time, now, ttl);
            let backdating = backdating.map_err(|error| IssueError::Unavailable(error.to_string()))?;
            ttl.min(lifetime_max.saturating_sub(backdating))
        }
        LeafSubject::Csr(_)
        | LeafSubject::PlainCsr(..)
        | LeafSubject::NewKey { .. }
        | LeafSubject::AcmeOrder { .. } => ttl,
    };

    let profile = LeafProfile { csr: &csr, serial, now, clocks: wall_time, ttl };
    let names = dns_names::select(state, &active.constraints, &csr, &grant, &request.dns_names)?;
    let signed = active.leaf_issuer.sign_with(&profile, &names).map_err(|error| match error {
        authority::IssueError::Foreign(_) | authority::IssueError::ForeignTrustDomain { .. } => {
            IssueError::InvalidRequest(format_chain(&error))
        }
        error => IssueError::Unavailable(format_chain(&error)),
    })?;

    let lifetime = signed.facts.not_after.since(signed.facts.not_before);
    if matches!(request.subject, LeafSubject::PodKey { .. }) && lifetime < POD_LIFETIME_MIN {
        return Err(IssueError::Unavailable(
            "Kubernetes requires a lifetime of one hour, but the issuer expires sooner; see `carrack ca status`".into(),
        ));
    }

    let issuance = Issuance {
        serial,
        identity: Arc::new(csr.identity().clone()),
        grant: Arc::new(grant),
        public_key,
        certificate: signed.der.digest(),
        not_before: signed.facts.not_before,
        not_after: signed.facts.not_after,
        issuer: active.id,
        holder: Arc::new(holder),
        deadline: now.plus(ISSUE_TIMEOUT),
    };
    Ok(SignedLeaf { issuance, names, certificate: signed.der, key })
}

/// Authorizes the request against the local state, to reject it early. The state machine checks again when it applies
/// the record.
fn check_grant(
    state: &State,
    node: NodeId,
    credential: &IssuanceCredential,
    identity: &Identity,
) -> Result<Grant, IssueError> {
    let token = match credential {
        // The state machine checks the agent's name and key.
        IssuanceCredential::Agent(node) => return Ok(Grant::Agent(node.clone())),
        IssuanceCredential::ServiceAccount(account) => return Ok(Grant::ServiceAccount(account.clone())),
        IssuanceCredential::Server => return Ok(Grant::Server(node)),
        IssuanceCredential::TokenReview(_, entitled) if identity != entitled => {
            return Err(IssueError::PermissionDenied {
                text: format!("CSR name does not match requested identity: csr={identity}; req={entitled}"),
                reason: None,
            });
        }
        IssuanceCredential::TokenReview(review, _) => return Ok(Grant::Review(review.clone())),
        IssuanceCredential::TokenFor(_, named) if identity != named => {
            return Err(IssueError::IdentityMismatch { requested: identity.clone(), named: named.clone() });
        }
        IssuanceCredential::Token(token) | IssuanceCredential::TokenFor(token, _) => token,
    };

    let authorizer = state.authorizer(token);
    let Identity::Spiffe(id) = identity else {
        return Err(IssueError::denied(
            "ACL token permissions for certificates apply only to SPIFFE IDs, not to DNS names",
        ));
    };
    authorizer.check_identity(&id.path).map_err(|denial| IssueError::denied(denial.message_for(token.accessor)))?;
    Ok(Grant::Token(token.accessor))
}

#[cfg(test)]
mod tests {
    use carrack_authority::spiffe::Name;
    use carrack_base::keys::aws_lc::AwsLcKeyFactory;

    use super::*;

    #[test]
    fn a_key_is_generated_only_for_an_identity_that_a_csr_could_request() {
        let name = |text| Name::parse("name", text).unwrap();
        let generate = |namespace| {
            let id =
                SpiffeId::service("example.org".parse().unwrap(), name("dc1"), name("web").within(&name(namespace)));
            LeafSubject::NewKey { factory: Arc::new(AwsLcKeyFactory), kind: KeyKind::EcP256, id }.verify_or_generate()
        };

        let (csr, key) = generate("shop").unwrap();
        assert_eq!(csr.identity().to_string(), "spiffe://example.org/ns/shop/dc/dc1/svc/web");
        assert_eq!(csr.public_key(), AwsLcKeyFactory.signer(&key.unwrap()).unwrap().public_key());
        assert!(matches!(generate("Not_A_Namespace"), Err(IssueError::CsrRefused(_))));
    }
}
