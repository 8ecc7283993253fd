//! Tests of operator-supplied keys and certificates, including the errors for invalid ones.

use carrack_authority::{
    key::{Der, KeyKind},
    roots::root::Root,
    x509::pem::decode_certificates,
};
use carrack_base::keys::aws_lc::AwsLcKeyFactory;
use expect_test::expect;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, SerialNumber,
};

use super::*;
use crate::provider::{
    CaProvider as _, CrossCertToSign,
    testing::{DAY, Fixture, NOW, below, expect_verified, facts, published, serial, trust_domain},
};

/// A corporate root CA, created outside carrack.
struct Company {
    pair: KeyPair,
    params: CertificateParams,
    pem: String,
}

fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::OrganizationName, "Example");
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // SHA-1 of the key, or any other 20 bytes: a company's identifiers are not ours.
    params.key_identifier_method = KeyIdMethod::PreSpecified(common_name.bytes().cycle().take(20).collect());
    params.serial_number = Some(SerialNumber::from_slice(&serial().0));
    params.not_before = NOW.minus(DAY).to_date_time().unwrap();
    params.not_after = NOW.plus(DAY * 3000).to_date_time().unwrap();
    params.use_authority_key_identifier_extension = true;
    params
}

impl Company {
    fn new() -> Self {
        let pair = KeyPair::generate().unwrap();
        let params = params("Example Root");
        let pem = params.self_signed(&pair).unwrap().pem();
        Self { pair, params, pem }
    }

    /// A CA for the mesh: its key, and its certificate.
    fn mesh_ca(&self, kind: KeyKind) -> (SecretKey, String) {
        let key = AwsLcKeyFactory.generate(kind).unwrap();
        let pair = KeyPair::try_from(key.expose_pkcs8()).unwrap();
        let issuer = Issuer::from_params(&self.params, &self.pair);
        let certificate = params(&format!("Example Mesh CA {kind}")).signed_by(&pair, &issuer).unwrap();
        (key, certificate.pem())
    }

    fn root(&self) -> Der {
        decode_certificates(&self.pem).unwrap().remove(0)
    }
}

fn supplied(private_key: &str, root_cert: &str) -> SuppliedRoot {
    SuppliedRoot {
        private_key: Zeroizing::new(private_key.to_owned()),
        root_cert: root_cert.to_owned(),
        leaf_ttl: DAY * 3,
        intermediate_ttl: DAY * 365,
        force_without_cross_signing: false,
    }
}

fn import(fixture: &Fixture, supplied: &SuppliedRoot) -> Result<NewRoot, ProviderError> {
    fixture.provider.import_root(supplied, &fixture.request(KeyKind::EcP256, DAY * 3650))
}

fn refusal(private_key: &str, root_cert: &str) -> String {
    import(&Fixture::new(), &supplied(private_key, root_cert)).unwrap_err().to_string()
}

fn generate_key(kind: KeyKind) -> SecretKey {
    AwsLcKeyFactory.generate(kind).unwrap()
}

#[tokio::test]
async fn corporate_intermediate_is_imported_and_cross_signs_in_both_directions() {
    let fixture = Fixture::new();
    let company = Company::new();
    let own = fixture.root(KeyKind::EcP256, DAY * 3650).await;
    let under_own = below(&fixture, &own).await;

    for kind in [KeyKind::EcP256, KeyKind::EcP384, KeyKind::Ed25519, KeyKind::Rsa2048] {
        let (key, certificate) = company.mesh_ca(kind);
        let chain = format!("{certificate}{}", company.pem);
        let imported = import(&fixture, &supplied(&key.to_pem(), &chain)).unwrap();

        let parsed = facts(&imported.certificate);
        assert_eq!((Some(imported.id), imported.key_kind, &*imported.provider), (parsed.key_id, kind, "builtin"));
        assert_eq!((imported.not_before, imported.not_after), (parsed.not_before, parsed.not_after));
        assert!(parsed.is_self_issued(), "the root must be usable as a trust anchor");
        assert_eq!(imported.chain, decode_certificates(&certificate).unwrap(), "the company's own root is not served");
        let sealed = imported.sealed_key.as_ref().unwrap();
        assert_eq!(sealed.slots, fixture.seal_to.slots);

        let root = published(imported);
        let mesh = &root.material.chain[0];
        let top = &company.root();
        let under = below(&fixture, &root).await;
        expect_verified(&under.leaf.der, &[&under.issuer.der], &root.material.certificate);
        expect_verified(&under.leaf.der, &[&under.issuer.der, mesh], &root.material.certificate);
        expect_verified(&under.leaf.der, &[&under.issuer.der, mesh], top);

        let to_supplied = cross(&fixture, &own, &root).await;
        expect_verified(&under.leaf.der, &[&under.issuer.der, &to_supplied, mesh], &own.material.certificate);
        expect_verified(&under.leaf.der, &[&under.issuer.der, &to_supplied, mesh], top);

        let from_supplied = cross(&fixture, &root, &own).await;
        expect_verified(&under_own.leaf.der, &[&under_own.issuer.der, &from_supplied], mesh);
        expect_verified(&under_own.leaf.der, &[&under_own.issuer.der, &from_supplied, mesh], top);
    }
}

