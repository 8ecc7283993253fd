//! One CA in the fake service. It signs real certificates according to the AWS template definitions.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PublicKeyData,
};
use serde_json::{Value, json};
use time::{Duration, OffsetDateTime};

type Refusal = (&'static str, String);

/// A CA, with its key.
pub(crate) struct Authority {
    arn: String,
    pub(crate) status: String,
    pub(crate) usage_mode: &'static str,
    pub(crate) tags: Value,
    pub(crate) certificate: Option<String>,
    /// The chain of parent certificates.
    pub(crate) chain: Option<String>,
    /// The days for which it can be restored.
    pub(crate) restorable_days: Option<i64>,
    not_after: Option<OffsetDateTime>,
    configuration: Value,
    key: KeyPair,
    /// Each certificate, and the number of polls that remain until it is available.
    issued: BTreeMap<String, (String, u32)>,
}

impl Authority {
    pub(super) fn new(arn: &str, configuration: &Value, tags: &Value) -> Self {
        let algorithm = match configuration["KeyAlgorithm"].as_str() {
            Some("EC_prime256v1") => &PKCS_ECDSA_P256_SHA256,
            Some("EC_secp384r1") => &PKCS_ECDSA_P384_SHA384,
            other => panic!("the double has no key {other:?}"),
        };
        Self {
            arn: arn.into(),
            status: "CREATING".into(),
            usage_mode: "GENERAL_PURPOSE",
            tags: tags.clone(),
            certificate: None,
            chain: None,
            restorable_days: None,
            not_after: None,
            configuration: configuration.clone(),
            key: KeyPair::generate_for(algorithm).expect("failed to generate a key"),
            issued: BTreeMap::new(),
        }
    }

    pub(super) fn description(&self) -> Value {
        json!({
            "Arn": self.arn,
            "Type": "ROOT",
            "Status": self.status,
            "UsageMode": self.usage_mode,
            "CertificateAuthorityConfiguration": self.configuration,
        })
    }

    /// Completes the asynchronous key generation.
    pub(super) fn finish_creation(&mut self) {
        if self.status == "CREATING" {
            self.status = "PENDING_CERTIFICATE".into();
        }
    }

    pub(super) fn csr(&self) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name = self.name();
        params.serialize_request(&self.key).and_then(|csr| csr.pem()).expect("failed to encode the CSR")
    }

    fn name(&self) -> DistinguishedName {
        let subject = &self.configuration["Subject"];
        let mut name = DistinguishedName::new();
        for (kind, field) in [(DnType::OrganizationName, "Organization"), (DnType::CommonName, "CommonName")] {
            name.push(kind, subject[field].as_str().expect("missing subject field"));
        }
        name
    }

    pub(super) fn issue(&mut self, request: &Value, csr: &str) -> Result<String, Refusal> {
        let bad = |message: &str| Err(("InvalidArgsException", message.to_owned()));
        let template = request["TemplateArn"].as_str().unwrap_or_default();
        let template = template.strip_prefix("arn:aws:acm-pca:::template/").unwrap_or_default();
        let (constraints, required_status) = match template {
            "RootCACertificate/V1" => (BasicConstraints::Unconstrained, "PENDING_CERTIFICATE"),
            "SubordinateCACertificate_PathLen0/V1" => (BasicConstraints::Constrained(0), "ACTIVE"),
            "SubordinateCACertificate_PathLen1/V1" => (BasicConstraints::Constrained(1), "ACTIVE"),
            other => return bad(&format!("no template {other}")),
        };

        if self.status != required_status {
            return Err(("InvalidStateException", format!("the CA is {}", self.status)));
        }
        if request["SigningAlgorithm"] != self.configuration["SigningAlgorithm"] {
            return bad("the signing algorithm is not that of the key");
        }

        let not_after = date(&request["Validity"])?;
        if self.not_after.is_some_and(|ca_expiry| not_after > ca_expiry) {
            return bad("the certificate would end after the CA");
        }
        let not_before = match &request["ValidityNotBefore"] {
            Value::Null => OffsetDateTime::now_utc() - Duration::hours(1),
            value => date(value)?,
        };

        let Ok(mut csr) = CertificateSigningRequestParams::from_pem(csr) else {
            return Err(("MalformedCSRException", "the request cannot be read".into()));
        };
        csr.params.is_ca = IsCa::Ca(constraints);
        csr.params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        csr.params.key_identifier_method = key_id(&csr.public_key);
        csr.params.use_authority_key_identifier_extension = template != "RootCACertificate/V1";
        csr.params.not_before = not_before;
        csr.params.not_after = not_after;

        let mut ca_params = CertificateParams::default();
        ca_params.distinguished_name = self.name();
        ca_params.key_identifier_method = key_id(&self.key);
        let signed = csr.signed_by(&Issuer::from_params(&ca_params, &self.key)).expect("failed to sign");

        let arn = format!("{}/certificate/{}", self.arn, self.issued.len() + 1);
        self.issued.insert(arn.clone(), (signed.pem(), 1));
        Ok(arn)
    }

    pub(super) fn issued(&mut self, arn: &str) -> Result<String, Refusal> {
        match self.issued.get_mut(arn) {
            None => Err(("ResourceNotFoundException", format!("no certificate {arn}"))),
            Some((pem, 0)) => Ok(pem.clone()),
            Some((_, left)) => {
                *left -= 1;
                Err(("RequestInProgressException", "the certificate is not there yet".into()))
            }
        }
    }

    pub(super) fn import(&mut self, certificate: String) -> Result<(), Refusal> {
        if self.status != "PENDING_CERTIFICATE" {
            return Err(("InvalidStateException", format!("the CA is {}", self.status)));
        }

        let pem = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).expect("invalid PEM").1;
        let parsed = pem.parse_x509().expect("invalid certificate");
        if parsed.public_key().subject_public_key.data.as_ref() != self.key.public_key_raw() {
            return Err(("CertificateMismatchException", "the certificate is for another key".into()));
        }

        self.not_after = Some(parsed.validity().not_after.to_datetime());
        self.certificate = Some(certificate);
        self.status = "ACTIVE".into();
        Ok(())
    }

    pub(super) fn delete(&mut self, days: &Value) -> Result<(), Refusal> {
        if self.status == "ACTIVE" {
            return Err(("InvalidStateException", "disable it first".into()));
        }
        self.status = "DELETED".into();
        self.restorable_days = days.as_i64();
        Ok(())
    }

    /// How many certificates it has signed.
    pub(crate) fn signed(&self) -> usize {
        self.issued.len()
    }
}

/// AWS derives the identifier of a key itself: SHA-1 of the public key (RFC 5280 section 4.2.1.2, method 1).
fn key_id(key: &impl PublicKeyData) -> KeyIdMethod {
    KeyIdMethod::PreSpecified(digest(&SHA1_FOR_LEGACY_USE_ONLY, key.der_bytes()).as_ref().to_vec())
}

fn date(validity: &Value) -> Result<OffsetDateTime, Refusal> {
    let seconds = validity["Value"].as_i64().filter(|_| validity["Type"] == "ABSOLUTE");
    let date = seconds.and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    date.ok_or(("InvalidArgsException", "the date is not one".into()))
}
