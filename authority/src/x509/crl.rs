//! Signs and strictly parses certificate revocation lists (RFC 5280 section 5). The parser accepts only carrack's own
//! profile, because a single CRL that a verifier cannot load blocks the update of all the others.

use std::{collections::BTreeMap, time::Duration};

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};

use super::{
    CertificateError, CertificateFacts, DerError, SigningError,
    der::{self, Element, Reader, tag},
    extension::KeyUsages,
    facts::{read_serial, read_time},
    signature::{self, SignatureError},
    signing::sign_revocation_list,
};
use crate::{
    id::Serial,
    key::{Der, Signer},
    time::Timestamp,
};

/// Maximum number of entries in a CRL. A full CRL and its signer's certificate fit in one request between datacenters.
pub const CRL_ENTRIES_MAX: usize = 4000;
/// Maximum size of a CRL. An entry has at most 41 bytes, and an ML-DSA-87 signature has 4,627.
pub const CRL_BYTES_MAX: usize = 176 * 1024;
/// How far `thisUpdate` is set back. A verifier whose clock is behind `thisUpdate` rejects all of the signer's leaves.
pub const CRL_BACKDATING: Duration = Duration::from_secs(24 * 3600);

/// CRL version 2 is encoded as the integer 1.
const VERSION_2: &[u8] = &[1];
const AUTHORITY_KEY_IDENTIFIER: &[u8] = &[0x55, 0x1d, 35];
const CRL_NUMBER: &[u8] = &[0x55, 0x1d, 20];

