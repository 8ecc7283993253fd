//! Strictly parses a certificate into its fields. Proposers put these fields into commands, so that `State::apply`
//! never has to parse certificates.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time};

use super::{
    der::{DerError, Element, Reader, check_nesting, tag},
    extension::{AlternativeName, Extensions, KeyUsages, NAME_CONSTRAINTS_TEXT, NameConstraints, Purpose},
    public_key::{PublicKeyError, algorithm_text},
    signature::{self, SignatureError},
};
use crate::{
    id::{Digest, KeyId, Serial},
    key::{Der, PublicKey},
    time::Timestamp,
};

/// Maximum size of a certificate. With ML-DSA-87 keys and the longest names of a service, a leaf has about 16 KiB.
pub const CERTIFICATE_BYTES_MAX: usize = 24 * 1024;
/// Maximum DER nesting depth in a certificate.
pub const CERTIFICATE_DEPTH_MAX: usize = 16;
/// Maximum length of a key identifier: the size of a SHA-512 digest.
pub const KEY_IDENTIFIER_BYTES_MAX: usize = 64;
/// X.509 version 3 is encoded as the integer 2.
const VERSION_3: &[u8] = &[2];

/// An error while parsing or verifying a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("the certificate is {bytes} bytes long, but at most {CERTIFICATE_BYTES_MAX} are allowed")]
    TooLarge { bytes: usize },
    /// The input is not a single DER-encoded certificate.
    #[error("the certificate cannot be read: {0}")]
    Malformed(#[from] DerError),
    /// The public key is not accepted.
    #[error("the certificate's public key is refused: {0}")]
    Key(#[from] PublicKeyError),
    /// The certificate is not X.509 version 3, or has no extensions.
    #[error("the certificate is not an X.509 version 3 certificate with extensions")]
    Version,
    /// The serial number is negative or longer than 20 octets. Zero is accepted, as RFC 5280 advises, because old CAs
    /// have used it for their roots.
    #[error("the serial number of the certificate is negative or longer than 20 octets (RFC 5280 section 4.1.2.2)")]
    Serial,
    /// A validity date is not in RFC 5280 format, or is before 1970.
    #[error("the certificate's {which} date is before 1970 or is not encoded as RFC 5280 section 4.1.2.5 requires")]
    Date {
        /// The name of the invalid date: `notBefore` or `notAfter`.
        which: &'static str,
    },
    /// notAfter is earlier than notBefore.
    #[error("the certificate expires at {not_after}, before it becomes valid at {not_before}")]
    InvertedValidity { not_before: Timestamp, not_after: Timestamp },
    /// The certificate has an unrecognized critical extension, which RFC 5280 section 4.2 requires to be rejected.
    #[error("the certificate has the unsupported critical extension {identifier}")]
    UnknownCriticalExtension {
        /// The extension's OID.
        identifier: String,
    },
    /// The certificate has a SAN type that carrack never issues.
    #[error("the certificate has an unsupported subject alternative name: {name}")]
    UnexpectedName { name: AlternativeName },
    /// A key identifier is empty or longer than any hash.
    #[error(
        "a key identifier in the certificate is {bytes} octets long, but only 1 to {KEY_IDENTIFIER_BYTES_MAX} are \
         accepted"
    )]
    KeyIdLength { bytes: usize },
    /// The signature does not verify with the expected key.
    #[error("the certificate was not signed by the expected key: {0}")]
    Signature(#[from] SignatureError),
    /// The signature algorithm in the TBSCertificate differs from the outer one.
    #[error("the certificate's inner (TBSCertificate) and outer signature algorithms differ")]
    AlgorithmMismatch,
}

/// The parsed fields of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFacts {
    pub serial: Serial,
    /// The DER-encoded subject name.
    pub subject: Der,
    /// The DER-encoded issuer name.
    pub issuer: Der,
    pub public_key: PublicKey,
    /// The key ID derived from the subject key identifier.
    pub key_id: Option<KeyId>,
    /// The raw subject key identifier, or empty if there is none. Certificates signed by this key repeat it as their
    /// authority key identifier.
    pub key_identifier: Vec<u8>,
    /// The key ID derived from the authority key identifier.
    pub authority_key_id: Option<KeyId>,
    /// The first second of the validity period.
    pub not_before: Timestamp,
    /// The last second of the validity period.
    pub not_after: Timestamp,
    pub is_ca: bool,
    /// The number of CA certificates that may follow this one in a path, or `None` if unlimited.
    pub path_length: Option<u8>,
    /// The key usages, or `None` if unrestricted.
    pub key_usages: Option<KeyUsages>,
    /// The extended key usages, or empty if unrestricted.
    pub purposes: Vec<Purpose>,
    /// The URI SANs.
    pub uris: Vec<String>,
    /// The DNS SANs.
    pub dns_names: Vec<String>,
    /// The IP address SANs.
    pub ip_addresses: Vec<IpAddr>,
    /// The name constraints on certificates below this CA. webpki enforces them on each path.
    pub name_constraints: Option<NameConstraints>,
}

