//! A served chain must verify against the old root, the new root and any corporate root above them. It never
//! includes a self-signed certificate.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyUsagePurpose};

use super::*;
use crate::{
    id::Revision,
    key::Signer as _,
    roots::root::{NewRoot, RootPhase},
    x509::{
        authority::{SignedCertificate, Subject, sign_root},
        chain::{INTERMEDIATES_MAX, Usage, verify_chain},
        testing::{
            DAY, NOW, TestSigner, authority, create_cross_cert, leaf_issuer, make_issuer, make_leaf, make_root, serial,
            service,
        },
        validity::Validity,
    },
};

fn seeded(seed: u8) -> Arc<TestSigner> {
    Arc::new(TestSigner::seeded(seed))
}

const DATES: Validity =
    Validity { not_before: Timestamp::from_seconds(1_790_000_000), not_after: Timestamp::from_seconds(2_000_000_000) };

fn template(common_name: &str) -> CertificateParams {
    let mut template = CertificateParams::default();
    template.distinguished_name = rcgen::DistinguishedName::new();
    template.distinguished_name.push(rcgen::DnType::CommonName, common_name);
    template.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    template.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    template
}

fn company() -> SignedCertificate {
    sign_root(template("Example Root"), &*seeded(9), serial(1), DATES).unwrap()
}

fn subordinate_ca(ca: &SignedCertificate, ca_key: u8, common_name: &str, key: u8) -> SignedCertificate {
    let key = seeded(key);
    authority(ca, seeded(ca_key)).sign(template(common_name), Subject::new(key.public_key()), serial(2), DATES).unwrap()
}

fn record(
    root: &SignedCertificate,
    chain: &[&SignedCertificate],
    cross_cert: Option<(&SignedCertificate, &SignedCertificate)>,
) -> Root {
    let facts = &root.facts;
    Root {
        material: NewRoot {
            id: facts.key_id.unwrap(),
            provider: "builtin".into(),
            certificate: root.der.clone(),
            chain: chain.iter().map(|certificate| certificate.der.clone()).collect(),
            key_kind: facts.public_key.kind,
            not_before: facts.not_before,
            not_after: facts.not_after,
            sealed_key: None,
        },
        phase: RootPhase::Active,
        activation: 1,
        cross_cert: cross_cert.map(|(cross_cert, signed_by)| CrossCert {
            certificate: cross_cert.der.clone(),
            signed_by: signed_by.facts.key_id.unwrap(),
            not_before: cross_cert.facts.not_before,
            not_after: cross_cert.facts.not_after,
        }),
        phase_since: NOW,
        created: Revision::default(),
        modified: Revision::default(),
    }
}

/// A root, the seed of its key, and its parent certificates.
struct TestRoot {
    root: SignedCertificate,
    key: u8,
    chain: Vec<SignedCertificate>,
}

/// Returns the chain for a leaf under `new` while `old` cross-signs it, and verifies the chain against each anchor.
fn serve(old: &TestRoot, new: &TestRoot, anchors: &[&SignedCertificate]) -> Vec<Der> {
    let cross_cert = create_cross_cert(&authority(&old.root, seeded(old.key)), &new.root);
    let record_of = |test_root: &TestRoot, cross_cert| {
        record(&test_root.root, &test_root.chain.iter().collect::<Vec<_>>(), cross_cert)
    };
    let parents =
        ParentCertificates::new(&record_of(new, Some((&cross_cert, &old.root))), Some(&record_of(old, None))).unwrap();
    let issuer = make_issuer(&authority(&new.root, seeded(new.key)), &*seeded(20));
    let leaf = make_leaf(&leaf_issuer(&new.root, &issuer, seeded(20)), &*seeded(21), &service("web"));

    let served = parents.chain_for_leaf(&issuer.der, leaf.facts.not_after);
    assert!(served.len() <= INTERMEDIATES_MAX, "{}", served.len());
    assert_eq!(served[..2], [issuer.der.clone(), cross_cert.der.clone()]);

    let chain: Vec<&[u8]> = served.iter().map(Der::as_bytes).collect();
    for anchor in anchors {
        for usage in [Usage::Client, Usage::Server] {
            verify_chain(leaf.der.as_bytes(), &chain, &[anchor.der.as_bytes()], NOW, usage).unwrap();
        }
        assert!(!anchor.facts.is_self_issued() || !served.contains(&anchor.der), "a self-signed certificate is served");
    }

    let late = parents.chain_for_leaf(&issuer.der, cross_cert.facts.not_after.plus(DAY));
    assert!(!late.contains(&cross_cert.der), "a cross-signed certificate that expires before the leaf is omitted");

    served
}

fn own_root(key: u8) -> TestRoot {
    TestRoot { root: make_root(&*seeded(key)), key, chain: Vec::new() }
}

#[test]
fn rotation_between_self_signed_roots_adds_only_the_cross_cert() {
    let old = own_root(1);
    let new = own_root(2);
    assert_eq!(serve(&old, &new, &[&old.root, &new.root]).len(), 2);
}

#[test]
fn served_chain_verifies_when_rotating_to_from_and_between_supplied_intermediates() {
    let company = company();
    let policy = subordinate_ca(&company, 9, "Example Policy CA", 8);
    let supplied = |key: u8, name: &str| TestRoot {
        root: subordinate_ca(&policy, 8, name, key),
        key,
        chain: vec![policy.clone()],
    };
    let first = supplied(1, "Mesh CA 1");
    let second = supplied(2, "Mesh CA 2");
    let own = own_root(3);

    assert_eq!(serve(&own, &first, &[&own.root, &first.root, &company, &policy]).len(), 4);
    assert_eq!(serve(&first, &own, &[&own.root, &first.root, &company, &policy]).len(), 4);
    let between = serve(&first, &second, &[&second.root, &first.root, &company, &policy]);
    assert_eq!(between.len(), 5, "a shared parent is served once");
}

#[test]
fn rotation_between_two_deep_hierarchies_fits_the_intermediate_limit() {
    let deep = |first_key: u8| {
        let top = sign_root(template(&format!("Top {first_key}")), &*seeded(first_key), serial(1), DATES).unwrap();
        let mut cas = vec![top];
        for key in first_key + 1..first_key + 5 {
            cas.push(subordinate_ca(cas.last().unwrap(), key - 1, &format!("CA {key}"), key));
        }

        let root = cas.pop().unwrap();
        let top = cas.remove(0);
        cas.reverse();
        (TestRoot { root, key: first_key + 4, chain: cas }, top)
    };

    let (old, old_top) = deep(30);
    let (new, new_top) = deep(40);
    assert_eq!(old.chain.len(), crate::roots::root::ROOT_CHAIN_MAX - 1);

    let served = serve(&old, &new, &[&old.root, &new.root, &old_top, &new_top]);
    assert_eq!(served.len(), INTERMEDIATES_MAX);
}

#[test]
fn without_a_cross_cert_the_root_is_served_only_if_it_is_an_intermediate() {
    let company = company();
    let root = subordinate_ca(&company, 9, "Mesh CA", 1);
    let issuer = make_root(&*seeded(2)).der;
    let parents = ParentCertificates::new(&record(&root, &[], None), None).unwrap();

    assert_eq!(parents.chain_for_leaf(&issuer, NOW), [issuer.clone(), root.der]);
    assert_eq!(
        ParentCertificates::new(&record(&make_root(&*seeded(1)), &[], None), None)
            .unwrap()
            .chain_for_leaf(&issuer, NOW),
        [issuer]
    );
}
