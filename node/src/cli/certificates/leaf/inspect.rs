//! Parses X.509 certificates and prints their details.

use carrack_cli::{
    error::CliError,
    files::NOT_PEM,
    output::{LabeledValue, Output},
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use x509_parser::{
    error::X509Error,
    extensions::{GeneralName, ParsedExtension},
    nom,
    prelude::{ASN1Time, FromDer, X509Certificate},
    public_key::PublicKey,
};

/// The fields of an X.509 certificate, formatted for display.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Certificate {
    pub subject: String,
    /// The subject of the issuing CA.
    pub issuer: String,
    /// The serial number in colon-separated hexadecimal.
    pub serial_number: String,
    /// The subject alternative names, such as `URI:...` and `DNS:...`.
    pub names: Vec<String>,
    /// The start of the validity period.
    pub not_before: String,
    /// The end of the validity period (inclusive).
    pub not_after: String,
    /// The algorithm and size of the public key.
    pub key: String,
    /// Whether the basic constraints allow signing certificates.
    pub is_ca: bool,
    /// The path length constraint. `None` means unlimited.
    pub path_length: Option<u32>,
    /// The key usages and extended key usages.
    pub key_usage: Vec<String>,
    pub subject_key_id: Option<String>,
    /// The key ID of the issuing CA.
    pub authority_key_id: Option<String>,
    /// The SHA-256 fingerprint of the certificate.
    pub sha256: String,
}

/// The reason why the input is not exactly one DER certificate.
#[derive(Debug, thiserror::Error)]
enum DerError {
    #[error("the input is not a valid certificate: {error}")]
    Malformed { error: nom::Err<X509Error> },
    #[error("the certificate is followed by {bytes} bytes of trailing data")]
    TrailingData { bytes: usize },
}

impl Certificate {
    /// Parses every certificate in a PEM text. `source` names the input in error messages.
    pub fn read_all(source: &str, pem: &[u8]) -> Result<Vec<Self>, CliError> {
        let unusable = |reason: String| CliError::Certificate { what: source.into(), reason };

        let mut certificates = Vec::new();
        for der in CertificateDer::pem_slice_iter(pem) {
            let der = der.map_err(|_| unusable(NOT_PEM.into()))?;
            certificates.push(Self::read(&der).map_err(|error| unusable(error.to_string()))?);
        }
        if certificates.is_empty() {
            return Err(unusable("it contains no certificate in PEM format".into()));
        }
        Ok(certificates)
    }

    /// Parses one DER certificate.
    fn read(der: &[u8]) -> Result<Self, DerError> {
        let (rest, parsed) = X509Certificate::from_der(der).map_err(|error| DerError::Malformed { error })?;
        if !rest.is_empty() {
            return Err(DerError::TrailingData { bytes: rest.len() });
        }

        let mut certificate = Self {
            subject: name(&parsed.subject().to_string()),
            issuer: name(&parsed.issuer().to_string()),
            serial_number: parsed.raw_serial_as_string(),
            not_before: time(parsed.validity().not_before),
            not_after: time(parsed.validity().not_after),
            key: key(&parsed),
            sha256: hexadecimal(&Sha256::digest(der)),
            ..Self::default()
        };
        parsed.extensions().iter().for_each(|extension| certificate.add(extension.parsed_extension()));
        Ok(certificate)
    }

