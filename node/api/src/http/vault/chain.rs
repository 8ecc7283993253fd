//! Builds a leaf's CA chain in the form that cert-manager requires: a single path, without branches, that ends in a
//! root.

use carrack_authority::{
    key::Der,
    roots::root::Root,
    x509::{CertificateError, CertificateFacts},
};

/// Returns the longest prefix of the served chain that leads to a root in the trust bundle, followed by that root.
/// Returns `None` if the chain leads to no root.
///
/// While a cross-signed certificate leads to the previous root, the chain ends in that root. cert-manager writes it to
/// `ca.crt`, where it verifies certificates issued both before and after the rotation.
pub(super) fn chain_to_root(served: &[Der], bundle: &[impl AsRef<Root>]) -> Result<Option<Vec<Der>>, CertificateError> {
    let read = |root: &Root| {
        Ok((CertificateFacts::read(root.material.certificate.as_bytes())?, root.material.certificate.clone()))
    };
    let roots = bundle.iter().map(|root| read(root.as_ref())).collect::<Result<Vec<_>, CertificateError>>()?;

    let mut chain = None;
    for (position, certificate) in served.iter().enumerate() {
        let facts = CertificateFacts::read(certificate.as_bytes())?;
        let is_issuer = |root: &CertificateFacts| root.subject == facts.issuer && root.key_id == facts.authority_key_id;
        if let Some((_, root)) = roots.iter().find(|(root, _)| is_issuer(root)) {
            chain = Some(served[..=position].iter().chain([root]).cloned().collect());
        }
    }

    Ok(chain)
}
