//! Signs and stores the certificate with which the other secondaries follow a promotion without a token.

use base64::{Engine, prelude::BASE64_STANDARD};
use carrack_authority::{
    State,
    recovery::{
        command::RecoveryCommand,
        history::EpochCause,
        promotion::{PROMOTION_CERTIFICATE_TTL, PromotionCertificate},
    },
    time::Timestamp,
};
use carrack_base::keys::secret::KeyFactory;
use carrack_client::backup::{PromotionEpoch, SignedPromotion};

use crate::{
    backup::recover::UnlockedBackup,
    reconciler::StepError,
    service::{ServiceError, Session, parse_id},
};

impl UnlockedBackup {
    /// Signs a promotion with this backup's succession key. Returns `None` if the backup has none.
    pub fn certify_promotion(
        &self,
        epoch: &PromotionEpoch,
        now: Timestamp,
        keys: &dyn KeyFactory,
    ) -> Result<Option<SignedPromotion>, StepError> {
        let Some(pem) = self.secrets.succession_key.as_deref() else { return Ok(None) };
        let signer = keys.signer(&keys.import(str::from_utf8(pem)?)?)?;

        let expires_at = now.plus(PROMOTION_CERTIFICATE_TTL);
        let signature = signer.sign(&unsigned(epoch, expires_at)?.message())?;
        Ok(Some(SignedPromotion { expires_at_ms: expires_at.0, signature: BASE64_STANDARD.encode(signature) }))
    }
}

/// Returns the epoch of this primary's promotion, or `None` if it has become the primary in another way.
pub fn promotion_epoch(state: &State) -> Option<PromotionEpoch> {
    let (previous, epoch) = state.recovery().history().last_handover()?;

    (epoch.cause == EpochCause::Promotion).then(|| PromotionEpoch {
        id: epoch.id.to_string(),
        previous_id: previous.id.to_string(),
        cluster_id: epoch.cluster.to_string(),
    })
}

/// Verifies the signature of this primary's promotion, and stores it.
pub async fn store(session: &dyn Session, state: &State, signed: &SignedPromotion) -> Result<(), ServiceError> {
    let invalid = |reason: &str| {
        ServiceError::Invalid(format!(
            "cannot certify the promotion: {reason}. Reattach the other secondaries with tokens"
        ))
    };
    let (Some(epoch), Some(key)) = (promotion_epoch(state), state.recovery().primary_succession_key()) else {
        return Err(invalid("the former primary had no recovery key, or the promotion has no recorded epoch"));
    };

    let signature = BASE64_STANDARD.decode(&signed.signature).map_err(|_| invalid("Signature is not in base64"))?;
    let certificate = PromotionCertificate { signature, ..unsigned(&epoch, Timestamp(signed.expires_at_ms))? };
    if !certificate.is_valid(key, session.now()) {
        return Err(invalid(
            "the certificate has expired, or is not signed by the former primary's last succession key",
        ));
    }

    session.propose(RecoveryCommand::Certify(certificate).into()).await.map(drop)
}

fn unsigned(epoch: &PromotionEpoch, expires_at: Timestamp) -> Result<PromotionCertificate, ServiceError> {
    Ok(PromotionCertificate {
        cluster: parse_id("cluster ID", &epoch.cluster_id)?,
        epoch: parse_id("epoch ID", &epoch.id)?,
        previous: parse_id("epoch ID", &epoch.previous_id)?,
        expires_at,
        signature: Vec::new(),
    })
}