impl CertificateFacts {
    /// Parses a DER-encoded certificate without verifying its signature.
    pub fn read(der: &[u8]) -> Result<Self, CertificateError> {
        Certificate::read(der).map(|certificate| certificate.facts)
    }

    /// Parses a DER-encoded certificate and verifies that `key` signed it.
    pub fn read_signed_by(der: &[u8], key: &PublicKey) -> Result<Self, CertificateError> {
        let certificate = Certificate::read(der)?;
        signature::verify(key, certificate.algorithm, certificate.signed, certificate.signature)?;
        Ok(certificate.facts)
    }

    /// Returns the SHA-256 digest of the SubjectPublicKeyInfo.
    pub fn public_key_digest(&self) -> Digest {
        self.public_key.digest()
    }

    /// Returns whether the subject and the issuer are the same name.
    pub fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    /// Returns whether `now` is within the validity period.
    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        self.not_before <= now && now.floor_to_second() <= self.not_after
    }

    pub fn has_empty_subject(&self) -> bool {
        self.subject.as_bytes() == [tag::SEQUENCE, 0]
    }
}

/// Returns the certificate's signature algorithm if carrack does not accept it for any key type, or `None` otherwise.
pub(crate) fn weak_algorithm(der: &[u8]) -> Result<Option<String>, CertificateError> {
    let algorithm = Certificate::read(der)?.algorithm;
    Ok((!signature::is_accepted(algorithm)).then(|| algorithm_text(algorithm)))
}

/// A parsed certificate, with the parts that are needed to verify its signature.
struct Certificate<'a> {
    facts: CertificateFacts,
    signed: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Certificate<'a> {
    fn read(der: &'a [u8]) -> Result<Self, CertificateError> {
        if der.len() > CERTIFICATE_BYTES_MAX {
            return Err(CertificateError::TooLarge { bytes: der.len() });
        }
        check_nesting(der, CERTIFICATE_DEPTH_MAX, "certificate")?;

        let mut fields = Reader::single(der, tag::SEQUENCE, "certificate")?.inside();
        let signed = fields.expect(tag::SEQUENCE, "TBSCertificate")?;
        let algorithm = fields.expect(tag::SEQUENCE, "signature algorithm")?.content;
        let signature = fields.expect(tag::BIT_STRING, "signature")?.bit_octets("signature")?;
        fields.finish("certificate")?;

        let facts = read_tbs_certificate(signed, algorithm)?;
        Ok(Self { facts, signed: signed.whole, algorithm, signature })
    }
}

fn read_tbs_certificate(signed: Element<'_>, algorithm: &[u8]) -> Result<CertificateFacts, CertificateError> {
    let mut fields = signed.inside();
    let version = fields.optional(tag::context_constructed(0))?.ok_or(CertificateError::Version)?;
    if Reader::single(version.content, tag::INTEGER, "version")?.content != VERSION_3 {
        return Err(CertificateError::Version);
    }

    let serial = read_serial(fields.expect(tag::INTEGER, "serial number")?)?;
    if fields.expect(tag::SEQUENCE, "signature algorithm")?.content != algorithm {
        return Err(CertificateError::AlgorithmMismatch);
    }
    let issuer = Der::from(fields.expect(tag::SEQUENCE, "issuer")?.whole);
    let (not_before, not_after) = read_validity(fields.expect(tag::SEQUENCE, "validity")?)?;
    let subject = Der::from(fields.expect(tag::SEQUENCE, "subject")?.whole);
    let public_key = PublicKey::from_spki(fields.expect(tag::SEQUENCE, "public key")?.whole)?;
    let extensions = fields.optional(tag::context_constructed(3))?.ok_or(CertificateError::Version)?;
    fields.finish("TBSCertificate")?;

    let mut extensions = Extensions::read(Reader::single(extensions.content, tag::SEQUENCE, "extensions")?)?;
    let key_id = read_key_id(extensions.key_id.as_deref())?;
    let authority_key_id = read_key_id(extensions.authority_key_id.as_deref())?;
    let names = group_names_by_type(extensions.names.take().unwrap_or_default())?;
    let basic_constraints = extensions.basic_constraints.unwrap_or_default();

    let is_known = |identifier: &str| basic_constraints.is_ca && identifier == NAME_CONSTRAINTS_TEXT;
    let mut unknown =
        extensions.others.iter().filter(|(identifier, is_critical)| *is_critical && !is_known(identifier));
    if let Some((identifier, _)) = unknown.next() {
        return Err(CertificateError::UnknownCriticalExtension { identifier: identifier.clone() });
    }

    Ok(CertificateFacts {
        serial,
        subject,
        issuer,
        public_key,
        key_id,
        key_identifier: extensions.key_id.take().unwrap_or_default(),
        authority_key_id,
        not_before,
        not_after,
        is_ca: basic_constraints.is_ca,
        path_length: basic_constraints.path_length,
        key_usages: extensions.key_usages,
        purposes: extensions.purposes.take().unwrap_or_default(),
        uris: names.uris,
        dns_names: names.dns_names,
        ip_addresses: names.ip_addresses,
        name_constraints: extensions.name_constraints.as_deref().map(NameConstraints::read).transpose()?,
    })
}

