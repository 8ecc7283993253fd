//! Builds the contents of the certificate files: the leaf, its key, its chain and the roots, in each supported format.

use carrack_authority::{key::Der, spiffe::Name, time::Timestamp, x509::pem::encode_certificates};
use zeroize::Zeroizing;

use super::pkcs12::{self, Pkcs12Error};
use crate::keys::secret::SecretKey;

/// Name of the file with the intermediate certificates between the leaf and a root.
pub const CHAIN: &str = "chain.pem";
/// Name of the file with the trusted roots.
pub const ROOTS: &str = "roots.pem";
/// Name of the file with the CRLs of all roots and issuers.
pub const CRLS: &str = "crl.pem";

/// A leaf certificate with its private key, its chain and the current trusted roots.
#[derive(Debug)]
pub struct LeafFileContents {
    pub key: SecretKey,
    pub leaf: Der,
    /// The intermediate certificates between the leaf and a root.
    pub chain: Vec<Der>,
    pub roots: Vec<Der>,
    /// The expiry time of the leaf (inclusive).
    pub not_after: Timestamp,
}

/// A file name and the file's contents. The contents are zeroized on drop, because they may include a private key.
pub(super) type NamedFile = (String, Zeroizing<Vec<u8>>);

/// Returns the base name of a service's files. Services named `chain` or `roots` get the suffix `.leaf`, so that their
/// files do not collide with `chain.pem` and `roots.pem`.
fn stem(service: &Name) -> String {
    let stem = service.as_str().replace('/', ".");
    if [CHAIN, ROOTS].contains(&&*format!("{stem}.pem")) { format!("{stem}.leaf") } else { stem }
}

/// Returns the name of the file with the service's leaf certificate and its chain.
pub fn leaf_file(service: &Name) -> String {
    format!("{}.pem", stem(service))
}

/// Returns the name of the file with the service's private key.
pub fn key_file(service: &Name) -> String {
    format!("{}.key", stem(service))
}

/// Clones a private key. The clone is also zeroized on drop.
pub fn clone_key(key: &SecretKey) -> SecretKey {
    SecretKey::from_checked_pkcs8(key.kind(), Zeroizing::new(key.expose_pkcs8().to_vec()))
}

impl LeafFileContents {
    /// Encodes a service's files, with the same names that `carrack leaf get` uses.
    pub(super) fn files(&self, service: &Name, password: Option<&str>) -> Result<Vec<NamedFile>, Pkcs12Error> {
        let bytes = |text: String| Zeroizing::new(text.into_bytes());
        let leaf_with_chain = encode_certificates(std::iter::once(&self.leaf).chain(&self.chain));
        let key = self.key.to_pem();
        let combined = Zeroizing::new([key.as_bytes(), leaf_with_chain.as_bytes()].concat());

        let mut files = vec![
            (ROOTS.to_owned(), bytes(encode_certificates(&self.roots))),
            (CHAIN.to_owned(), bytes(encode_certificates(&self.chain))),
            (leaf_file(service), bytes(leaf_with_chain)),
            (key_file(service), Zeroizing::new(key.as_bytes().to_vec())),
            (format!("{}.combined.pem", stem(service)), combined),
        ];
        if let Some(password) = password {
            files.push(self.pkcs12_file(service, password)?);
        }

        Ok(files)
    }

    pub fn pkcs12_file(&self, service: &Name, password: &str) -> Result<NamedFile, Pkcs12Error> {
        Ok((format!("{}.p12", stem(service)), pkcs12::encode(self, service, password)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_files_do_not_collide_with_the_chain_and_roots_files() {
        for (name, leaf, key) in [
            ("chain", "chain.leaf.pem", "chain.leaf.key"),
            ("roots", "roots.leaf.pem", "roots.leaf.key"),
            ("fin/chain", "fin.chain.pem", "fin.chain.key"),
            ("web", "web.pem", "web.key"),
        ] {
            let service = Name::parse_service("service", name).expect("the service name must be valid");
            assert_eq!((&*leaf_file(&service), &*key_file(&service)), (leaf, key));
        }
    }
}
