//! Measures the hardware limits of this machine: cryptography on one core, and durable appends to the disk.

use std::{fs::File, io::Write, path::Path, sync::Arc, time::Duration};

use aws_lc_rs::{
    error::Unspecified,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair, UnparsedPublicKey},
};
use carrack_authority::{
    id::Serial,
    issuance::leaf::{LeafIssuer, LeafProfile},
    key::{Der, KeyKind, Signer},
    spiffe::{Identity, Name, SpiffeId, TrustDomain},
    time::Timestamp,
    x509::{
        CertificateAuthority, CsrLimits, RequestedName, VerifiedCsr, VerifiedIssuerCsr, build_csr,
        certificate::{IssuerProfile, RootProfile, create_root, sign_issuer},
    },
};
use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};
use tokio::time::Instant;

/// How long each hardware limit (signing rate, disk sync rate) is measured.
const MEASURED_FOR: Duration = Duration::from_secs(2);
/// The size of an appended record, which is about the size of an issuance log record.
const RECORD_BYTES: usize = 450;

/// The throughput limits of this machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// CSRs verified and leaves signed in one second on one core.
    pub(crate) leaves_per_core: f64,
    /// Durable appends in one second, one record each.
    pub(crate) syncs: f64,
}

/// Measures the signing rate of one core and the sync rate of the disk. The disk test writes to `directory`.
pub(crate) fn measure(directory: &Path) -> anyhow::Result<Limits> {
    Ok(Limits { leaves_per_core: leaves()?, syncs: syncs(directory)? })
}

fn leaves() -> anyhow::Result<f64> {
    let trust_domain: TrustDomain = "bench.carrack".parse()?;
    let datacenter = Name::parse("datacenter", "dc1")?;
    let now = Timestamp::from_seconds(1_800_000_000);
    let issuer = leaf_issuer(&trust_domain, &datacenter, now)?;
    let id = SpiffeId::service(trust_domain, datacenter, Name::parse("service", "bench")?);
    let signer = signer()?;
    let csr = build_csr(&*signer, &RequestedName::Leaf(&Identity::Spiffe(id)))?;

    let started_at = Instant::now();
    let mut count = 0_u64;
    while started_at.elapsed() < MEASURED_FOR {
        let csr = VerifiedCsr::verify(csr.as_bytes(), &CsrLimits::default())?;
        let mut serial = [0; 20];
        serial[12..].copy_from_slice(&(count + 1).to_be_bytes());
        let ttl = Duration::from_secs(3600);
        issuer.sign(&LeafProfile { csr: &csr, serial: Serial::from_random(serial), now, clocks: now, ttl })?;
        count += 1;
    }
    Ok(rate(count, started_at))
}

/// Returns the microseconds of P-256 arithmetic for one certificate: with a new key, and with a CSR to verify.
pub(crate) fn cryptography_micros() -> anyhow::Result<(f64, f64)> {
    let generate = || EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING);
    let issuer = generate()?;
    let random = SystemRandom::new();
    let message = [7; RECORD_BYTES];
    let signature = issuer.sign(&random, &message)?;
    let public_key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, issuer.public_key().as_ref());

    let with_signature = |operation: &dyn Fn() -> Result<(), Unspecified>| {
        let started_at = Instant::now();
        let mut count = 0;
        while started_at.elapsed() < MEASURED_FOR / 2 {
            operation()?;
            issuer.sign(&random, &message)?;
            count += 1;
        }
        anyhow::Ok(1e6 / rate(count, started_at))
    };

    Ok((
        with_signature(&|| generate().map(drop))?,
        with_signature(&|| public_key.verify(&message, signature.as_ref()))?,
    ))
}

fn leaf_issuer(trust_domain: &TrustDomain, datacenter: &Name, now: Timestamp) -> anyhow::Result<LeafIssuer> {
    let ttl = Duration::from_secs(365 * 86_400);
    let root_signer = signer()?;
    let issuer_signer = signer()?;
    let root =
        create_root(&*root_signer, &RootProfile { trust_domain, serial: Serial::from_random([1; 20]), now, ttl })?;

    let csr = build_csr(&*issuer_signer, &RequestedName::Issuer(trust_domain))?;
    let csr = VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default())?;
    let authority = CertificateAuthority::new(root.der.clone(), root_signer)?;
    let server = Name::parse("node", "a")?;
    let serial = Serial::from_random([2; 20]);
    let profile = IssuerProfile { csr: &csr, trust_domain, datacenter, server: &server, serial, now, ttl: ttl / 2 };
    let certificate: Der = sign_issuer(&authority, &profile)?.der;
    Ok(LeafIssuer::new(certificate, &root.facts, issuer_signer, trust_domain.clone(), datacenter.clone())?)
}

fn signer() -> anyhow::Result<Arc<dyn Signer>> {
    Ok(AwsLcKeyFactory.signer(&AwsLcKeyFactory.generate(KeyKind::EcP256)?)?)
}

/// Durable appends in one second, one record each.
pub(crate) fn syncs(directory: &Path) -> anyhow::Result<f64> {
    let path = directory.join("bench-syncs");
    let mut file = File::create(&path)?;

    let started_at = Instant::now();
    let mut count = 0_u64;
    while started_at.elapsed() < MEASURED_FOR {
        file.write_all(&[7; RECORD_BYTES])?;
        file.sync_data()?;
        count += 1;
    }

    std::fs::remove_file(&path)?;
    Ok(rate(count, started_at))
}

fn rate(count: u64, started_at: Instant) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "an approximate rate is enough")]
    let count = count as f64;
    count / started_at.elapsed().as_secs_f64()
}
