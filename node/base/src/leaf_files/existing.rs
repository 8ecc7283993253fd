//! Reads the certificate files that are on disk, for example from an earlier run. All functions block.

use std::{io, os::unix::fs::MetadataExt};

use carrack_authority::{
    key::Der,
    time::Timestamp,
    x509::{CertificateFacts, pem},
};

use super::{
    LeafFileSettings, WrittenRoots,
    contents::{CHAIN, CRLS, LeafFileContents, ROOTS, key_file, leaf_file},
};
use crate::{
    input_file,
    keys::{
        aws_lc::{AwsLcKeyFactory, KEY_PEM_BYTES_MAX},
        secret::{KeyFactory, SecretKey},
    },
};

/// A summary of one service's files. A damaged file counts as missing.
pub struct ExistingFiles {
    /// The name under which the servers know the program. It is stable only if the directory exists.
    pub program_name: String,
    pub leaf_expiry: Option<Timestamp>,
    leaf: Option<Der>,
    pub(super) chain: Vec<Der>,
    pub(super) roots: Option<Vec<Der>>,
    pub(super) has_key: bool,
    pub(super) has_crls: bool,
}

impl ExistingFiles {
    pub(super) fn read(settings: &LeafFileSettings) -> Self {
        let directory = &settings.directory;
        let canonical_path = directory.canonicalize().unwrap_or_else(|_| directory.clone());

        let leaf = read_certificates(settings, &leaf_file(&settings.service)).into_iter().flatten().next();
        let leaf_facts = leaf.as_ref().and_then(|leaf| CertificateFacts::read(leaf.as_bytes()).ok());

        Self {
            program_name: format!("files:{}", canonical_path.display()),
            leaf_expiry: leaf_facts.map(|facts| facts.not_after),
            leaf,
            chain: read_certificates(settings, CHAIN).unwrap_or_default(),
            roots: read_certificates(settings, ROOTS),
            has_key: directory.join(key_file(&settings.service)).exists(),
            has_crls: directory.join(CRLS).exists(),
        }
    }

    /// Returns `None` if the directory has no certificate yet.
    pub(super) fn written_roots(&self) -> Option<WrittenRoots> {
        WrittenRoots::new(self.leaf.as_ref()?, self.roots.clone().unwrap_or_default())
    }

    /// Returns the time until which the program needs new CRLs, or `None` if it has none yet.
    pub(super) fn needs_crls_until(&self) -> Option<Timestamp> {
        self.leaf_expiry.filter(|_| self.has_crls)
    }
}

/// Reads the certificate and its key, and combines them with other roots.
pub(super) fn read_contents(settings: &LeafFileSettings, roots: Vec<Der>) -> io::Result<LeafFileContents> {
    let certificates = read_certificates(settings, &leaf_file(&settings.service)).unwrap_or_default();
    let (leaf, chain) =
        certificates.split_first().ok_or_else(|| io::Error::other("the certificate is missing or damaged"))?;
    let not_after = CertificateFacts::read(leaf.as_bytes()).map_err(io::Error::other)?.not_after;

    let key = read_key(settings)?;
    Ok(LeafFileContents { key, leaf: leaf.clone(), chain: chain.to_vec(), roots, not_after })
}

fn read_certificates(settings: &LeafFileSettings, file: &str) -> Option<Vec<Der>> {
    let text = input_file::read_text_blocking(&settings.directory.join(file), pem::PEM_BYTES_MAX).ok()?;
    pem::decode_certificates(&text).ok()
}

fn read_key(settings: &LeafFileSettings) -> io::Result<SecretKey> {
    let path = settings.directory.join(key_file(&settings.service));
    let file = input_file::open(&path, KEY_PEM_BYTES_MAX)?;

    // The owner of the directory could link to another user's key, and would receive it in the PKCS#12 file.
    if file.metadata()?.uid() != settings.access.owner_uid() {
        return Err(io::Error::other("the key belongs to another user than the owner of the certificate files"));
    }

    let text = input_file::decode(&input_file::read_bytes_from(file, KEY_PEM_BYTES_MAX)?)?;
    AwsLcKeyFactory.import(&text).map_err(io::Error::other)
}
