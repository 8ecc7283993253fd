//! The active root with its key, as it is sealed to the operator's recovery key: for the day on which every server is lost.

use axum::response::Response;
use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::{
    root::{Ca, NewRoot},
    x509::{CertificateFacts, pem},
};
use carrack_base::log;
use serde::Serialize;

use crate::http::{error::HttpError, request::context::Call};

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SealedRoot {
    #[serde(rename = "ID")]
    id: String,
    /// As `RootCert` of the CA's configuration takes it.
    root_cert: String,
    /// An age file in base64.
    sealed_key: String,
    recipient: String,
}

/// `GET /v1/carrack/ca/sealed-root`
pub(crate) async fn read(call: Call) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    let state = view.state();
    state.only_in_primary("the key of a root")?;
    let active = state.roots(Ca::Mesh).active();
    let made = &active.ok_or_else(|| HttpError::Unavailable("there is no active root yet".into()))?.made;
    let Some(sealed) = &made.sealed_key else {
        let text = format!(
            "the key of the root is in the CA provider `{}`, and its copies too: carrack has none",
            made.provider
        );
        return Err(HttpError::Conflict(text));
    };
    let Some(recipient) = &sealed.recovery else {
        let text = "the datacenter was begun with `--without-recovery`, so that only its servers can open the root's key: copies of their data \
                    directories are all that can bring it back";
        return Err(HttpError::Conflict(text.into()));
    };
    log::warn!(root = %made.id, accessor = view.caller.accessor().map(log::display), "the sealed key of the root is read");
    let answer = SealedRoot {
        id: made.id.to_string(),
        root_cert: as_supplied(made),
        sealed_key: STANDARD.encode(sealed.ciphertext.as_bytes()),
        recipient: recipient.clone(),
    };
    Ok(call.json(&answer)?.into_response())
}

/// The certificate and those above it. Of a CA that another one has signed, the root is a self-signed twin of the first of those.
fn as_supplied(root: &NewRoot) -> String {
    let key = |der: &carrack_authority::key::Der| CertificateFacts::read(der.as_bytes()).map(|facts| facts.public_key);
    let is_twin = root.chain.first().is_some_and(|above| key(above).ok() == key(&root.certificate).ok());
    let own = (!is_twin).then_some(&root.certificate);
    own.into_iter().chain(&root.chain).map(|der| pem::encode(pem::CERTIFICATE, der)).collect()
}
