//! Builds CSRs that must never be signed, like those that an attacker with a valid token would send.

use carrack_authority::{
    key::{Der, Signer},
    spiffe::Identity,
    x509::{RequestedName, build_csr},
};
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, IsCa, SanType};

/// The number of kinds of invalid CSR.
pub(super) const KINDS: usize = 8;

/// Returns a description of the defect and an invalid CSR of the given kind. `own` is the identity that the client's
/// token authorizes.
pub(super) fn request(kind: usize, signer: &dyn Signer, services: usize, own: &Identity) -> (&'static str, Der) {
    let uri = own.to_string();
    match kind % KINDS {
        0 => ("two URI SANs", with_names(signer, &[uri.clone(), uri.replace("service-", "other-")], &[], false)),
        1 => {
            let foreign =
                uri.split_once("/ns/").map_or_else(String::new, |(_, path)| format!("spiffe://evil.example/ns/{path}"));
            ("another trust domain", with_names(signer, &[foreign], &[], false))
        }
        2 => ("a DNS SAN in addition to the URI", with_names(signer, &[uri], &["db.example"], false)),
        3 => {
            let other = format!("{}{services}", uri.trim_end_matches(|character: char| character.is_ascii_digit()));
            ("a service of another token", with_names(signer, &[other], &[], false))
        }
        4 => ("a CSR with CA:TRUE", with_names(signer, &[uri], &[], true)),
        5 => {
            let mut der = build_csr(signer, &RequestedName::Leaf(own))
                .expect("failed to build the leaf's CSR")
                .as_bytes()
                .to_vec();
            if let Some(byte) = der.get_mut(60) {
                *byte ^= 1;
            }
            ("a broken signature", Der::from(der.as_slice()))
        }
        6 => ("another datacenter", with_names(signer, &[uri.replace("/dc/dc", "/dc/dc9")], &[], false)),
        _ => {
            let der = build_csr(signer, &RequestedName::Leaf(own)).expect("failed to build the leaf's CSR");
            ("a truncated CSR", Der::from(&der.as_bytes()[..der.as_bytes().len() - 9]))
        }
    }
}

/// Builds a CSR with the given URI and DNS SANs.
pub(in crate::workloads) fn with_names(signer: &dyn Signer, uris: &[String], dns: &[&str], is_ca: bool) -> Der {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let text = |name: &str| name.to_owned().try_into().expect("a SAN is not ASCII");
    let uris = uris.iter().map(|uri| SanType::URI(text(uri)));
    params.subject_alt_names = uris.chain(dns.iter().map(|name| SanType::DnsName(text(name)))).collect();
    if is_ca {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }

    let request = params.serialize_request(&AsSigningKey(signer)).expect("failed to sign the CSR");
    Der::from(request.der().as_ref())
}

/// An adapter that lets rcgen sign with a carrack `Signer`.
struct AsSigningKey<'a>(&'a dyn Signer);

impl rcgen::PublicKeyData for AsSigningKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0.public_key().subject_public_key()
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for AsSigningKey<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.0.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}
