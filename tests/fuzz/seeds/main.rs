//! Writes seed inputs for every fuzz target to `corpus/TARGET/`, using carrack's own encoders where it has one.

#[cfg(feature = "node")]
mod node;

use std::{error::Error, fs, path::Path, sync::Arc, time::Duration};

use carrack_authority::{
    id::Serial,
    issuance::leaf::{LeafIssuer, LeafProfile},
    key::{Der, Signer},
    spiffe::{Identity, Name, SpiffeId},
    x509::{
        CertificateAuthority, CsrLimits, RequestedName, VerifiedCsr, VerifiedIssuerCsr, build_csr,
        certificate::{IssuerProfile, RootProfile, create_root, sign_anchor, sign_issuer},
        crl::CrlContents,
        der, pem,
    },
};
use carrack_fuzz::{NOW, TestSigner, fixed_ca, trust_domain};
// `cargo fuzz` instruments this binary too, and libFuzzer defines the instrumentation's callbacks.
use libfuzzer_sys as _;
use rcgen::KeyPair;
use x509_parser::{prelude::FromDer, revocation_list::CertificateRevocationList};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const DAY: Duration = Duration::from_secs(86_400);

const POLICIES: [&str; 4] = [
    "service \"web\" { policy = \"write\" intentions = \"read\" }\nnode_prefix \"\" { policy = \"read\" }\nacl = \"read\"",
    "# a\n// b\n/* c */ namespace \"team-a\" { service_prefix \"a\\u00e9\\n\" { policy = \"deny\" } }",
    r#"{"service": {"web": [{"policy": "write"}]}, "namespace_prefix": {"": {"acl": "write"}}, "mesh": "read"}"#,
    "Kind = \"service-intentions\"\nSources = [{ Name = \"a\", Weight = -1.5, On = true }]\nText = <<-EOT\n  a\n  EOT\n",
];
const PATHS: [&str; 4] = ["/", "/v1/./a//b/../c/", "/%61dmin;x=1/%c3%A9 é", "/a/%2e%2E/..;/%2F"];

fn main() -> Result {
    let algorithms =
        [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519, &rcgen::PKCS_RSA_SHA256];
    for algorithm in algorithms {
        let generate = || KeyPair::generate_for(algorithm).map(|pair| Arc::new(TestSigner::new(pair)));
        write_hierarchy(&generate()?, &generate()?, &*generate()?)?;
    }

    let (ca, signer) = fixed_ca();
    let crl =
        CrlContents { number: 1, this_update: NOW, entries: [(Serial([9; 20]), NOW)].into() }.sign(&ca, &signer)?;
    write("crl", CertificateRevocationList::from_der(crl.as_bytes())?.1.tbs_cert_list)?;

    POLICIES.iter().try_for_each(|policy| write("hcl", policy))?;
    PATHS.iter().try_for_each(|path| write("path", path))?;
    #[cfg(feature = "node")]
    node::write_keyless_seeds()?;
    Ok(())
}

/// Writes the CSRs and certificates of a root, an issuer and a leaf.
fn write_hierarchy(root_key: &Arc<TestSigner>, issuer_key: &Arc<TestSigner>, leaf_key: &TestSigner) -> Result {
    let trust_domain = &trust_domain();
    let limits = &CsrLimits::default();
    let datacenter = &Name::parse("datacenter", "dc1")?;
    let name = &Name::parse("service", "web")?;
    let id = SpiffeId::service(trust_domain.clone(), datacenter.clone(), name.clone());
    let serial = Serial::from_random([9; 20]);
    let now = NOW;

    let issuer_csr = build_csr(&**issuer_key, &RequestedName::Issuer(trust_domain))?;
    let leaf_csr = build_csr(leaf_key, &RequestedName::Leaf(&Identity::Spiffe(id.clone())))?;
    let linkerd = Identity::LinkerdDns("web.shop.serviceaccount.identity.linkerd.cluster.local".into());
    let linkerd_csr = build_csr(leaf_key, &RequestedName::Leaf(&linkerd))?;
    for csr in [&issuer_csr, &leaf_csr, &linkerd_csr, &build_csr(leaf_key, &RequestedName::Server)?] {
        write("csr", csr.as_bytes())?;
        write("der", csr.as_bytes())?;
    }
    write("pem", pem::encode(pem::CERTIFICATE_REQUEST, &leaf_csr))?;

    let root = create_root(&**root_key, &RootProfile { trust_domain, serial, now, ttl: 3650 * DAY })?.der;
    let root_ca = CertificateAuthority::new(root.clone(), root_key.clone())?;
    let csr = &VerifiedIssuerCsr::verify(issuer_csr.as_bytes(), limits)?;
    let profile = IssuerProfile { csr, trust_domain, datacenter, server: name, serial, now, ttl: 365 * DAY };
    let issuer = sign_issuer(&root_ca, &profile)?.der;
    let csr = &VerifiedCsr::verify(leaf_csr.as_bytes(), limits)?;
    let leaf_issuer =
        LeafIssuer::new(issuer.clone(), root_ca.facts(), issuer_key.clone(), trust_domain.clone(), datacenter.clone())?;
    let leaf = leaf_issuer.sign(&LeafProfile { csr, serial, now, clocks: now, ttl: DAY })?.der;

    // Name constraints that permit the URIs of the trust domain.
    let uri = der::write(0x86, &[trust_domain.as_str().as_bytes()]);
    let constraints = [0x30, 0xa0, 0x30].into_iter().fold(uri, |inner, tag| der::write(tag, &[&inner]));
    let constrained = sign_anchor(&root_ca, trust_domain, serial, Some(constraints))?.der;

    for chain in [&[&root][..], &[&constrained], &[&leaf], &[&issuer, &root], &[&leaf, &issuer, &constrained]] {
        let joined = chain.iter().map(|der| der.as_bytes()).collect::<Vec<_>>().concat();
        write("certificate", &joined)?;
        write("der", &joined)?;
        write("pem", pem::encode_certificates(chain.iter().copied()))?;

        let content_type = |last| der::write(6, &[&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, last]]);
        let data = der::write(0x30, &[&content_type(1)]);
        let certificates = der::write(0xa0, &[&joined]);
        let signed_data = der::write(0x30, &[&[2, 1, 1, 0x31, 0], &data, &certificates, &[0x31, 0]]);
        let pkcs7 = der::write(0x30, &[&content_type(2), &der::write(0xa0, &[&signed_data])]);
        write("pem", &pkcs7)?;
        write("pem", pem::encode("PKCS7", &pkcs7.into()))?;
        // The same PKCS#7 structure, encoded with BER indefinite lengths.
        write("pem", [&[0x30, 0x80][..], &content_type(2), &[0xa0, 0x80], &signed_data, &[0; 4]].concat())?;
    }

    write("public_key", leaf_key.public_key().spki.as_bytes())?;
    write("public_key", pem::encode("PUBLIC KEY", &leaf_key.public_key().spki))?;
    write("public_key", leaf_key.pair.serialize_der())?;
    #[cfg(feature = "node")]
    node::write_jose_seeds(&root, leaf_key, &id)?;
    Ok(())
}

fn write(target: &str, seed: impl AsRef<[u8]>) -> Result {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    fs::create_dir_all(&directory)?;
    Ok(fs::write(directory.join(format!("seed-{}", Der::from(seed.as_ref()).digest())), seed)?)
}
