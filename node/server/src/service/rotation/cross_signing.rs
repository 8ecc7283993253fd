//! Decides whether the active root will cross-sign the next one, and rejects a rotation that would break verifiers
//! without an agent unless the operator allows it.

use std::time::Duration;

use carrack_authority::{
    State,
    roots::{root::Root, rotation::RootSource},
    time::{Timestamp, format_go_duration},
    x509::{CertificateFacts, supplied::can_cross_sign},
};
use carrack_integrations::provider::{Providers, signing::sha1_key_id};
use carrack_ports::error_chain::format_chain;

use super::active_root;
use crate::service::{RootSession, ServiceError, ca_config::HSM};

/// Returns whether the active root will cross-sign the next one. Fails if it cannot, unless `may_skip` allows a
/// rotation without cross-signing. Returns `false` for an expired root, which cannot cross-sign.
pub fn will_cross_sign(
    state: &State,
    active: &Root,
    providers: &Providers,
    (now, leaf_ttl): (Timestamp, Duration),
    may_skip: bool,
    flag: &str,
) -> Result<bool, ServiceError> {
    let has_expired = active.material.not_after <= now;
    let provider_can_sign = providers.for_root(state, active).is_ok_and(|provider| provider.can_cross_sign());
    if !provider_can_sign && !has_expired && !may_skip {
        return Err(ServiceError::Invalid(format!(
            "the CA provider `{}` of the active root {} is unavailable, or cannot cross-sign the next root: \
             verifiers without an agent that trust only the active root would fail when the next one is activated; \
             use {flag} to rotate anyway",
            active.material.provider, active.material.id
        )));
    }

    // A cross-signed certificate expires with the root that signs it, and is never served with a leaf that outlives it.
    let expires_too_soon = active.material.not_after < now.plus(leaf_ttl);
    if expires_too_soon && !has_expired && !may_skip {
        return Err(ServiceError::Invalid(format!(
            "the active root {} expires at {}, before newly issued leaves would (LeafCertTTL is {}): no \
             cross-signed certificate could be served with those leaves, so verifiers without an agent that trust \
             only the active root would fail when the next one is activated; lower LeafCertTTL first, or use {flag} \
             to rotate anyway",
            active.material.id,
            active.material.not_after,
            format_go_duration(leaf_ttl)
        )));
    }

    let can_sign_with = |root| provider_can_sign && !expires_too_soon && can_cross_sign(root);
    if has_expired || can_sign_with(&active.material) || may_skip {
        return Ok(!has_expired && can_sign_with(&active.material));
    }

    Err(ServiceError::Invalid(format!(
        "the active root {} cannot cross-sign the next root because of its path length constraint: verifiers \
         without an agent that trust only the active root would fail when the next one is activated; use {flag} to \
         rotate anyway",
        active.material.id
    )))
}

/// Returns whether the active root's provider would cross-sign the `next` root. Some providers sign only a CSR from the
/// new root, and assign their own key identifier. Fails if the provider would not, unless `may_skip` allows a
/// rotation without cross-signing.
pub fn provider_accepts_next_root(
    state: &State,
    active: &Root,
    next: &RootSource,
    providers: &Providers,
    may_skip: bool,
    flag: &str,
) -> Result<bool, ServiceError> {
    // An HSM signs any bytes, but the other external CAs parse the key that they certify.
    let parser = state.roots().external_provider(&active.material.provider).filter(|provider| provider.kind != HSM);
    if let Some(provider) = parser.filter(|_| next.key_kind().is_post_quantum()) {
        return may_skip.then_some(false).ok_or_else(|| {
            ServiceError::Invalid(format!(
                "carrack's CA provider `{}` can neither hold nor cross-sign an ML-DSA root; first rotate to a classical \
                 root of the built-in provider `consul` with `carrack ca config`",
                provider.kind
            ))
        });
    }

    if !providers.for_root(state, active).is_ok_and(|provider| provider.needs_cross_sign_csr()) {
        return Ok(true);
    }
    let can_provide_csr = match next {
        RootSource::Generated { provider, .. } => {
            providers.by_name(state, provider).is_ok_and(|next| next.supports_cross_sign_csr())
        }
        RootSource::Supplied(root) => {
            let facts = CertificateFacts::read(root.certificate.as_bytes());
            facts.is_ok_and(|facts| facts.key_id == Some(sha1_key_id(&facts.public_key)))
        }
    };
    if can_provide_csr || may_skip {
        return Ok(can_provide_csr);
    }

    Err(ServiceError::Invalid(format!(
        "the CA provider `{}` of the active root can cross-sign only from a CSR, which the next root cannot \
         provide: verifiers without an agent that trust only the active root would fail; rotate to the provider \
         `consul` first, or use {flag} to rotate anyway",
        active.material.provider
    )))
}

/// Checks whether the active root's provider can cross-sign right now. Fails if it cannot, because the rotation would
/// stall at that step, unless `may_skip` allows a rotation without cross-signing.
pub async fn probe_cross_signing(
    session: &dyn RootSession,
    state: &State,
    may_skip: bool,
    flag: &str,
) -> Result<bool, ServiceError> {
    let active = active_root(state)?;
    let result = match session.root_keys().providers().for_root(state, active) {
        Ok(provider) => provider.check_cross_signing(active).await,
        Err(error) => Err(error),
    };

    match result {
        Ok(()) => Ok(true),
        Err(_) if may_skip => Ok(false),
        Err(error) => Err(ServiceError::Invalid(format!(
            "nothing was changed: the active root {} cannot cross-sign the next root right now, so the rotation \
             would stall (use {flag} to rotate without cross-signing; verifiers without an agent then fail): {}",
            active.material.id,
            format_chain(&error)
        ))),
    }
}
