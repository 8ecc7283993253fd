//! Roots that an operator supplies through Consul's `PrivateKey` and `RootCert` CA settings. Both are fully validated
//! before anything is changed. Error messages never quote any part of the key.

use std::{fmt, time::Duration};

use carrack_authority::{
    roots::root::NewRoot,
    text::redacted::Redacted,
    time::format_go_duration,
    x509::supplied::{SuppliedError, check_distinct_from_bundle},
};
use carrack_base::keys::{
    aws_lc::KEY_PEM_BYTES_MAX,
    secret::{KeyError, KeyFactory, SecretKey},
};
use zeroize::Zeroizing;

use super::{BuiltinProvider, ProviderError, RootRequest, certificate_error, signing};

/// The key, certificates and options that an operator supplies for the next root.
pub struct SuppliedRoot {
    /// `PrivateKey`: one unencrypted private key in PEM. Empty if none was provided.
    pub private_key: Zeroizing<String>,
    /// `RootCert`: the key's certificate, followed by its chain, in PEM. If empty, a self-signed certificate is created
    /// for the key.
    pub root_cert: String,
    /// `LeafCertTTL`: the lifetime of leaf certificates.
    pub leaf_ttl: Duration,
    /// `IntermediateCertTTL`: the lifetime of the servers' issuer certificates.
    pub intermediate_ttl: Duration,
    /// `ForceWithoutCrossSigning`: also accepts a root that will be unable to cross-sign its successor.
    pub force_without_cross_signing: bool,
}

impl fmt::Debug for SuppliedRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { root_cert, leaf_ttl, intermediate_ttl, force_without_cross_signing, .. } = self;
        f.debug_struct("SuppliedRoot")
            .field("private_key", &"...")
            .field("root_cert", root_cert)
            .field("leaf_ttl", leaf_ttl)
            .field("intermediate_ttl", intermediate_ttl)
            .field("force_without_cross_signing", force_without_cross_signing)
            .finish()
    }
}

/// The reason why a supplied root was rejected. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuppliedRootError {
    /// A certificate was supplied without a key. The message is Consul's.
    #[error("must provide a private key when providing a root cert")]
    CertificateWithoutKey,
    #[error(
        "neither PrivateKey nor RootCert has a value; omit both to generate a root, or provide a private key in PEM"
    )]
    Empty,
    #[error(
        "PrivateKey does not contain a PEM block; provide the contents of the key file, which begin with \
         `-----BEGIN PRIVATE KEY-----`, not its path"
    )]
    NoBlock,
    /// A PEM block that is not a supported private key.
    #[error(
        "PrivateKey contains a PEM block `{label}`, which is not a supported private key; provide one PRIVATE KEY, \
         EC PRIVATE KEY or RSA PRIVATE KEY block, and put certificates in RootCert"
    )]
    OtherBlock {
        /// The block's label, escaped and truncated.
        label: String,
    },
    #[error(
        "PrivateKey contains {count} private keys, but exactly one is expected; provide the key that matches the \
         first certificate in RootCert"
    )]
    SeveralKeys { count: usize },
    /// Text outside the PEM block, or an unterminated block.
    #[error(
        "line {line} of PrivateKey is outside the PEM block, or the block is not terminated correctly; provide only \
         the PEM block"
    )]
    BadLine {
        /// The line number, starting at 1.
        line: usize,
    },
    #[error(
        "PrivateKey is encrypted, and passphrases are not supported; decrypt it first, for example with `openssl \
         pkey -in FILE` (carrack encrypts the key before storing it)"
    )]
    Encrypted,
    /// The key cannot be parsed, or its type is not supported.
    #[error("PrivateKey is invalid: {0}; provide the complete PEM of one key of a supported type")]
    Key(#[from] KeyError),
    /// The certificates were rejected.
    #[error(transparent)]
    Certificates(#[from] SuppliedError),
    /// The TTL of the self-signed root is too short.
    #[error(
        "the root for PrivateKey would be valid for {} (RootCertTTL), which is less than the TTL of an issuer \
         (IntermediateCertTTL, {}) plus that of a leaf (LeafCertTTL, {}); set a longer RootCertTTL", format_go_duration(*.root_ttl), format_go_duration(*.intermediate_ttl), format_go_duration(*.leaf_ttl)
    )]
    TooShort {
        /// The configured root lifetime (`RootCertTTL`).
        root_ttl: Duration,
        /// The configured issuer lifetime (`IntermediateCertTTL`).
        intermediate_ttl: Duration,
        /// The configured leaf lifetime (`LeafCertTTL`).
        leaf_ttl: Duration,
    },
}