async fn cross(fixture: &Fixture, old: &Root, new: &Root) -> Der {
    let next_root = new.material.certificate.clone();
    let to_sign =
        CrossCertToSign { next_root, request: None, trust_domain: trust_domain(), now: NOW, serial: serial() };
    fixture.provider.cross_sign(old, to_sign).await.unwrap().certificate
}

#[tokio::test]
async fn a_key_alone_gets_a_self_signed_root() {
    let fixture = Fixture::new();
    for kind in KeyKind::ALL {
        let key = generate_key(kind);
        let imported = import(&fixture, &supplied(&key.to_pem(), " \n")).unwrap();
        let parsed = facts(&imported.certificate);
        assert!(parsed.is_self_issued() && parsed.uris == ["spiffe://example.org"], "{kind}");
        let public_key = AwsLcKeyFactory.signer(&key).unwrap().public_key().clone();
        assert_eq!((&parsed.public_key, imported.id, imported.key_kind), (&public_key, public_key.id, kind));

        let root = published(imported);
        let under = below(&fixture, &root).await;
        expect_verified(&under.leaf.der, &[&under.issuer.der], &root.material.certificate);
    }

    let mut short = supplied(&generate_key(KeyKind::EcP256).to_pem(), "");
    short.intermediate_ttl = DAY * 3650;
    let error = import(&fixture, &short).unwrap_err().to_string();
    let expected = "the root for PrivateKey would be valid for 87600h (RootCertTTL), which is less than the TTL of an \
                    issuer (IntermediateCertTTL, 87600h) plus that of a leaf (LeafCertTTL, 72h); set a longer \
                    RootCertTTL";
    assert_eq!(error, expected);
}

#[test]
fn sec1_key_with_leading_ec_parameters_is_accepted() {
    let text = format!("-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n{EC_KEY}\n\n");
    assert!(import(&Fixture::new(), &supplied(&text.replace('\n', "\r\n"), "")).is_ok());
}

