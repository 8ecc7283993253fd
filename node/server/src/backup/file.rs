//! Writes and verifies backup files. `state.bin` consists of a header, the state records and a signature, each in
//! checksummed envelopes. docs/reference/backup-format.md describes the format and what the signature proves.

use std::io::{self, Read};

use aws_lc_rs::hmac;
use carrack_authority::{
    State,
    id::{Digest, KeyId},
    key::Signer,
    state::StateRecord,
    x509::{CertificateFacts, signature::verify_ecdsa_sha256},
};
use carrack_proto::stored::{
    self, DecodeError, HEADER_BYTES, Kind, Schema,
    backup::{BackupHead, BackupSignature},
};
use carrack_raft::{RECORDS_MAX, write_in_batches};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::{archive, error::BackupError};

/// The prefix of the authenticated message. It is not valid DER, so the signature cannot be reused in a certificate.
const DOMAIN: &[u8] = b"carrack backup v1\0";

/// Encodes a backup of `state`. `secrets` holds the plaintext of each sealed secret, which is used only as an HMAC key.
pub fn write(
    head: &BackupHead,
    state: &State,
    signer: &dyn Signer,
    secrets: &[Zeroizing<Vec<u8>>],
) -> Result<Vec<u8>, BackupError> {
    let schema = Schema::for_level(head.feature_level);
    let mut bytes = stored::encode(Kind::BackupHead, schema, head)?;
    write_in_batches(state, |records| stored::encode_with(&mut bytes, Kind::SnapshotRecords, schema, records))?;

    let digest = Digest(Sha256::digest(&bytes).into());
    let proofs: Vec<Digest> = secrets.iter().map(|secret| proof(secret, &digest)).collect();
    let signature = signer.sign(&message(&digest, &proofs)).map_err(|error| BackupError::Save(error.into()))?;
    stored::encode_with(&mut bytes, Kind::BackupSignature, schema, &BackupSignature { proofs, signature })?;

    archive::pack(metadata(head, bytes.len() as u64).to_string().as_bytes(), &bytes, head.taken_at)
}

/// A backup file whose checksums and signature are valid. The signer is not necessarily trusted.
pub struct Backup<'a> {
    archive: &'a [u8],
    pub head: BackupHead,
    /// The ID of the key that signed the backup.
    pub signer: KeyId,
    digest: Digest,
    proofs: Vec<Digest>,
}

impl<'a> Backup<'a> {
    /// Verifies a backup file. It decodes no state records, so a hostile file cannot exhaust memory.
    pub fn verify(archive: &'a [u8]) -> Result<Self, BackupError> {
        let (meta, content) = archive::unpack(archive, |state| read_content(state, &mut |_| Ok(())))?;
        let Content { head, digest, trailer: BackupSignature { proofs, signature }, bytes } = content;

        let signer = CertificateFacts::read(head.signer.as_bytes()).map_err(|_| BackupError::BadSignature)?.public_key;
        verify_ecdsa_sha256(&signer, &message(&digest, &proofs), &signature).map_err(|_| BackupError::BadSignature)?;
        if !serde_json::from_slice::<Value>(&meta).is_ok_and(|meta| meta == metadata(&head, bytes)) {
            return Err(BackupError::Damaged("meta.json does not match the signed header".into()));
        }
        Ok(Self { archive, head, signer: signer.id, digest, proofs })
    }

    /// Decodes the state in the backup.
    pub fn state(&self) -> Result<State, BackupError> {
        let mut records = Vec::new();
        let mut decode = |envelope: &[u8]| {
            records.extend(stored::decode::<Vec<StateRecord>>(Kind::SnapshotRecords, envelope)?);
            if records.len() as u64 > RECORDS_MAX {
                return Err(BackupError::TooLarge { limit: RECORDS_MAX, unit: "records" });
            }
            Ok(())
        };
        archive::unpack(self.archive, |state| read_content(state, &mut decode))?;

        let state = State::from_records(records)?;
        let head = &self.head;
        let is_same_cluster = state
            .cluster()
            .identity()
            .is_some_and(|cluster| cluster.id == head.cluster && cluster.datacenter == head.datacenter);
        let is_same_signer =
            state.roots().server().active().is_some_and(|root| root.material.certificate == head.signer);
        if !is_same_cluster || !is_same_signer || state.index() != head.index {
            return Err(BackupError::Damaged("its header does not match its records".into()));
        }
        Ok(state)
    }

    /// Returns whether the server that wrote this backup knew `secret`.
    pub fn is_authenticated_by(&self, secret: &[u8]) -> bool {
        self.proofs.contains(&proof(secret, &self.digest))
    }
}

/// The parts of `state.bin` other than its records.
struct Content {
    head: BackupHead,
    /// The digest of everything before the trailer.
    digest: Digest,
    trailer: BackupSignature,
    /// The size of `state.bin`.
    bytes: u64,
}

/// Reads `state.bin` to its end, and passes each envelope of records to `on_records`.
fn read_content(
    source: &mut dyn Read,
    on_records: &mut dyn FnMut(&[u8]) -> Result<(), BackupError>,
) -> Result<Content, BackupError> {
    let mut envelope = vec![0; HEADER_BYTES];
    source.read_exact(&mut envelope)?;
    if matches!(stored::length(&envelope), Err(DecodeError::BadMagic { .. })) {
        return Err(BackupError::OtherProduct);
    }
    read_payload(source, &mut envelope)?;
    let head = stored::decode(Kind::BackupHead, &envelope)?;

    let mut hash = Sha256::new();
    let mut bytes = 0;
    loop {
        hash.update(&envelope);
        bytes += envelope.len() as u64;

        envelope.truncate(HEADER_BYTES);
        source.read_exact(&mut envelope)?;
        read_payload(source, &mut envelope)?;
        match stored::open(Kind::SnapshotRecords, &envelope) {
            Ok(_) => on_records(&envelope)?,
            Err(DecodeError::WrongKind { .. }) => break,
            Err(error) => return Err(error.into()),
        }
    }

    let trailer = stored::decode(Kind::BackupSignature, &envelope)?;
    if source.read(&mut [0])? > 0 {
        return Err(BackupError::Damaged("state.bin continues after its signature".into()));
    }
    Ok(Content { head, digest: Digest(hash.finalize().into()), trailer, bytes: bytes + envelope.len() as u64 })
}

/// Appends the payload to an envelope that contains only its header.
fn read_payload(source: &mut dyn Read, envelope: &mut Vec<u8>) -> Result<(), BackupError> {
    let length = stored::length(envelope)?;
    source.take((length - HEADER_BYTES) as u64).read_to_end(envelope)?;
    if envelope.len() < length { Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()) } else { Ok(()) }
}

/// Returns the content of `meta.json`, with the fields of Consul's Raft snapshot metadata.
fn metadata(head: &BackupHead, size: u64) -> Value {
    json!({
        "Version": 1,
        "ID": format!("{}-{}-{}", head.term, head.index, head.taken_at.0),
        "Index": head.index,
        "Term": head.term,
        "Peers": null,
        "Configuration": { "Servers": [] },
        "ConfigurationIndex": 0,
        "Size": size,
    })
}

fn message(digest: &Digest, proofs: &[Digest]) -> Vec<u8> {
    DOMAIN.iter().chain(&digest.0).chain(proofs.iter().flat_map(|proof| &proof.0)).copied().collect()
}

fn proof(secret: &[u8], digest: &Digest) -> Digest {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &message(digest, &[]));
    Digest(tag.as_ref().try_into().expect("an HMAC-SHA256 tag has 32 bytes"))
}
