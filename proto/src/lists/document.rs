//! Encodes each kind of list as a document: the byte string to which deltas and digests refer.

use std::collections::BTreeMap;

use bytes::Bytes;
use carrack_authority::{
    id::Serial,
    key::{CERTIFICATE_BYTES_MAX, Der},
    revocation::{
        REVOCATIONS_MAX,
        crl::{Crl, CrlRecord},
    },
    time::Timestamp,
    x509::crl::CRL_BYTES_MAX,
};
use prost::Message;
use sha2::{Digest as _, Sha256};

use crate::{
    agent::{CrlDocument, Revoked},
    convert::{
        agent::RevokedLeaves,
        crl::{crl_from_wire, crl_to_wire},
        wan::{MalformedMessage, der_from_wire, der_to_wire, malformed_field},
    },
};

/// Maximum size of a CRL's document, including 1 KiB for the small fields.
pub(super) const CRL_DOCUMENT_BYTES_MAX: usize = CRL_BYTES_MAX + CERTIFICATE_BYTES_MAX + 1024;
/// Maximum size of the document of revoked leaves. A secondary can have twice the usual maximum during a resync.
pub(super) const REVOKED_DOCUMENT_BYTES_MAX: usize = 3 * REVOCATIONS_MAX * (size_of::<Serial>() + size_of::<u64>());

pub(super) fn digest(document: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&Sha256::digest(document))
}

pub(super) fn encode_crl(record: &CrlRecord) -> Vec<u8> {
    CrlDocument { crl: Some(crl_to_wire(&record.crl)), issuer: record.issuer.as_ref().map(der_to_wire) }.encode_to_vec()
}

/// Returns the CRL, and the certificate of its signer if that is an issuer.
pub(super) fn decode_crl(document: &[u8]) -> Result<(Crl, Option<Der>), MalformedMessage> {
    let document = CrlDocument::decode(document).map_err(|error| malformed_field("CRL", error))?;
    let crl = document.crl.ok_or_else(|| malformed_field("CRL", "it is missing"))?;
    Ok((crl_from_wire(&crl)?, document.issuer.as_deref().map(der_from_wire)))
}

/// Keeps each expiry next to its serial number. A separate column of similar times would have no unique blocks.
pub(super) fn encode_revoked(revoked: &Revoked) -> Vec<u8> {
    let mut document = revoked.expiry_cutoff_ms.unwrap_or_default().to_be_bytes().to_vec();
    for (serial, until) in revoked.serials.iter().zip(&revoked.until_ms) {
        document.extend_from_slice(serial);
        document.extend_from_slice(&until.to_be_bytes());
    }
    document
}

pub(super) fn decode_revoked(mut document: &[u8]) -> Result<RevokedLeaves, MalformedMessage> {
    let expiry_cutoff = Timestamp(u64::from_be_bytes(take_field(&mut document)?));

    let mut leaves = Vec::new();
    while !document.is_empty() {
        let serial = Serial(take_field(&mut document)?);
        let until = Timestamp(u64::from_be_bytes(take_field(&mut document)?));
        leaves.push((serial, until));
    }

    Ok(RevokedLeaves { leaves: BTreeMap::from_iter(leaves), expiry_cutoff })
}

fn take_field<const LENGTH: usize>(document: &mut &[u8]) -> Result<[u8; LENGTH], MalformedMessage> {
    let truncated = || malformed_field("list of revoked certificates", "it is truncated");
    let (field, rest) = document.split_first_chunk().ok_or_else(truncated)?;

    *document = rest;
    Ok(*field)
}
