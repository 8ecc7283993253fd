//! Converts an agent's report of the roots that it uses.

use std::collections::BTreeSet;

use bytes::Bytes;
use carrack_authority::{
    id::KeyId,
    roots::party::{LoadedTrust, REPORTED_ISSUERS_MAX, REPORTED_ROOTS_MAX},
};

use crate::agent;

pub fn loaded_trust_to_wire(trust: &LoadedTrust, presented_issuers: &BTreeSet<KeyId>) -> agent::LoadedTrust {
    let encode = |roots: &BTreeSet<KeyId>| roots.iter().map(|root| Bytes::copy_from_slice(&root.0)).collect();

    agent::LoadedTrust {
        trusted_by_all: encode(&trust.trusted_by_all),
        trusted_by_any: encode(&trust.trusted_by_any),
        presented: encode(&trust.presented),
        renewed: trust.renewed.as_ref().map(encode).unwrap_or_default(),
        authorizes: trust.authorizes,
        presented_issuers: encode(presented_issuers),
    }
}

/// Returns `None` if the report has an invalid root ID, or too many roots.
pub fn loaded_trust_from_wire(trust: &agent::LoadedTrust) -> Option<LoadedTrust> {
    Some(LoadedTrust {
        trusted_by_all: decode_roots(&trust.trusted_by_all)?,
        trusted_by_any: decode_roots(&trust.trusted_by_any)?,
        presented: decode_roots(&trust.presented)?,
        renewed: Some(decode_roots(&trust.renewed)?),
        authorizes: trust.authorizes,
    })
}

/// Returns `None` if the report has an invalid issuer ID, or too many issuers.
pub fn presented_issuers_from_wire(trust: &agent::LoadedTrust) -> Option<BTreeSet<KeyId>> {
    decode_ids(&trust.presented_issuers, REPORTED_ISSUERS_MAX)
}

fn decode_roots(ids: &[Bytes]) -> Option<BTreeSet<KeyId>> {
    decode_ids(ids, REPORTED_ROOTS_MAX)
}

fn decode_ids(ids: &[Bytes], limit: usize) -> Option<BTreeSet<KeyId>> {
    if ids.len() > limit {
        return None;
    }
    ids.iter().map(|id| id.as_ref().try_into().ok().map(KeyId)).collect()
}