/// Made by `openssl ecparam -name prime256v1 -genkey` for this test alone.
const EC_KEY: &str = "-----BEGIN EC PRIVATE KEY-----
MHcCAQEEIPKDwG/8DNAyXT/2Uk2PtgRoPmBhuItWJAJiG+qgcIKsoAoGCCqGSM49
AwEHoUQDQgAEsV+qyDfdgwxxE1FvJ1BTFsR3LcNUA5LnT2sERLHJlrL44kNbEd7s
PwbXMIywCMk97PNWIwOKxJTdcifjG8J5Gg==
-----END EC PRIVATE KEY-----";
const P521_KEY: &str = "-----BEGIN PRIVATE KEY-----
MIHuAgEAMBAGByqGSM49AgEGBSuBBAAjBIHWMIHTAgEBBEIBULVenMaZouTvGN3+
H73KIt/L6sS8U9FZpeQ+r3tfKG7QTtIhQnFHAszBxYqeqIK+vvAmtK/H/C6AkKfK
mFaFb82hgYkDgYYABAFJLExSR79EA8A0KNhCB1h4LICleKxi+FsZMRO4bvMDF5OG
7TU+oLVZiAlrXzK0kQ03xjiGy5kRGgw9+oyggAQFjgD5bNfuQSQ3DCvxfJ/oo4C6
jqLt6Reje830yx06MXAvKa2YLX3KNlf/6gV033UDHz2Q8YGtZ3wI3kiLoPqxK/sW
cA==
-----END PRIVATE KEY-----";
const ENCRYPTED_KEY: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----
MIHsMFcGCSqGSIb3DQEFDTBKMCkGCSqGSIb3DQEFDDAcBAjFWaY8whswWQICCAAw
DAYIKoZIhvcNAgkFADAdBglghkgBZQMEASoEEIWWo7mbDgWS4QetTFxkXD4EgZB6
dzB8wauzPW4KDIhjvvgJYqOv/oThlQQIL4QDOmgmMEFA7fkBbx4AL8sN9VjvJzNX
+8Ni5EQK0y0BjGP2nKS5F4kAptkGaVRR+wbf3NDn553WJ2TzghDQQ/nIQCmyVRs/
T22aCvIv6p52OiYF8vGGGRIVMvZOwyww8L/RzTG1+yWuehUo7LIfByYamh33Pss=
-----END ENCRYPTED PRIVATE KEY-----";
const ENCRYPTED_EC_KEY: &str = "-----BEGIN EC PRIVATE KEY-----
Proc-Type: 4,ENCRYPTED
DEK-Info: AES-256-CBC,543EEDC851E87387196DCC1CABBEDC49

FzYljdFzgzvEx0dsPfJyj7l/Vm8Y++Nyb23wD5XyeNQTpq+FJxSX3wlUnM9jF2Y9
lAyY18Z/PwPH3diJjWGRnOBWZFazp8mvUQKeuzUG5zjnl8IyfEG162NHbuHFkV6p
7ZyINncsiQQ6zxAmbdmOOWM2gnH2mhe6WD+F0sHNOEk=
-----END EC PRIVATE KEY-----";