    fn add(&mut self, extension: &ParsedExtension<'_>) {
        match extension {
            ParsedExtension::BasicConstraints(constraints) => {
                self.is_ca = constraints.ca;
                self.path_length = constraints.path_len_constraint;
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                self.names = names.general_names.iter().map(general_name).collect();
            }
            ParsedExtension::KeyUsage(usage) => {
                self.key_usage.extend(usage.to_string().split(", ").map(str::to_owned));
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let known =
                    [(usage.server_auth, "Server Authentication"), (usage.client_auth, "Client Authentication")];
                self.key_usage.extend(known.iter().filter(|(is_set, _)| *is_set).map(|(_, usage)| (*usage).into()));
            }
            ParsedExtension::SubjectKeyIdentifier(id) => self.subject_key_id = Some(hexadecimal(id.0)),
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                self.authority_key_id = id.key_identifier.as_ref().map(|id| hexadecimal(id.0));
            }
            _ => {}
        }
    }

    /// Prints the certificate as labeled values.
    pub fn print(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let role = match (self.is_ca, self.path_length) {
            (true, None) => "CA, unlimited path length".into(),
            (true, Some(length)) => format!("CA, path length {length}"),
            (false, _) => "leaf".into(),
        };

        output.labeled_values([
            LabeledValue::new("Subject", Some(self.subject.clone())),
            LabeledValue::list("Names", self.names.clone()),
            LabeledValue::new("Role", Some(role)),
            LabeledValue::new("Issuer", Some(self.issuer.clone())),
            LabeledValue::new("Serial", Some(self.serial_number.clone())),
            LabeledValue::new("Valid from", Some(self.not_before.clone())),
            LabeledValue::new("Valid until", Some(self.not_after.clone())),
            LabeledValue::new("Key", Some(self.key.clone())),
            LabeledValue::new("Key usage", Some(self.key_usage.join(", ")).filter(|usage| !usage.is_empty())),
            LabeledValue::new("Subject key ID", self.subject_key_id.clone()),
            LabeledValue::new("Authority key ID", self.authority_key_id.clone()),
            LabeledValue::new("SHA-256", Some(self.sha256.clone())),
        ])
    }
}

fn name(text: &str) -> String {
    if text.is_empty() { "(empty)".into() } else { text.into() }
}

fn general_name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::URI(uri) => format!("URI:{uri}"),
        GeneralName::DNSName(name) => format!("DNS:{name}"),
        GeneralName::RFC822Name(name) => format!("email:{name}"),
        GeneralName::IPAddress(bytes) => format!("IP:{}", address(bytes)),
        other => other.to_string(),
    }
}

fn address(bytes: &[u8]) -> String {
    match (<[u8; 4]>::try_from(bytes), <[u8; 16]>::try_from(bytes)) {
        (Ok(bytes), _) => std::net::Ipv4Addr::from(bytes).to_string(),
        (_, Ok(bytes)) => std::net::Ipv6Addr::from(bytes).to_string(),
        _ => hexadecimal(bytes),
    }
}

fn time(time: ASN1Time) -> String {
    let format = time::format_description::well_known::Rfc3339;
    time.to_datetime().format(&format).unwrap_or_else(|_| time.to_string())
}

fn key(certificate: &X509Certificate<'_>) -> String {
    match certificate.public_key().parsed() {
        Ok(PublicKey::EC(point)) => format!("EC P-{}", point.key_size()),
        Ok(PublicKey::RSA(key)) => format!("RSA {}", key.key_size()),
        _ if certificate.public_key().algorithm.algorithm == x509_parser::oid_registry::OID_SIG_ED25519 => {
            "Ed25519".into()
        }
        _ => carrack_authority::key::PublicKey::from_spki(certificate.public_key().raw).map_or_else(
            |_| certificate.public_key().algorithm.algorithm.to_string(),
            |key| key.kind.as_str().to_uppercase(),
        ),
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn self_signed() -> rcgen::Certificate {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("failed to generate a key");

        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, "carrack root");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(1));
        params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign, rcgen::KeyUsagePurpose::CrlSign];
        let uri = "spiffe://example.org".try_into().expect("the URI is ASCII");
        params.subject_alt_names = vec![rcgen::SanType::URI(uri)];

        params.self_signed(&key).expect("failed to sign the certificate")
    }

    #[test]
    fn certificate_fields_are_formatted_for_display() {
        let certificates =
            Certificate::read_all("test", self_signed().pem().as_bytes()).expect("failed to parse the certificate");

        let [certificate] = certificates.as_slice() else { panic!("expected exactly one certificate") };
        assert_eq!(certificate.subject, "CN=carrack root");
        assert_eq!(certificate.names, ["URI:spiffe://example.org"]);
        assert_eq!((certificate.is_ca, certificate.path_length), (true, Some(1)));
        assert_eq!(certificate.key, "EC P-384");
        assert_eq!(certificate.key_usage, ["Key Cert Sign", "CRL Sign"]);
    }

    #[test]
    fn invalid_input_is_rejected_and_the_error_names_its_source() {
        let truncated = self_signed().der()[..100].to_vec();
        assert!(Certificate::read(&truncated).is_err());

        let error = Certificate::read_all("a.pem", b"nothing").expect_err("the input has no certificate");
        assert!(matches!(&error, CliError::Certificate { what, .. } if what == "a.pem"), "{error}");
    }
}
