//! Builds the CRL file. Servers that were recovered from a backup can have older CRLs than the file, and those would
//! make revoked certificates valid again.

use std::{collections::BTreeMap, io::ErrorKind, path::Path};

use carrack_authority::x509::pem;
use x509_parser::{num_bigint::BigUint, oid_registry::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, parse_x509_crl, pem::Pem};

use super::contents::{CRLS, NamedFile};
use crate::{crl_subscriptions::CrlSet, input_file::read_bytes, log};

const FILE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Returns the file for `crls`. It keeps each CRL in `directory` that is newer than the same signer's CRL in `crls`.
pub(super) fn crl_file(directory: &Path, crls: &CrlSet) -> NamedFile {
    let path = directory.join(CRLS);
    let previous = read_bytes(&path, FILE_BYTES_MAX).unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            log::warn!("cannot read {}, so it is replaced: {error}", path.display());
        }
        Vec::new().into()
    });

    let mut previous = BTreeMap::from_iter(blocks(&previous).filter_map(|der| {
        let (signer, version) = identify(&der)?;
        Some((signer, (version, der)))
    }));

    let merged = blocks(crls.pem.as_bytes()).map(|der| {
        let newer =
            identify(&der).and_then(|(signer, new)| previous.remove(&signer).filter(|(old, _)| old.supersedes(&new)));
        pem::encode(pem::CRL, &newer.map_or(der, |(_, der)| der).into())
    });

    (CRLS.into(), merged.collect::<String>().into_bytes().into())
}

struct Version {
    number: BigUint,
    this_update: i64,
}

impl Version {
    /// Compares both fields, because a restored signer reuses numbers, and a corrected clock lowers `thisUpdate`.
    fn supersedes(&self, other: &Self) -> bool {
        self.number > other.number && self.this_update >= other.this_update
    }
}

/// Returns the PEM blocks up to the first damaged one.
fn blocks(text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    Pem::iter_from_buffer(text).map_while(Result::ok).map(|block| block.contents)
}

/// Returns a CRL's authority key identifier and its version.
fn identify(der: &[u8]) -> Option<(Vec<u8>, Version)> {
    let (_, crl) = parse_x509_crl(der).ok()?;
    let signer = crl.extensions().iter().find(|extension| extension.oid == OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER)?;
    let version = Version { number: crl.crl_number()?.clone(), this_update: crl.last_update().timestamp() };
    Some((signer.value.to_vec(), version))
}
