//! Extracts the CSR from the input file of `carrack sign`, and finds requested key usages that the certificate lacks.

use carrack_authority::x509::pem::{CERTIFICATE_REQUEST, PEM_BYTES_MAX, decode_one, label_matches};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use x509_parser::{
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, KeyUsage, ParsedExtension},
    prelude::{FromDer, X509Certificate},
};

/// A file does not contain exactly one CSR.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CsrFileError {
    #[error("the file contains no CERTIFICATE REQUEST block in PEM format, with BEGIN and END on separate lines")]
    Missing,
    #[error("the file contains several CSRs, but only one can be signed at a time: put each CSR in its own file")]
    Several,
}

/// Extracts the CSR's PEM block from a file. Nothing else is sent to the server, because many tools write the private
/// key to the same file.
pub(crate) fn extract_csr(text: &str) -> Result<String, CsrFileError> {
    let is_boundary = |line: &str, keyword: &str| {
        let label = line.trim().strip_prefix("-----").and_then(|label| label.strip_suffix("-----"));
        let label = label.and_then(|label| label.strip_prefix(keyword));
        label.is_some_and(|label| label_matches(label, CERTIFICATE_REQUEST))
    };

    let mut csr = None;
    let mut block = String::new();
    for line in text.lines() {
        if block.is_empty() && !is_boundary(line, "BEGIN ") {
            continue;
        }
        block.push_str(line.trim());
        block.push('\n');
        if is_boundary(line, "END ") {
            let block = std::mem::take(&mut block);
            if csr.get_or_insert_with(|| block.clone()) != &block {
                return Err(CsrFileError::Several);
            }
        }
    }

    csr.ok_or(CsrFileError::Missing)
}

/// Returns whether the CSR is well-formed and has no URI SAN.
pub(crate) fn lacks_uri(request: &str) -> bool {
    let Ok(der) = decode_one(request, CERTIFICATE_REQUEST, PEM_BYTES_MAX) else { return false };
    let Ok((_, request)) = X509CertificationRequest::from_der(der.as_bytes()) else { return false };

    !request.requested_extensions().into_iter().flatten().any(|extension| {
        matches!(extension, ParsedExtension::SubjectAlternativeName(names)
            if names.general_names.iter().any(|name| matches!(name, GeneralName::URI(_))))
    })
}

/// Returns the key usages that the CSR requests but the certificate lacks.
pub(crate) fn omitted_key_usages(request: &str, leaf: &str) -> Vec<String> {
    let names = |usage: &KeyUsage| usage.to_string().split(", ").map(str::to_owned).collect::<Vec<_>>();
    let requested = || {
        let der = decode_one(request, CERTIFICATE_REQUEST, PEM_BYTES_MAX).ok()?;
        let (_, request) = X509CertificationRequest::from_der(der.as_bytes()).ok()?;
        request.requested_extensions()?.find_map(|extension| match extension {
            ParsedExtension::KeyUsage(usage) => Some(names(usage)),
            _ => None,
        })
    };
    let granted = || {
        let der = CertificateDer::from_pem_slice(leaf.as_bytes()).ok()?;
        let (_, leaf) = X509Certificate::from_der(&der).ok()?;
        leaf.key_usage().ok()?.map(|usage| names(usage.value))
    };

    let granted = granted().unwrap_or_default();
    requested().into_iter().flatten().filter(|usage| !usage.is_empty() && !granted.contains(usage)).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, KeyUsagePurpose};

    use super::*;

    fn params(usages: &[KeyUsagePurpose]) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.key_usages = usages.to_vec();
        params
    }

    #[test]
    fn requested_key_usages_missing_from_the_leaf_are_listed() {
        let key = KeyPair::generate().expect("failed to generate a key");
        let requested = params(&[KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::ContentCommitment]);
        let request =
            requested.serialize_request(&key).and_then(|request| request.pem()).expect("failed to create the CSR");
        let leaf = |usages| params(usages).self_signed(&key).expect("failed to sign the certificate").pem();

        assert_eq!(omitted_key_usages(&request, &leaf(&[KeyUsagePurpose::DigitalSignature])), ["Non Repudiation"]);
        assert_eq!(omitted_key_usages(&request, &leaf(&requested.key_usages)), [""; 0]);
        assert_eq!(omitted_key_usages("none", "none"), [""; 0]);
    }

    #[test]
    fn only_a_single_csr_block_is_extracted() {
        let block =
            |body: &str| format!("-----BEGIN CERTIFICATE REQUEST-----\n{body}\n-----END CERTIFICATE REQUEST-----\n");
        let text = format!("-----BEGIN PRIVATE KEY-----\nkey\n-----END PRIVATE KEY-----\n  {}", block("a"));

        assert_eq!(extract_csr(&text), Ok(block("a")));
        assert_eq!(extract_csr(&block("a").repeat(2)), Ok(block("a")), "identical CSRs should count as one");
        assert!(
            extract_csr(&format!("{text}{}", block("b")))
                .is_err_and(|error| error.to_string().contains("several CSRs"))
        );
        assert!(extract_csr("").is_err_and(|error| error.to_string().contains("no CERTIFICATE REQUEST block")));
    }
}
