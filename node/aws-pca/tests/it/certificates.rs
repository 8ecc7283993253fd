//! Tests of signing: the fields of issued CA certificates, and idempotency.

use std::{
    sync::OnceLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use carrack_aws_pca::{KeyAlgorithm, PathLength};
use rcgen::{CertificateParams, DnType, KeyPair, SanType};
use x509_parser::{
    pem::{Pem, parse_x509_pem},
    prelude::{GeneralName, ParsedExtension},
};

use crate::{alone::alone, service::Service};

/// A date in whole seconds, as certificates have them, the same for the whole test.
#[expect(clippy::disallowed_methods, reason = "the double compares dates with the real time")]
pub(crate) fn in_days(days: u64) -> SystemTime {
    static TODAY: OnceLock<u64> = OnceLock::new();
    let today = TODAY.get_or_init(|| {
        SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is before 1970").as_secs() / 86400
    });
    UNIX_EPOCH + Duration::from_secs((today + days) * 86400)
}

/// The certificate fields that the tests check.
pub(crate) struct Facts {
    pub(crate) subject: String,
    pub(crate) path_length: Option<u32>,
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
    uris: Vec<String>,
    key_id: Vec<u8>,
    issuer_key_id: Option<Vec<u8>>,
    pem: String,
}

impl Facts {
    pub(crate) fn of(text: &str) -> Self {
        let pem = read(text);
        let certificate = pem.parse_x509().expect("invalid certificate");
        let at = |seconds: i64| UNIX_EPOCH + Duration::from_secs(seconds.try_into().expect("the date is before 1970"));
        let mut facts = Self {
            subject: certificate.subject().to_string(),
            path_length: None,
            not_before: at(certificate.validity().not_before.timestamp()),
            not_after: at(certificate.validity().not_after.timestamp()),
            uris: Vec::new(),
            key_id: Vec::new(),
            issuer_key_id: None,
            pem: text.into(),
        };

        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::BasicConstraints(constraints) => {
                    assert!(constraints.ca && extension.critical);
                    facts.path_length = constraints.path_len_constraint;
                }
                ParsedExtension::SubjectKeyIdentifier(id) => facts.key_id = id.0.to_vec(),
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    facts.issuer_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                ParsedExtension::SubjectAlternativeName(names) => {
                    let uris = names.general_names.iter().filter_map(|name| match name {
                        GeneralName::URI(uri) => Some((*uri).to_owned()),
                        _ => None,
                    });
                    facts.uris.extend(uris);
                }
                _ => {}
            }
        }
        facts
    }

    pub(crate) fn is_signed_by(&self, issuer: &str) -> bool {
        let child = read(&self.pem);
        let parent = read(issuer);
        let child = child.parse_x509().expect("invalid certificate");
        let parent = parent.parse_x509().expect("invalid issuer certificate");

        let key = aws_lc_rs::signature::UnparsedPublicKey::new(
            &aws_lc_rs::signature::ECDSA_P256_SHA256_ASN1,
            &parent.public_key().subject_public_key.data,
        );
        child.issuer() == parent.subject()
            && key.verify(child.tbs_certificate.as_ref(), &child.signature_value.data).is_ok()
    }
}

fn read(pem: &str) -> Pem {
    parse_x509_pem(pem.as_bytes()).expect("invalid PEM").1
}

/// Builds a CA's CSR with a new key.
pub(crate) fn csr(common_name: &str, uri: &str) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.subject_alt_names = vec![SanType::URI(uri.try_into().expect("a URI is ASCII"))];

    let key = KeyPair::generate().expect("failed to generate a key");
    params.serialize_request(&key).and_then(|csr| csr.pem()).expect("failed to encode the CSR")
}

#[test]
fn signed_ca_has_the_requested_names_and_path_length() {
    alone("certificates::signed_ca_has_the_requested_names_and_path_length", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let arn = client.create_root("r", KeyAlgorithm::EcP256, "a.example", in_days(100)).await.unwrap();
        let root = client.certificate(&arn).await.unwrap().pem;
        let csr = csr("issuer of dc1", "spiffe://a.example");

        for (path_length, expected) in [(PathLength::Zero, 0), (PathLength::One, 1)] {
            let signed = client.sign(&arn, &csr, path_length, Some(in_days(1)), in_days(9), "issuer").await.unwrap();
            let facts = Facts::of(&signed);
            assert!(facts.is_signed_by(&root));
            assert_eq!((facts.not_before, facts.not_after), (in_days(1), in_days(9)));
            assert_eq!((facts.path_length, facts.subject.as_str()), (Some(expected), "CN=issuer of dc1"));
            assert_eq!(facts.uris, ["spiffe://a.example"]);
            assert_eq!(facts.issuer_key_id.unwrap(), Facts::of(&root).key_id);
        }
    });
}

#[test]
fn signing_is_idempotent_per_csr() {
    alone("certificates::signing_is_idempotent_per_csr", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let arn = client.create_root("r", KeyAlgorithm::EcP256, "a.example", in_days(100)).await.unwrap();
        let before = service.account().cas[&arn].signed();
        let one = csr("one", "spiffe://a.example");
        let other = csr("other", "spiffe://a.example");
        let sign = async |csr: &str, days| {
            client.sign(&arn, csr, PathLength::Zero, None, in_days(days), "issuer").await.unwrap()
        };

        // The retry requests a later expiry, as a restarted server would.
        let first = sign(&one, 9).await;
        assert_eq!(sign(&one, 10).await, first);
        assert_ne!(sign(&other, 9).await, first);
        assert_eq!(service.account().cas[&arn].signed() - before, 2);
    });
}
