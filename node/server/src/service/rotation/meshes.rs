//! Records an operator's confirmation that the proxies of a mesh have restarted with new trust anchors.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, State,
    id::KeyId,
    roots::mesh::{MeshConfirmation, MeshKind},
    x509::{CertificateFacts, pem},
};
use carrack_client::ca::{MeshConfirmationRequest, MeshConfirmationResponse};

use crate::service::{ServiceError, Session};

/// Runs in the primary, and returns the roots that the proxies now trust.
pub async fn confirm(
    session: &dyn Session,
    request: MeshConfirmationRequest,
) -> Result<MeshConfirmationResponse, ServiceError> {
    let MeshConfirmationRequest { mesh, anchors } = request;
    let view = session.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("the trust anchors of a mesh")?;

    let anchors = anchors.map(|text| root_ids(state, &text)).transpose()?;
    let confirmation = match (mesh.as_deref(), &anchors) {
        (Some("linkerd"), _) => MeshConfirmation::Linkerd(anchors.clone()),
        (Some("istio"), None) => MeshConfirmation::Istio,
        (Some("istio"), Some(_)) => {
            return Err(ServiceError::Invalid(
                "Anchors applies only to Linkerd, because Istio proxies receive the trust bundle from carrack".into(),
            ));
        }
        _ => return Err(ServiceError::Invalid("Mesh is missing or unknown: expected linkerd or istio".into())),
    };

    let mesh = if confirmation == MeshConfirmation::Istio { MeshKind::Istio } else { MeshKind::Linkerd };
    if anchors.is_none() && state.predates_root_revocation(mesh, session.now()) {
        return Err(ServiceError::Conflict(format!(
            "no {mesh} proxy has requested a certificate since a revoked root left the trust bundle, so the proxies \
             still trust that root. Restart all meshed pods with the current bundle, and confirm again"
        )));
    }

    let index = session.propose(Command::ConfirmMesh(confirmation)).await?.index;
    let after = session.latest_state_after(index).await;
    let roots =
        anchors.unwrap_or_else(|| after.state.roots().mesh().bundle().iter().map(|root| root.material.id).collect());
    Ok(MeshConfirmationResponse { roots: roots.iter().map(KeyId::to_string).collect() })
}

/// Returns the root ID of each certificate. A root that has left the trust bundle is identified by its key identifier.
fn root_ids(state: &State, text: &str) -> Result<BTreeSet<KeyId>, ServiceError> {
    let invalid = |error: &dyn std::error::Error| {
        ServiceError::Invalid(format!("Anchors must be Linkerd's trust anchors as PEM certificates: {error}"))
    };
    let bundle = state.roots().mesh().bundle();
    let certificates = pem::decode_certificates(text).map_err(|error| invalid(&error))?;

    let ids = certificates.iter().map(|certificate| {
        if let Some(root) = bundle.iter().find(|root| root.material.certificate == *certificate) {
            return Ok(root.material.id);
        }
        let facts = CertificateFacts::read(certificate.as_bytes()).map_err(|error| invalid(&error))?;
        if !facts.is_ca {
            return Err(ServiceError::Invalid("Anchors contains a certificate that is not a CA certificate".into()));
        }
        Ok(facts.key_id.unwrap_or(facts.public_key.id))
    });
    ids.collect()
}
