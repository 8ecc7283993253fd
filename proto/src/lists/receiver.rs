//! An agent's side of the lists: rebuilds each one from its deltas, and verifies the result.

use std::collections::BTreeMap;

use carrack_authority::{
    id::KeyId,
    key::Der,
    revocation::crl::{CRLS_MAX, Crl, CrlRecord},
    roots::root::NewRoot,
    time::Timestamp,
    x509::crl::CrlError,
};

use super::{
    DELTAS_MAX, ListError, delta,
    document::{self, CRL_DOCUMENT_BYTES_MAX, REVOKED_DOCUMENT_BYTES_MAX},
};
use crate::{
    agent::ListUpdate,
    convert::{
        agent::{BundleUpdate, RevokedLeaves},
        wan::key_id_from_wire,
    },
};

/// Maximum number of CRLs that a receiver keeps. It drops a withdrawn CRL later than the server does.
const CRL_BASES_MAX: usize = 2 * CRLS_MAX;

/// A complete list.
#[derive(Clone, Debug)]
pub enum ReceivedList {
    Crl(Crl),
    Revoked(RevokedLeaves),
}

/// The last version of each list that one stream has delivered. Unlike the lists that the agent enforces, these lack
/// the revocations that a recovered server has lost.
#[derive(Clone, Default)]
pub struct ListReceiver {
    revoked: Option<Vec<u8>>,
    crls: BTreeMap<KeyId, CrlBase>,
    roots: BTreeMap<KeyId, NewRoot>,
    expiry_cutoff: Timestamp,
}

#[derive(Clone)]
struct CrlBase {
    root: KeyId,
    not_after: Timestamp,
    document: Vec<u8>,
}

impl ListReceiver {
    /// Records the trust bundle as the server sent it, and drops the CRLs that can no longer change.
    pub fn set_bundle(&mut self, bundle: &BundleUpdate) {
        self.roots = bundle.roots.iter().map(|root| (root.material.id, root.material.clone())).collect();

        // Use the previous cutoff, because the last delta of a CRL that has just expired can follow this bundle.
        let cutoff = std::mem::replace(&mut self.expiry_cutoff, bundle.expiry_cutoff);
        self.crls.retain(|_, base| self.roots.contains_key(&base.root) && base.not_after >= cutoff);
    }

    /// Returns the list that results from an update. An error leaves the receiver unchanged.
    pub fn receive(&mut self, update: &ListUpdate) -> Result<ReceivedList, ListError> {
        if update.crl_signer.is_empty() {
            self.receive_revoked(update).map(ReceivedList::Revoked)
        } else {
            self.receive_crl(update).map(ReceivedList::Crl)
        }
    }

    fn receive_revoked(&mut self, update: &ListUpdate) -> Result<RevokedLeaves, ListError> {
        let document = rebuild(self.revoked.as_deref(), update, REVOKED_DOCUMENT_BYTES_MAX)?;
        let revoked = document::decode_revoked(&document)?;

        self.revoked = Some(document);
        Ok(revoked)
    }

    fn receive_crl(&mut self, update: &ListUpdate) -> Result<Crl, ListError> {
        let signer = key_id_from_wire("signer of a CRL", &update.crl_signer)?;
        let base = self.crls.get(&signer).map(|base| &base.document[..]);
        if base.is_none() && self.crls.len() >= CRL_BASES_MAX {
            return Err(ListError::TooLarge { limit: CRL_BASES_MAX, unit: "CRLs" });
        }

        let document = rebuild(base, update, CRL_DOCUMENT_BYTES_MAX)?;
        let (crl, issuer) = document::decode_crl(&document)?;
        if crl.signer != signer {
            return Err(CrlError::Unexpected("signer").into());
        }

        // A server verified the complete CRL before it was stored.
        if !update.deltas.is_empty() {
            self.verify(&crl, issuer)?;
        }

        self.crls.insert(signer, CrlBase { root: crl.root, not_after: crl.not_after, document });
        Ok(crl)
    }

    fn verify(&self, crl: &Crl, issuer: Option<Der>) -> Result<(), ListError> {
        let root = self.roots.get(&crl.root).ok_or(ListError::UnknownRoot(crl.root))?;
        let verified = CrlRecord::verify(root, issuer, crl.der.clone())?;
        if verified.crl == *crl { Ok(()) } else { Err(CrlError::Unexpected("signer, number or date").into()) }
    }
}

/// Returns the document that results from an update, if it has the server's digest.
fn rebuild(base: Option<&[u8]>, update: &ListUpdate, bytes_max: usize) -> Result<Vec<u8>, ListError> {
    let base = update.complete.as_deref().or(base).ok_or(ListError::MissingBase)?;
    if base.len() > bytes_max {
        return Err(ListError::TooLarge { limit: bytes_max, unit: "bytes" });
    }
    if update.deltas.len() > DELTAS_MAX {
        return Err(ListError::TooLarge { limit: DELTAS_MAX, unit: "deltas" });
    }

    let mut document = base.to_vec();
    for delta in &update.deltas {
        document = delta::apply(&document, delta, bytes_max)?;
    }

    if document::digest(&document) != update.digest {
        return Err(ListError::DigestMismatch);
    }
    Ok(document)
}
