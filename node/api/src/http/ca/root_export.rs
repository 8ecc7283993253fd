//! Exports the active root with its private key, encrypted to the operator's recovery recipient. This backup restores
//! the root if every server is lost.

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::{
    roots::root::NewRoot,
    x509::{CertificateFacts, pem},
};
use carrack_base::log;
use carrack_client::ca::SealedRoot;
use carrack_http::{error::HttpError, response::Reply};

use crate::http::request::context::RequestContext;

/// `GET /v1/carrack/ca/sealed-root`
pub(crate) async fn read(request: RequestContext) -> Reply<SealedRoot> {
    let view = request.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("the root key")?;

    let active = state.roots().mesh().active();
    let stored = &active.ok_or_else(|| HttpError::Unavailable("there is no active root yet".into()))?.material;
    let Some(sealed) = &stored.sealed_key else {
        let text = format!(
            "the root key is held by the CA provider `{}`, so carrack has no copy to export: back it up in that \
             provider",
            stored.provider
        );
        return Err(HttpError::Conflict(text));
    };
    let Some(recipient) = &sealed.recovery else {
        let text = "the datacenter was bootstrapped with `--without-recovery`, so only its servers can decrypt the root \
                    key; add a recovery key with `carrack ca recovery-key`";
        return Err(HttpError::Conflict(text.into()));
    };

    log::warn!(root = %stored.id, accessor = view.caller.accessor().map(log::display), "exporting the sealed key (encrypted private key) of the active root");
    request.json(&SealedRoot {
        id: stored.id.to_string(),
        root_cert: as_supplied(stored),
        sealed_key: STANDARD.encode(sealed.ciphertext.as_bytes()),
        recipient: recipient.clone(),
    })
}

/// Returns the root certificate and its chain as PEM, as an operator would supply them. For a root that another CA
/// signed, carrack's root certificate is a self-signed copy of the first chain certificate, and is omitted.
fn as_supplied(root: &NewRoot) -> String {
    let key = |der: &carrack_authority::key::Der| CertificateFacts::read(der.as_bytes()).map(|facts| facts.public_key);
    let is_clone = root.chain.first().is_some_and(|first| key(first).ok() == key(&root.certificate).ok());

    let own = (!is_clone).then_some(&root.certificate);
    own.into_iter().chain(&root.chain).map(|der| pem::encode(pem::CERTIFICATE, der)).collect()
}