#[test]
fn invalid_private_key_is_rejected_with_advice() {
    let key = generate_key(KeyKind::EcP256).to_pem();
    let other = generate_key(KeyKind::EcP256).to_pem();
    let company = Company::new();
    let certificate = Company::new().pem;
    let damaged = key.replacen("MI", "AA", 1);
    let p521 = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).unwrap();
    let p521 = params("Example Root").self_signed(&p521).unwrap().pem();

    let errors = [
        refusal("", &certificate),
        refusal(" \n", ""),
        refusal("/etc/pki/key.pem", ""),
        refusal(&certificate, ""),
        refusal(&format!("{}{certificate}", &*key), &certificate),
        refusal(&format!("{}{}", &*key, &*other), ""),
        refusal(&format!("{}trailing garbage\n", &*key), ""),
        refusal(&key[..key.len() - 30], ""),
        refusal(ENCRYPTED_KEY, ""),
        refusal(ENCRYPTED_EC_KEY, ""),
        refusal(P521_KEY, ""),
        refusal(&damaged, ""),
        refusal("-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n", ""),
        refusal(&"x".repeat(KEY_PEM_BYTES_MAX + 1), ""),
        refusal(&key, "nothing"),
        refusal(&key, &p521),
    ];

    expect![[r#"
        must provide a private key when providing a root cert
        neither PrivateKey nor RootCert has a value; omit both to generate a root, or provide a private key in PEM
        PrivateKey does not contain a PEM block; provide the contents of the key file, which begin with `-----BEGIN PRIVATE KEY-----`, not its path
        PrivateKey contains a PEM block `CERTIFICATE`, which is not a supported private key; provide one PRIVATE KEY, EC PRIVATE KEY or RSA PRIVATE KEY block, and put certificates in RootCert
        PrivateKey contains a PEM block `CERTIFICATE`, which is not a supported private key; provide one PRIVATE KEY, EC PRIVATE KEY or RSA PRIVATE KEY block, and put certificates in RootCert
        PrivateKey contains 2 private keys, but exactly one is expected; provide the key that matches the first certificate in RootCert
        line 6 of PrivateKey is outside the PEM block, or the block is not terminated correctly; provide only the PEM block
        line 4 of PrivateKey is outside the PEM block, or the block is not terminated correctly; provide only the PEM block
        PrivateKey is encrypted, and passphrases are not supported; decrypt it first, for example with `openssl pkey -in FILE` (carrack encrypts the key before storing it)
        PrivateKey is encrypted, and passphrases are not supported; decrypt it first, for example with `openssl pkey -in FILE` (carrack encrypts the key before storing it)
        PrivateKey is invalid: the private key is damaged or has an unsupported type; supported types are EC P-256 and P-384, Ed25519, ML-DSA, and RSA 2048, 3072 and 4096; provide the complete PEM of one key of a supported type
        PrivateKey is invalid: the private key is damaged or has an unsupported type; supported types are EC P-256 and P-384, Ed25519, ML-DSA, and RSA 2048, 3072 and 4096; provide the complete PEM of one key of a supported type
        PrivateKey does not contain a PEM block; provide the contents of the key file, which begin with `-----BEGIN PRIVATE KEY-----`, not its path
        PrivateKey is invalid: the private key PEM has 65537 bytes, and the limit is 65536; provide the complete PEM of one key of a supported type
        RootCert cannot be read: the input contains no certificate; supply X.509 certificates or PKCS#7 (.p7b), as PEM, base64 or DER
        certificate 1 of RootCert is refused: the certificate's public key is refused: the public key algorithm 1.2.840.10045.2.1 with parameter 1.3.132.0.35 is not accepted; accepted key types are EC P-256, EC P-384, Ed25519, ML-DSA, and RSA with 2048, 3072 or 4096 bits
    "#]].assert_eq(&errors.map(|message| message + "\n").concat());

    let other_key = refusal(&key, &company.pem);
    assert!(
        other_key.starts_with("PrivateKey does not belong to certificate 1 of RootCert (CN=Example Root, O=Example)"),
        "{other_key}"
    );
}

#[test]
fn key_material_never_appears_in_errors_or_debug_output() {
    let company = Company::new();
    let (key, certificate) = company.mesh_ca(KeyKind::EcP256);
    let pem = key.to_pem();
    let body: Vec<&str> = pem.lines().filter(|line| !line.starts_with("-----")).collect();
    let texts = [
        pem.to_string(),
        pem.replace("PRIVATE KEY", "EC PRIVATE KEY"),
        pem.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"),
        pem.replace("-----END", "\n-----END X"),
        body.join("\n"),
        format!("{}{}", &*pem, body[0]),
        format!("{}\n{}", body[0], &*pem),
        format!("{}{}", &*pem, &*pem),
    ];

    for text in &texts {
        for root_cert in ["", "x", &company.pem, &certificate] {
            let supplied = supplied(text, root_cert);
            let mut output = format!("{supplied:?}");
            if let Err(error) = import(&Fixture::new(), &supplied) {
                output.push_str(&format!("{error} {error:?}"));
            }
            assert!(body.iter().all(|line| !output.contains(line)), "{output}");
        }
    }

    let imported = import(&Fixture::new(), &supplied(&pem, &certificate)).unwrap();
    let output = format!("{imported:?}");
    assert!(body.iter().all(|line| !output.contains(line)));
}

#[test]
fn root_whose_key_is_already_in_the_bundle_is_rejected() {
    let fixture = Fixture::new();
    let company = Company::new();
    let (key, certificate) = company.mesh_ca(KeyKind::EcP256);
    let imported = import(&fixture, &supplied(&key.to_pem(), &certificate)).unwrap();

    for root_cert in [&*certificate, ""] {
        let again = supplied(&key.to_pem(), root_cert);
        let bundle = vec![imported.certificate.clone()];
        let request = RootRequest { bundle, ..fixture.request(KeyKind::EcP256, DAY * 3650) };
        let error = fixture.provider.import_root(&again, &request).unwrap_err().to_string();
        let expected = format!("the new root has the same key as root {}, which is in the bundle", imported.id);
        assert!(error.starts_with(&expected), "{error}");
    }
}
