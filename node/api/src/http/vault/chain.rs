//! The certificates above a leaf as cert-manager takes them: one line without a branch, up to a root.

use carrack_authority::{
    key::Der,
    root::Root,
    x509::{CertificateError, CertificateFacts},
};

/// What is served with a leaf, as far as it leads to a root of the bundle, and that root; `None`: it leads to none.
///
/// While a bridge leads to the former root, that one ends the line: cert-manager writes it to `ca.crt`, where it verifies the leaves of
/// before the rotation and those of after it.
pub(super) fn up_to_root(served: &[Der], bundle: &[impl AsRef<Root>]) -> Result<Option<Vec<Der>>, CertificateError> {
    let read =
        |root: &Root| Ok((CertificateFacts::read(root.made.certificate.as_bytes())?, root.made.certificate.clone()));
    let roots = bundle.iter().map(|root| read(root.as_ref())).collect::<Result<Vec<_>, CertificateError>>()?;
    let mut line = None;
    for (position, certificate) in served.iter().enumerate() {
        let facts = CertificateFacts::read(certificate.as_bytes())?;
        let is_above = |root: &CertificateFacts| root.subject == facts.issuer && root.key_id == facts.authority_key_id;
        if let Some((_, root)) = roots.iter().find(|(root, _)| is_above(root)) {
            line = Some(served[..=position].iter().chain([root]).cloned().collect());
        }
    }
    Ok(line)
}
