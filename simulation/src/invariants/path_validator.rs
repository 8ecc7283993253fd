//! An independent certificate path validator, written from RFC 5280 section 6.1 with a different X.509 parser than
//! carrack uses. It checks name chaining, signatures, validity periods, that every certificate above the leaf is a CA
//! that may sign certificates, and path length constraints, including the trust anchor's.

use aws_lc_rs::signature;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::crypto::verifiers::once;

/// The reason why no valid certificate path exists.
pub(super) type PathError = String;

/// Validates `chain` (leaf first) against the trust anchors at the Unix time `now`, in seconds.
pub(super) fn validate(chain: &[&[u8]], anchors: &[&[u8]], now: i64) -> Result<(), PathError> {
    let chain = chain.iter().map(|der| parse(der)).collect::<Result<Vec<_>, _>>()?;
    let anchors = anchors.iter().map(|der| parse(der)).collect::<Result<Vec<_>, _>>()?;
    let Some(top) = chain.last() else { return Err("the chain is empty".into()) };

    let mut last_error = format!("no trust anchor has the subject {}", top.issuer());
    // A valid path may reach a trust anchor before the end of the chain. The remaining certificates, such as a
    // cross-signed one, are for verifiers that lack this anchor.
    for (position, last) in chain.iter().enumerate() {
        for anchor in anchors.iter().filter(|anchor| anchor.subject().as_raw() == last.issuer().as_raw()) {
            let path: Vec<&X509Certificate<'_>> = chain[..=position].iter().chain(std::iter::once(anchor)).collect();
            match validate_path(&path, now) {
                Ok(()) => return Ok(()),
                Err(error) => last_error = error,
            }
        }
    }

    Err(last_error)
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, PathError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok((rest, _)) => Err(format!("a certificate has {} trailing bytes", rest.len())),
        Err(error) => Err(format!("a certificate cannot be parsed: {error}")),
    }
}

/// Validates one certificate path, which begins with the leaf and ends with the trust anchor.
fn validate_path(path: &[&X509Certificate<'_>], now: i64) -> Result<(), PathError> {
    for (depth, certificate) in path.iter().enumerate() {
        let name = certificate.subject();
        let not_before = certificate.validity().not_before.timestamp();
        let not_after = certificate.validity().not_after.timestamp();
        if now < not_before || now > not_after {
            return Err(format!("{name} is valid from {not_before} to {not_after}, but the time is {now}"));
        }

        let known = ["2.5.29.15", "2.5.29.17", "2.5.29.19", "2.5.29.37"];
        let is_unknown = |id: String| !known.contains(&id.as_str());
        if certificate
            .extensions()
            .iter()
            .any(|extension| extension.critical && is_unknown(extension.oid.to_id_string()))
        {
            return Err(format!("{name} has an unknown critical extension"));
        }

        let Some((inner, below)) = depth.checked_sub(1).map(|inner| (path[inner], &path[1..depth])) else {
            check_leaf(certificate)?;
            continue;
        };

        check_ca(certificate, below)?;
        if inner.issuer().as_raw() != certificate.subject().as_raw() {
            return Err(format!("{} does not name {name} as its issuer", inner.subject()));
        }
        check_signature(inner, certificate)?;
    }
    Ok(())
}

/// X509-SVID section 4.4: a leaf must be usable for both client and server authentication.
fn check_leaf(leaf: &X509Certificate<'_>) -> Result<(), PathError> {
    let is_ca = leaf.basic_constraints().ok().flatten().is_some_and(|extension| extension.value.ca);
    let signs = leaf.key_usage().ok().flatten().is_some_and(|extension| extension.value.key_cert_sign());
    if is_ca || signs {
        return Err("the leaf is a CA".into());
    }

    let purposes = leaf.extended_key_usage().ok().flatten().map(|extension| extension.value);
    if purposes.is_some_and(|purposes| purposes.client_auth && purposes.server_auth) {
        return Ok(());
    }
    Err("the leaf lacks the clientAuth or serverAuth extended key usage".into())
}

/// Checks a CA certificate in a path. `below` holds the CAs between it and the leaf. Self-issued CAs do not count
/// towards the path length (RFC 5280 section 6.1.4, step l).
fn check_ca(certificate: &X509Certificate<'_>, below: &[&X509Certificate<'_>]) -> Result<(), PathError> {
    let name = certificate.subject();
    let constraints = certificate.basic_constraints().ok().flatten().map(|extension| extension.value);
    let Some(constraints) = constraints.filter(|constraints| constraints.ca) else {
        return Err(format!("{name} is not a CA"));
    };
    if !certificate.key_usage().ok().flatten().is_some_and(|extension| extension.value.key_cert_sign()) {
        return Err(format!("{name} lacks the keyCertSign key usage"));
    }

    let count = below.iter().filter(|ca| ca.subject().as_raw() != ca.issuer().as_raw()).count();
    if constraints.path_len_constraint.is_some_and(|limit| count > limit as usize) {
        return Err(format!(
            "{name} has path length {:?}, but {count} CAs are below it",
            constraints.path_len_constraint
        ));
    }
    Ok(())
}

