//! What is in the files: one leaf with everything that a program needs beside it, in each form that one takes.

use carrack_authority::{key::Der, spiffe::Name, time::Timestamp, x509::pem::encode_certificates};
use zeroize::Zeroizing;

use super::pkcs12::{self, Pkcs12Error};
use crate::keys::secret::SecretKey;

/// The issuers between the leaf and a root.
pub const CHAIN: &str = "chain.pem";
/// The roots to trust.
pub const ROOTS: &str = "roots.pem";

/// A leaf with its key, and the roots of the moment.
#[derive(Debug)]
pub struct Contents {
    /// Its private key.
    pub key: SecretKey,
    /// The leaf.
    pub leaf: Der,
    /// What stands between it and a root.
    pub chain: Vec<Der>,
    /// The roots to trust.
    pub roots: Vec<Der>,
    /// The last second of the leaf.
    pub not_after: Timestamp,
}

/// A file by its name. It may hold a key, and is wiped.
pub(super) type NamedFile = (String, Zeroizing<Vec<u8>>);

/// The beginning of the names of a service's files. Two services have the names of files that stand beside those of every leaf.
fn stem(service: &Name) -> String {
    let stem = service.as_str().replace('/', ".");
    if [CHAIN, ROOTS].contains(&&*format!("{stem}.pem")) { format!("{stem}.leaf") } else { stem }
}

/// The file with the leaf and its issuers.
pub fn leaf_file(service: &Name) -> String {
    format!("{}.pem", stem(service))
}

/// The file with the key.
pub fn key_file(service: &Name) -> String {
    format!("{}.key", stem(service))
}

/// A copy of a key, which is wiped as the first one is.
pub fn copy_of(key: &SecretKey) -> SecretKey {
    SecretKey::from_checked_pkcs8(key.kind(), Zeroizing::new(key.expose_pkcs8().to_vec()))
}

impl Contents {
    /// The files of a service, named as `carrack leaf get` does.
    pub(super) fn files(&self, service: &Name, password: Option<&str>) -> Result<Vec<NamedFile>, Pkcs12Error> {
        let bytes = |text: String| Zeroizing::new(text.into_bytes());
        let served = encode_certificates(std::iter::once(&self.leaf).chain(&self.chain));
        let key = self.key.to_pem();
        let combined = Zeroizing::new([key.as_bytes(), served.as_bytes()].concat());
        let mut files = vec![
            (ROOTS.to_owned(), bytes(encode_certificates(&self.roots))),
            (CHAIN.to_owned(), bytes(encode_certificates(&self.chain))),
            (leaf_file(service), bytes(served)),
            (key_file(service), Zeroizing::new(key.as_bytes().to_vec())),
            (format!("{}.combined.pem", stem(service)), combined),
        ];
        if let Some(password) = password {
            files.push((format!("{}.p12", stem(service)), pkcs12::encode(self, service, password)?));
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_service_has_the_name_of_a_file_that_every_leaf_has() {
        for (name, leaf, key) in [
            ("chain", "chain.leaf.pem", "chain.leaf.key"),
            ("roots", "roots.leaf.pem", "roots.leaf.key"),
            ("fin/chain", "fin.chain.pem", "fin.chain.key"),
            ("web", "web.pem", "web.key"),
        ] {
            let service = Name::parse_service("service", name).expect("a name");
            assert_eq!((&*leaf_file(&service), &*key_file(&service)), (leaf, key));
        }
    }
}