pub(super) fn read_serial(element: Element<'_>) -> Result<Serial, CertificateError> {
    let octets = element.unsigned("serial number")?;
    if element.content.len() > 20 {
        return Err(CertificateError::Serial);
    }

    let mut serial = [0; 20];
    serial[20 - octets.len()..].copy_from_slice(octets);
    Ok(Serial(serial))
}

fn read_key_id(octets: Option<&[u8]>) -> Result<Option<KeyId>, CertificateError> {
    match octets {
        Some(octets) if octets.is_empty() || octets.len() > KEY_IDENTIFIER_BYTES_MAX => {
            Err(CertificateError::KeyIdLength { bytes: octets.len() })
        }
        octets => Ok(octets.map(KeyId::from_identifier)),
    }
}

#[derive(Default)]
struct SubjectAltNames {
    uris: Vec<String>,
    dns_names: Vec<String>,
    ip_addresses: Vec<IpAddr>,
}

fn group_names_by_type(names: Vec<AlternativeName>) -> Result<SubjectAltNames, CertificateError> {
    let mut grouped = SubjectAltNames::default();
    for name in names {
        match name {
            AlternativeName::Uri(uri) => grouped.uris.push(uri),
            AlternativeName::Dns(name) => grouped.dns_names.push(name),
            AlternativeName::Ip(address) => grouped.ip_addresses.push(address),
            name => return Err(CertificateError::UnexpectedName { name }),
        }
    }
    Ok(grouped)
}

fn read_validity(element: Element<'_>) -> Result<(Timestamp, Timestamp), CertificateError> {
    let mut reader = element.inside();
    let mut read = |which| read_time(reader.any()?).ok_or(CertificateError::Date { which });
    let not_before = read("notBefore")?;
    let not_after = read("notAfter")?;
    reader.finish("validity")?;

    if not_after < not_before {
        return Err(CertificateError::InvertedValidity { not_before, not_after });
    }
    Ok((not_before, not_after))
}

/// Parses a validity date: UTCTime for 1950 to 2049 and GeneralizedTime from 2050, both in UTC with whole seconds (RFC
/// 5280 section 4.1.2.5).
pub(super) fn read_time(element: Element<'_>) -> Option<Timestamp> {
    let digits = element.content.strip_suffix(b"Z")?;
    let (year, rest) = match element.tag {
        tag::UTC_TIME => {
            let (year, rest) = digits.split_at_checked(2)?;
            let year = number(year)?;
            (if year < 50 { 2000 + year } else { 1900 + year }, rest)
        }
        tag::GENERALIZED_TIME => {
            let (year, rest) = digits.split_at_checked(4)?;
            (number(year).filter(|year| *year >= 2050)?, rest)
        }
        _ => return None,
    };

    let fields: Vec<u8> = rest.chunks(2).map(|pair| number(pair)?.try_into().ok()).collect::<Option<_>>()?;
    let [month, day, hour, minute, second] = fields.as_slice() else { return None };
    let date = Date::from_calendar_date(i32::from(year), Month::try_from(*month).ok()?, *day).ok()?;
    let time = Time::from_hms(*hour, *minute, *second).ok()?;

    let date_time: OffsetDateTime = PrimitiveDateTime::new(date, time).assume_utc();
    let seconds = u64::try_from(date_time.unix_timestamp()).ok()?;
    Some(Timestamp::from_seconds(seconds))
}

fn number(digits: &[u8]) -> Option<u16> {
    let is_full = digits.len() >= 2 && digits.iter().all(u8::is_ascii_digit);
    is_full.then(|| digits.iter().fold(0, |number, digit| number * 10 + u16::from(digit - b'0')))
}