fn check_signature(certificate: &X509Certificate<'_>, signer: &X509Certificate<'_>) -> Result<(), PathError> {
    let key = signer.public_key();
    let is_p384 = key.subject_public_key.data.len() == 97;
    let algorithm: &dyn signature::VerificationAlgorithm =
        match (certificate.signature_algorithm.algorithm.to_id_string().as_str(), is_p384) {
            ("1.2.840.10045.4.3.2", false) => &signature::ECDSA_P256_SHA256_ASN1,
            ("1.2.840.10045.4.3.3", true) => &signature::ECDSA_P384_SHA384_ASN1,
            ("1.3.101.112", _) => &signature::ED25519,
            ("2.16.840.1.101.3.4.3.18", _) => &signature::ML_DSA_65,
            ("1.2.840.113549.1.1.11", _) => &signature::RSA_PKCS1_2048_8192_SHA256,
            (other, _) => return Err(format!("the signature algorithm {other} does not match the signer's key")),
        };

    let oid = certificate.signature_algorithm.algorithm.as_bytes();
    let message = certificate.tbs_certificate.as_ref();
    let signed = &*certificate.signature_value.data;
    let key = &*key.subject_public_key.data;
    once(&[oid, key, message, signed], || signature::UnparsedPublicKey::new(algorithm, key).verify(message, signed))
        .map_err(|_| format!("{} was not signed by {}", certificate.subject(), signer.subject()))
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
        KeyUsagePurpose,
    };

    use super::*;

    /// A time at which all certificates in these tests are valid.
    const NOW: i64 = 1_767_225_600;

    type Authority = CertifiedIssuer<'static, KeyPair>;

    fn params(name: &str, constraints: Option<BasicConstraints>) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        if let Some(constraints) = constraints {
            params.is_ca = IsCa::Ca(constraints);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        }
        params
    }

    fn root(constraints: BasicConstraints) -> Authority {
        CertifiedIssuer::self_signed(params("root", Some(constraints)), KeyPair::generate().unwrap()).unwrap()
    }

    fn below(issuer: &Authority, name: &str, constraints: BasicConstraints) -> Authority {
        CertifiedIssuer::signed_by(params(name, Some(constraints)), KeyPair::generate().unwrap(), issuer).unwrap()
    }

    fn leaf(issuer: &Authority) -> Vec<u8> {
        leaf_for(issuer, &[ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth])
    }

    fn leaf_for(issuer: &Authority, purposes: &[ExtendedKeyUsagePurpose]) -> Vec<u8> {
        let mut params = params("leaf", None);
        params.extended_key_usages = purposes.to_vec();
        params.signed_by(&KeyPair::generate().unwrap(), issuer).unwrap().der().to_vec()
    }

    #[test]
    fn rejects_a_leaf_without_both_client_and_server_auth() {
        let root = root(BasicConstraints::Unconstrained);
        let leaf = leaf_for(&root, &[ExtendedKeyUsagePurpose::ClientAuth]);
        validate(&[&leaf], &[root.der()], NOW).unwrap_err();
    }

    #[test]
    fn accepts_a_leaf_under_an_issuer_under_a_root() {
        let root = root(BasicConstraints::Constrained(1));
        let issuer = below(&root, "issuer", BasicConstraints::Constrained(0));
        validate(&[&leaf(&issuer), issuer.der()], &[root.der()], NOW).unwrap();
    }

    #[test]
    fn enforces_path_lengths_including_the_anchors() {
        let short = root(BasicConstraints::Constrained(0));
        let issuer = below(&short, "issuer", BasicConstraints::Constrained(0));
        validate(&[&leaf(&issuer), issuer.der()], &[short.der()], NOW).unwrap_err();

        let long = root(BasicConstraints::Unconstrained);
        let issuer = below(&long, "issuer", BasicConstraints::Constrained(0));
        let second = below(&issuer, "second", BasicConstraints::Constrained(0));
        validate(&[&leaf(&second), second.der(), issuer.der()], &[long.der()], NOW).unwrap_err();
    }

    #[test]
    fn rejects_another_root_of_the_same_name_and_a_time_outside_validity() {
        let one = root(BasicConstraints::Unconstrained);
        let other = root(BasicConstraints::Unconstrained);
        let leaf = leaf(&one);

        validate(&[&leaf], &[one.der()], NOW).unwrap();
        validate(&[&leaf], &[other.der()], NOW).unwrap_err();
        validate(&[&leaf], &[one.der()], 0).unwrap_err();
    }
}
