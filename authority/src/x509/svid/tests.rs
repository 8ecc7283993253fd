//! One test for each rule that X509-SVID sets for validators.

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};

use super::*;
use crate::{
    key::Signer as _,
    x509::{
        chain::FEDERATED_ANCHORS_MAX,
        request::ia5,
        signing::{SigningAdapter, SubjectKey},
        testing::{NOW, TestSigner},
    },
};

const ID: &str = "spiffe://partner.test/billing";
const ROOT: u8 = 1;
const INTERMEDIATE: u8 = 2;
const LEAF: u8 = 3;

fn ca(key: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, format!("CA {key}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// A leaf with only what the standard requires.
fn leaf(uris: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.subject_alt_names = uris.iter().map(|uri| SanType::URI(ia5(uri).unwrap())).collect();
    params
}

fn sign(mut params: CertificateParams, key: u8, issuer: u8) -> Der {
    params.serial_number = Some(u64::from(key).into());
    params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![key; 20]);

    let subject = TestSigner::seeded(key);
    let signer = TestSigner::seeded(issuer);
    let issuer = rcgen::Issuer::new(ca(issuer), SigningAdapter::new(&signer));
    Der::from(params.signed_by(&SubjectKey(subject.public_key()), &issuer).unwrap().der().as_ref())
}

fn root() -> Der {
    sign(ca(ROOT), ROOT, ROOT)
}

fn verify(chain: &[Der], bundle: &[Der]) -> Result<String, SvidError> {
    let bundle_of = |name: &TrustDomain| if name.as_str() == "partner.test" { bundle.to_vec() } else { Vec::new() };
    verify_svid(chain, bundle_of, NOW, Usage::Client).map(|svid| svid.id.to_string())
}

fn verify_leaf(params: CertificateParams) -> Result<String, SvidError> {
    verify(&[sign(params, LEAF, ROOT)], &[root()])
}

fn is_unsuitable(result: &Result<String, SvidError>) -> bool {
    matches!(result, Err(SvidError::Chain(ChainError::Unsuitable { .. })))
}

#[test]
fn a_leaf_has_exactly_one_uri() {
    assert_eq!(verify_leaf(leaf(&[ID])).as_deref(), Ok(ID));
    assert_eq!(verify_leaf(leaf(&[ID, ID])), Err(ChainError::UriCount { count: 2 }.into()));
    assert_eq!(verify_leaf(leaf(&[])), Err(ChainError::UriCount { count: 0 }.into()));
}

#[test]
fn the_uri_is_a_spiffe_id_with_a_path() {
    assert!(matches!(verify_leaf(leaf(&["spiffe://partner.test"])), Err(SvidError::NoPath(_))));
    assert!(matches!(verify_leaf(leaf(&["https://partner.test/a"])), Err(SvidError::Chain(ChainError::Name(_)))));
}

#[test]
fn a_leaf_is_not_a_ca_and_cannot_sign_certificates_or_crls() {
    let mut is_ca = leaf(&[ID]);
    is_ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    assert!(is_unsuitable(&verify_leaf(is_ca)));

    for usage in [KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign] {
        let mut signs = leaf(&[ID]);
        signs.key_usages.push(usage);
        assert!(is_unsuitable(&verify_leaf(signs)));
    }
}

#[test]
fn a_leaf_needs_digital_signature() {
    let mut params = leaf(&[ID]);
    params.key_usages = vec![KeyUsagePurpose::KeyAgreement];
    assert!(is_unsuitable(&verify_leaf(params)));
}

#[test]
fn extended_key_usage_is_optional_but_enforced_when_present() {
    let verify_with_purpose = |purpose| {
        let mut params = leaf(&[ID]);
        params.extended_key_usages = vec![purpose];
        verify_leaf(params)
    };

    assert_eq!(verify_with_purpose(ExtendedKeyUsagePurpose::ClientAuth).as_deref(), Ok(ID));
    assert!(is_unsuitable(&verify_with_purpose(ExtendedKeyUsagePurpose::ServerAuth)));
}

#[test]
fn an_intermediate_needs_key_cert_sign() {
    let chain = |params| [sign(leaf(&[ID]), LEAF, INTERMEDIATE), sign(params, INTERMEDIATE, ROOT)];
    assert_eq!(verify(&chain(ca(INTERMEDIATE)), &[root()]).as_deref(), Ok(ID));

    let mut cannot_sign = ca(INTERMEDIATE);
    cannot_sign.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    assert!(is_unsuitable(&verify(&chain(cannot_sign), &[root()])));
}

#[test]
fn a_leaf_may_outlive_its_issuer_but_both_must_be_valid_now() {
    let root_until = |year| {
        let mut params = ca(ROOT);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        sign(params, ROOT, ROOT)
    };
    let chain = [sign(leaf(&[ID]), LEAF, ROOT)];

    assert_eq!(verify(&chain, &[root_until(2030)]).as_deref(), Ok(ID));
    assert!(matches!(verify(&chain, &[root_until(2020)]), Err(SvidError::Chain(ChainError::OutsideValidity { .. }))));
}

#[test]
fn a_bundle_validates_only_its_own_trust_domain() {
    let claims_another = verify_leaf(leaf(&["spiffe://example.org/billing"]));
    assert_eq!(claims_another, Err(SvidError::NoBundle("example.org".parse().unwrap())));

    let other_issuer = verify(&[sign(leaf(&[ID]), LEAF, INTERMEDIATE)], &[root()]);
    assert!(matches!(other_issuer, Err(SvidError::Chain(ChainError::Untrusted(_)))));
}

#[test]
fn an_empty_bundle_trusts_nothing_and_an_unusable_root_is_skipped() {
    let chain = [sign(leaf(&[ID]), LEAF, ROOT)];
    let unusable = Der::from(vec![0x30, 0]);

    assert!(matches!(verify(&chain, &[]), Err(SvidError::NoBundle(_))));
    assert_eq!(verify(&chain, &[unusable, root()]).as_deref(), Ok(ID));
    assert_eq!(verify(&[], &[root()]), Err(SvidError::NoCertificate));
}

#[test]
fn the_last_root_of_the_largest_bundle_validates_a_leaf() {
    let chain = [sign(leaf(&[ID]), LEAF, ROOT)];
    let mut bundle = vec![sign(ca(INTERMEDIATE), INTERMEDIATE, INTERMEDIATE); FEDERATED_ANCHORS_MAX - 1];
    bundle.push(root());
    assert_eq!(verify(&chain, &bundle).as_deref(), Ok(ID));

    bundle.push(root());
    assert!(matches!(verify(&chain, &bundle), Err(SvidError::Chain(ChainError::TooMany { .. }))));
}