impl BuiltinProvider {
    /// Imports the root that an operator supplies, and seals its key. The key type in the request is ignored.
    pub fn import_root(&self, supplied: &SuppliedRoot, request: &RootRequest) -> Result<NewRoot, ProviderError> {
        let key = read_key(&*self.key_factory, supplied)?;
        let signer = self.key_factory.signer(&key).map_err(SuppliedRootError::Key)?;

        let SuppliedRoot { leaf_ttl, intermediate_ttl, .. } = *supplied;
        let (root, chain) = if is_blank(&supplied.root_cert) {
            let root_ttl = request.ttl;
            if root_ttl < intermediate_ttl.saturating_add(leaf_ttl) {
                return Err(SuppliedRootError::TooShort { root_ttl, intermediate_ttl, leaf_ttl }.into());
            }

            let root = signing::self_signed(&*signer, self.serial(), request)?;
            let bundle = request.bundle_facts().map_err(certificate_error)?;
            check_distinct_from_bundle(&root.facts, &bundle).map_err(SuppliedRootError::Certificates)?;
            (root, Vec::new())
        } else {
            let request = RootRequest { subordinate_ttls: (leaf_ttl, intermediate_ttl), ..request.clone() };
            let without_cross_signing = supplied.force_without_cross_signing;
            signing::import_signed_root(&signer, self.serial(), &supplied.root_cert, &request, without_cross_signing)?
        };

        Ok(NewRoot { chain, ..self.new_root(&key, &*signer, root, &request.seal_to)? })
    }
}

fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

/// Parses `PrivateKey`, which must contain exactly one PEM key and nothing else.
fn read_key(key_factory: &dyn KeyFactory, supplied: &SuppliedRoot) -> Result<SecretKey, SuppliedRootError> {
    let text: &str = &supplied.private_key;
    if is_blank(text) {
        let has_no_certificate = is_blank(&supplied.root_cert);
        return Err(if has_no_certificate {
            SuppliedRootError::Empty
        } else {
            SuppliedRootError::CertificateWithoutKey
        });
    }
    if text.len() > KEY_PEM_BYTES_MAX {
        return Err(KeyError::TooLarge { bytes: text.len(), bytes_max: KEY_PEM_BYTES_MAX }.into());
    }

    match count_keys(text)? {
        0 => Err(SuppliedRootError::NoBlock),
        1 => Ok(key_factory.import(text)?),
        count => Err(SuppliedRootError::SeveralKeys { count }),
    }
}

/// PEM labels of the supported private key formats.
const PRIVATE_KEY_LABELS: [&str; 3] = ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"];
/// The PEM label of the block that `openssl ecparam -genkey` writes before the key. The block is ignored, because the
/// key itself identifies its curve.
const EC_PARAMETERS_LABEL: &str = "EC PARAMETERS";
const ENCRYPTED_KEY_LABEL: &str = "ENCRYPTED PRIVATE KEY";

/// Counts the private keys in PEM text. Fails if the text contains anything else.
fn count_keys(text: &str) -> Result<usize, SuppliedRootError> {
    if !text.contains("-----BEGIN ") {
        return Err(SuppliedRootError::NoBlock);
    }

    let mut count = 0;
    let mut open_label: Option<&str> = None;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        match (open_label, boundary(line)) {
            (None, Some(("BEGIN", label))) => {
                expect_key(label)?;
                count += usize::from(PRIVATE_KEY_LABELS.contains(&label));
                open_label = Some(label);
            }
            (None, None) if line.is_empty() => {}
            (Some(label), Some(("END", end))) if label == end => open_label = None,
            // The encryption header of the legacy PEM formats (RFC 1421 section 4.6.1.1).
            (Some(_), None) if line.starts_with("Proc-Type:") && line.contains("ENCRYPTED") => {
                return Err(SuppliedRootError::Encrypted);
            }
            (Some(_), None) => {}
            _ => return Err(SuppliedRootError::BadLine { line: number }),
        }
    }

    match open_label {
        None => Ok(count),
        Some(_) => Err(SuppliedRootError::BadLine { line: text.lines().count() }),
    }
}

fn boundary(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("-----")?.strip_suffix("-----")?.split_once(' ')
}

fn expect_key(label: &str) -> Result<(), SuppliedRootError> {
    if label == ENCRYPTED_KEY_LABEL {
        return Err(SuppliedRootError::Encrypted);
    }
    if PRIVATE_KEY_LABELS.contains(&label) || label == EC_PARAMETERS_LABEL {
        return Ok(());
    }
    Err(SuppliedRootError::OtherBlock { label: Redacted::new(label).to_string() })
}

#[cfg(test)]
mod tests;