/// An error while signing or verifying a CRL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CrlError {
    #[error("the CRL cannot be read: {0}")]
    Malformed(#[from] DerError),
    #[error("the CRL does not match its signer or carrack's CRL profile: unexpected {0}")]
    Unexpected(&'static str),
    #[error("the CRL's signature is invalid: {0}")]
    Signature(#[from] SignatureError),
    #[error("the CA certificate lacks the key usage cRLSign, so verifiers would reject its CRL")]
    NotACrlSigner,
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Signing(#[from] SigningError),
}

/// The fields of a CRL that its signer's certificate does not determine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CrlContents {
    pub number: u64,
    pub this_update: Timestamp,
    /// The revocation time of each serial number.
    pub entries: BTreeMap<Serial, Timestamp>,
}

/// Checks that verifiers accept a CRL from this CA.
pub fn check_crl_signer(ca: &CertificateFacts) -> Result<(), CrlError> {
    let is_allowed = ca.key_usages.is_none_or(|usages| usages.contains(KeyUsages::REVOCATION_LIST_SIGN));
    if is_allowed { Ok(()) } else { Err(CrlError::NotACrlSigner) }
}

impl CrlContents {
    /// Signs a CRL that expires with `ca`, so that it stays valid while the key is unavailable.
    pub fn sign(&self, ca: &CertificateFacts, signer: &dyn Signer) -> Result<Der, CrlError> {
        check_crl_signer(ca)?;

        let date = |at: Timestamp| at.floor_to_second().to_date_time().ok_or(CrlError::Unexpected("date"));
        let entries = self.entries.iter().map(|(serial, at)| {
            let serial_number = SerialNumber::from_slice(&serial.0);
            Ok(RevokedCertParams {
                serial_number,
                revocation_time: date(*at)?,
                reason_code: None,
                invalidity_date: None,
            })
        });

        let template = CertificateRevocationListParams {
            this_update: date(self.this_update)?,
            next_update: date(ca.not_after)?,
            crl_number: self.number.into(),
            issuing_distribution_point: None,
            revoked_certs: entries.collect::<Result<_, CrlError>>()?,
            key_identifier_method: KeyIdMethod::PreSpecified(ca.key_identifier.clone()),
        };
        Ok(sign_revocation_list(&template, &ca.subject, signer)?.into())
    }

    /// Parses a CRL, and verifies that `ca` signed it and that it is valid until `ca` expires.
    pub fn read_signed_by(crl: &[u8], ca: &CertificateFacts) -> Result<Self, CrlError> {
        check_crl_signer(ca)?;
        require(crl.len() <= CRL_BYTES_MAX, "size")?;

        let mut parts = Reader::single(crl, tag::SEQUENCE, "CRL")?.inside();
        let signed = parts.expect(tag::SEQUENCE, "TBSCertList")?;
        let algorithm = parts.expect(tag::SEQUENCE, "signature algorithm")?.content;
        let signature = parts.expect(tag::BIT_STRING, "signature")?.bit_octets("signature")?;
        parts.finish("CRL")?;

        let mut fields = signed.inside();
        require(fields.expect(tag::INTEGER, "version")?.content == VERSION_2, "version")?;
        require(fields.expect(tag::SEQUENCE, "signature algorithm")?.content == algorithm, "signature algorithm")?;
        require(fields.expect(tag::SEQUENCE, "issuer")?.whole == ca.subject.as_bytes(), "issuer name")?;
        let this_update = read_date(&mut fields)?;
        require(read_date(&mut fields)? >= ca.not_after, "nextUpdate")?;
        let entries = fields.optional(tag::SEQUENCE)?.map(read_entries).transpose()?.unwrap_or_default();
        let number = read_extensions(fields.expect(tag::context_constructed(0), "extensions")?, ca)?;
        fields.finish("TBSCertList")?;

        signature::verify(&ca.public_key, algorithm, signed.whole, signature)?;
        Ok(Self { number, this_update, entries })
    }
}

const fn require(is_expected: bool, field: &'static str) -> Result<(), CrlError> {
    if is_expected { Ok(()) } else { Err(CrlError::Unexpected(field)) }
}

fn read_date(fields: &mut Reader<'_>) -> Result<Timestamp, CrlError> {
    read_time(fields.any()?).ok_or(CrlError::Unexpected("date"))
}

fn read_entries(list: Element<'_>) -> Result<BTreeMap<Serial, Timestamp>, CrlError> {
    let mut list = list.inside();
    let mut entries = BTreeMap::new();
    while !list.is_empty() {
        let mut entry = list.expect(tag::SEQUENCE, "CRL entry")?.inside();
        let serial = read_serial(entry.expect(tag::INTEGER, "serial number")?)?;
        require(entries.insert(serial, read_date(&mut entry)?).is_none(), "duplicate entry")?;
        entry.finish("CRL entry")?;
    }

    require(entries.len() <= CRL_ENTRIES_MAX, "number of entries")?;
    Ok(entries)
}

/// Checks that the extensions are exactly the authority key identifier and the CRL number, and returns the number.
fn read_extensions(tagged: Element<'_>, ca: &CertificateFacts) -> Result<u64, CrlError> {
    let mut extensions = Reader::single(tagged.content, tag::SEQUENCE, "extensions")?.inside();
    let mut next = |identifier: &[u8]| -> Result<&[u8], CrlError> {
        let mut extension = extensions.expect(tag::SEQUENCE, "extension")?.inside();
        require(extension.expect(tag::OBJECT_IDENTIFIER, "extension")?.content == identifier, "extension")?;
        let value = extension.expect(tag::OCTET_STRING, "extension value")?.content;
        extension.finish("extension")?;
        Ok(value)
    };

    let key_identifier = der::write(tag::SEQUENCE, &[&der::write(tag::context(0), &[&ca.key_identifier])]);
    require(next(AUTHORITY_KEY_IDENTIFIER)? == key_identifier, "authority key identifier")?;
    let number = Reader::single(next(CRL_NUMBER)?, tag::INTEGER, "CRL number")?.unsigned("CRL number")?;
    extensions.finish("extensions")?;

    require(number.len() <= size_of::<u64>(), "CRL number")?;
    Ok(number.iter().fold(0, |number, octet| number << 8 | u64::from(*octet)))
}

#[cfg(test)]
mod tests;
