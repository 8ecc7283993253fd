//! Tests of chain verification for every key kind, including invalid chains that other verifiers have accepted.

use std::sync::Arc;

use proptest::prelude::*;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyUsagePurpose, SanType};

use super::*;
use crate::{
    id::{NodeId, Revision, Serial},
    issuance::leaf::end_entity_template,
    key::{KeyKind, Signer},
    roots::root::{CrossCert, NewRoot, Root, RootPhase},
    spiffe::Identity,
    x509::{
        authority::{SignedCertificate, Subject, sign_root},
        request::ia5,
        served_chain::ParentCertificates,
        server::{ServerProfile, ServerRootProfile, create_server_root, sign_server_cert},
        testing::{
            DAY, NOW, TestSigner, authority, create_cross_cert, key, leaf_issuer, make_issuer, make_leaf, make_root,
            name, serial, service, trust_domain,
        },
        validity::Validity,
    },
};

/// A root, an issuer under it and a leaf, each with its own key.
struct Mesh {
    root: SignedCertificate,
    issuer: SignedCertificate,
    leaf: SignedCertificate,
}

fn seeded(seed: u8) -> Arc<TestSigner> {
    Arc::new(TestSigner::seeded(seed))
}

fn mesh_of(root_key: &Arc<TestSigner>, issuer_key: &Arc<TestSigner>, leaf_key: &dyn Signer) -> Mesh {
    let root = make_root(&**root_key);
    let issuer = make_issuer(&authority(&root, root_key.clone()), &**issuer_key);
    let leaf = make_leaf(&leaf_issuer(&root, &issuer, issuer_key.clone()), leaf_key, &service("web"));
    Mesh { root, issuer, leaf }
}

fn mesh() -> Mesh {
    mesh_of(&seeded(1), &seeded(2), &*seeded(4))
}

fn verify(
    leaf: &SignedCertificate,
    intermediates: &[&SignedCertificate],
    anchors: &[&SignedCertificate],
) -> Result<SpiffeId, ChainError> {
    verify_at(leaf, intermediates, anchors, NOW)
}

fn verify_at(
    leaf: &SignedCertificate,
    intermediates: &[&SignedCertificate],
    anchors: &[&SignedCertificate],
    now: Timestamp,
) -> Result<SpiffeId, ChainError> {
    let bytes = |certificates: &[&SignedCertificate]| -> Vec<Vec<u8>> {
        certificates.iter().map(|certificate| certificate.der.as_bytes().to_vec()).collect()
    };
    let intermediates = bytes(intermediates);
    let anchors = bytes(anchors);
    let intermediates: Vec<&[u8]> = intermediates.iter().map(Vec::as_slice).collect();
    let anchors: Vec<&[u8]> = anchors.iter().map(Vec::as_slice).collect();

    let verify = |usage| verify_chain(leaf.der.as_bytes(), &intermediates, &anchors, now, usage);
    let client = verify(Usage::Client);
    let server = verify(Usage::Server);
    assert_eq!(client.is_ok(), server.is_ok());

    let cache = SignatureCache::default();
    for _ in ["empty cache", "filled cache"] {
        assert_eq!(verify_chain_for_both_roles(leaf.der.as_bytes(), &intermediates, &anchors, now, &cache), server);
    }

    client
}

/// Signs an arbitrary template, to create certificates that carrack's profiles never produce.
fn sign_custom(
    ca: &SignedCertificate,
    ca_key: Arc<TestSigner>,
    template: CertificateParams,
    key: &dyn Signer,
) -> SignedCertificate {
    let validity = Validity { not_before: NOW.floor_to_second(), not_after: NOW.plus(DAY).floor_to_second() };
    authority(ca, ca_key).sign(template, Subject::new(key.public_key()), serial(9), validity).unwrap()
}

fn ca_template(common_name: &str, path_length: Option<u8>) -> CertificateParams {
    let mut template = CertificateParams::default();
    template.distinguished_name = rcgen::DistinguishedName::new();
    template.distinguished_name.push(rcgen::DnType::CommonName, common_name);
    template.is_ca = IsCa::Ca(path_length.map_or(BasicConstraints::Unconstrained, BasicConstraints::Constrained));
    template.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    template
}

fn leaf_template(names: &[&str]) -> CertificateParams {
    let mut template = end_entity_template();
    template.subject_alt_names = names.iter().map(|name| SanType::URI(ia5(name).unwrap())).collect();
    template
}

#[test]
fn chain_verifies_for_every_pair_of_key_kinds() {
    for issuer_kind in KeyKind::ALL {
        for leaf_kind in KeyKind::ALL {
            let mesh = mesh_of(&key(issuer_kind), &Arc::new(TestSigner::new(KeyKind::EcP256)), &*key(leaf_kind));
            let Identity::Spiffe(web) = service("web") else { panic!("expected a SPIFFE ID") };
            assert_eq!(verify(&mesh.leaf, &[&mesh.issuer], &[&mesh.root]), Ok(web.clone()), "root {issuer_kind}");

            let mesh = mesh_of(&seeded(1), &key(issuer_kind), &*key(leaf_kind));
            assert_eq!(verify(&mesh.leaf, &[&mesh.issuer], &[&mesh.root]), Ok(web), "{issuer_kind} signs {leaf_kind}");
        }
    }
}

#[test]
fn leaf_under_new_root_chains_to_old_root_through_cross_cert_for_all_key_kinds() {
    for old_kind in KeyKind::ALL {
        for new_kind in KeyKind::ALL {
            let old_key = if old_kind == new_kind { seeded(7) } else { key(old_kind) };
            let old_root = make_root(&*old_key);
            let mesh = mesh_of(&key(new_kind), &seeded(2), &*seeded(4));
            let cross_cert = create_cross_cert(&authority(&old_root, old_key), &mesh.root);

            assert!(verify(&mesh.leaf, &[&mesh.issuer, &cross_cert], &[&old_root]).is_ok(), "{old_kind} to {new_kind}");
            assert!(
                verify(&mesh.leaf, &[&cross_cert, &mesh.issuer], &[&mesh.root]).is_ok(),
                "{old_kind} to {new_kind}"
            );
            assert!(verify(&mesh.leaf, &[&mesh.issuer], &[&old_root]).is_err());
        }
    }
}

#[test]
fn path_length_of_a_trust_anchor_is_enforced() {
    let mesh = mesh();
    let old_key = seeded(7);
    let validity =
        Validity { not_before: NOW.minus(DAY * 9).floor_to_second(), not_after: NOW.plus(DAY * 999).floor_to_second() };
    let root_with_path_length =
        |length| sign_root(ca_template("tight root", Some(length)), &*old_key, serial(1), validity).unwrap();
    let length_0 = root_with_path_length(0);
    let length_1 = root_with_path_length(1);
    let length_2 = root_with_path_length(2);
    let cross_cert = create_cross_cert(&authority(&length_2, old_key.clone()), &mesh.root);

    assert!(verify(&mesh.leaf, &[&mesh.issuer, &cross_cert], &[&length_2]).is_ok());
    let error = verify(&mesh.leaf, &[&mesh.issuer, &cross_cert], &[&length_1]).unwrap_err();
    assert!(error.to_string().contains("than its path length allows"), "{error}");
    assert!(verify(&mesh.leaf, &[&mesh.issuer, &cross_cert], &[&length_0]).is_err());
    assert!(
        verify(&mesh.leaf, &[&mesh.issuer, &cross_cert], &[&length_0, &length_2]).is_ok(),
        "one of several anchors is enough"
    );

    let direct = make_issuer(&authority(&length_1, old_key), &*seeded(2));
    assert!(verify(&mesh.leaf, &[&direct], &[&length_1]).is_ok(), "one CA below path length 1");
    assert!(verify(&mesh.leaf, &[&direct], &[&length_0]).is_err());
}

#[test]
fn an_issuer_below_an_issuer_is_refused() {
    let mesh = mesh();
    let below = sign_custom(&mesh.issuer, seeded(2), ca_template("below", None), &*seeded(5));
    let leaf = sign_custom(&below, seeded(5), leaf_template(&[&service("web").to_string()]), &*seeded(6));

    let error = verify(&leaf, &[&below, &mesh.issuer], &[&mesh.root]).unwrap_err();
    assert_eq!(error, ChainError::Untrusted(webpki::Error::PathLenConstraintViolated));
}

#[test]
fn leaf_must_have_exactly_one_valid_spiffe_id() {
    let mesh = mesh();
    let web = service("web").to_string();
    let api = service("api").to_string();
    let verify_names = |names: &[&str]| {
        let leaf = sign_custom(&mesh.issuer, seeded(2), leaf_template(names), &*seeded(4));
        verify(&leaf, &[&mesh.issuer], &[&mesh.root])
    };

    assert!(verify_names(&[&web]).is_ok());
    assert_eq!(verify_names(&[]), Err(ChainError::UriCount { count: 0 }));
    assert_eq!(verify_names(&[&web, &api]), Err(ChainError::UriCount { count: 2 }));
    assert_eq!(verify_names(&[&web, &web]), Err(ChainError::UriCount { count: 2 }));
    for bad in ["spiffe://example.org", "https://example.org", "spiffe://Example.org/ns/default/dc/dc1/svc/web", "x"] {
        assert!(matches!(verify_names(&[bad]), Err(ChainError::Name(_))), "{bad}");
    }
}

/// CVE-2022-21656 (Envoy): one type of SAN was mistaken for another.
#[test]
fn spiffe_id_in_a_dns_san_is_not_an_identity() {
    let mesh = mesh();
    let mut template = end_entity_template();
    template.subject_alt_names = vec![SanType::DnsName(ia5(&service("web").to_string()).unwrap())];
    let leaf = sign_custom(&mesh.issuer, seeded(2), template, &*seeded(4));

    assert_eq!(verify(&leaf, &[&mesh.issuer], &[&mesh.root]), Err(ChainError::UriCount { count: 0 }));
}

#[test]
fn ca_certificate_or_wrong_key_usage_is_rejected_as_a_leaf() {
    let mesh = mesh();
    assert!(matches!(verify(&mesh.issuer, &[], &[&mesh.root]), Err(ChainError::Unsuitable { .. })));
    assert!(matches!(verify(&mesh.root, &[], &[&mesh.root]), Err(ChainError::Unsuitable { .. })));

    let web = service("web").to_string();
    let mut signing = leaf_template(&[&web]);
    signing.key_usages.push(KeyUsagePurpose::KeyCertSign);
    let leaf = sign_custom(&mesh.issuer, seeded(2), signing, &*seeded(4));
    assert!(matches!(verify(&leaf, &[&mesh.issuer], &[&mesh.root]), Err(ChainError::Unsuitable { .. })));

    let mut non_signing = leaf_template(&[&web]);
    non_signing.key_usages = vec![KeyUsagePurpose::KeyEncipherment];
    let leaf = sign_custom(&mesh.issuer, seeded(2), non_signing, &*seeded(4));
    assert!(matches!(verify(&leaf, &[&mesh.issuer], &[&mesh.root]), Err(ChainError::Unsuitable { .. })));
}

#[test]
fn a_chain_is_refused_for_both_roles_if_any_certificate_allows_only_servers() {
    let mesh = mesh();
    let only_servers = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    for (restricts_issuer, restricts_leaf) in [(false, false), (true, false), (false, true)] {
        let mut issuer = ca_template("issuer", Some(0));
        let mut leaf = leaf_template(&[&service("web").to_string()]);
        for (template, is_restricted) in [(&mut issuer, restricts_issuer), (&mut leaf, restricts_leaf)] {
            if is_restricted {
                template.extended_key_usages = only_servers.clone();
            }
        }

        let issuer = sign_custom(&mesh.root, seeded(1), issuer, &*seeded(2));
        let leaf = sign_custom(&issuer, seeded(2), leaf, &*seeded(4));
        let leaf = leaf.der.as_bytes();
        let chain = [issuer.der.as_bytes()];
        let roots = [mesh.root.der.as_bytes()];

        assert!(verify_chain(leaf, &chain, &roots, NOW, Usage::Server).is_ok());
        let verified = verify_chain_for_both_roles(leaf, &chain, &roots, NOW, &SignatureCache::default());
        assert_eq!(verified.is_err(), restricts_issuer || restricts_leaf);
    }
}

#[test]
fn a_cached_signature_does_not_validate_a_changed_chain() {
    let mesh = mesh();
    let cache = SignatureCache::default();
    let leaf = sign_custom(&mesh.issuer, seeded(2), leaf_template(&[&service("web").to_string()]), &*seeded(4));
    let [leaf, issuer, root] = [&leaf, &mesh.issuer, &mesh.root].map(|certificate| certificate.der.as_bytes());
    let is_valid = |leaf: &[u8], issuer: &[u8], root: &[u8], now| {
        verify_chain_for_both_roles(leaf, &[issuer], &[root], now, &cache).is_ok()
    };

    assert!(is_valid(leaf, issuer, root, NOW));
    assert_eq!(cache.count(), 2, "the signatures of the issuer and the leaf are cached");

    let with_flipped_bit = |der: &[u8], position: usize| {
        let mut der = der.to_vec();
        der[position] ^= 1;
        der
    };
    assert!((0..leaf.len()).all(|position| !is_valid(&with_flipped_bit(leaf, position), issuer, root, NOW)));
    assert!((0..issuer.len()).all(|position| !is_valid(leaf, &with_flipped_bit(issuer, position), root, NOW)));
    assert!(!is_valid(leaf, issuer, root, NOW.plus(DAY * 2)));
    assert!(verify_chain_for_both_roles(leaf, &[issuer], &[], NOW, &cache).is_err());
    assert!(is_valid(leaf, issuer, root, NOW));
}

#[test]
fn client_only_leaf_is_rejected_for_server_usage() {
    let mesh = mesh();
    let mut template = leaf_template(&[&service("web").to_string()]);
    template.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    let leaf = sign_custom(&mesh.issuer, seeded(2), template, &*seeded(4));
    let verify = |usage| {
        verify_chain(leaf.der.as_bytes(), &[mesh.issuer.der.as_bytes()], &[mesh.root.der.as_bytes()], NOW, usage)
    };

    assert!(verify(Usage::Client).is_ok());
    assert!(matches!(verify(Usage::Server), Err(ChainError::Unsuitable { .. })));
}

#[test]
fn a_certificate_of_another_ca_with_the_same_names_is_refused() {
    let ours = mesh();
    let theirs = mesh_of(&seeded(1), &seeded(8), &*seeded(4));
    let copy = mesh_of(&seeded(9), &seeded(2), &*seeded(4));

    assert!(verify(&theirs.leaf, &[&ours.issuer], &[&ours.root]).is_err());
    assert!(verify(&copy.leaf, &[&copy.issuer], &[&ours.root]).is_err());
    assert!(verify(&ours.leaf, &[&ours.issuer], &[]).is_err());
    assert!(verify(&ours.leaf, &[], &[&ours.root]).is_err());
}

/// RUSTSEC-2023-0052 (webpki): path building tried every path through a large set of certificates.
#[test]
fn a_thousand_intermediates_are_refused_before_any_is_read() {
    let mesh = mesh();
    let many = vec![&mesh.issuer; 1000];
    let error = verify(&mesh.leaf, &many, &[&mesh.root]).unwrap_err();
    assert!(matches!(error, ChainError::TooMany { count: 1000, count_max: INTERMEDIATES_MAX, .. }), "{error}");

    let same_subject: Vec<_> =
        (10..18).map(|seed| sign_custom(&mesh.root, seeded(1), ca_template("same", None), &*seeded(seed))).collect();
    let same_subject: Vec<_> = same_subject.iter().collect();
    assert!(verify(&mesh.leaf, &same_subject, &[&mesh.root]).is_err());
    assert!(verify(&mesh.leaf, &[&mesh.issuer], &vec![&mesh.root; ANCHORS_MAX + 1]).is_err());
}

#[test]
fn chain_is_valid_from_the_first_to_the_last_second_of_its_leaf() {
    let mesh = mesh();
    let facts = &mesh.leaf.facts;
    let is_valid_at = |now| verify_at(&mesh.leaf, &[&mesh.issuer], &[&mesh.root], now).is_ok();

    assert!(
        is_valid_at(facts.not_before)
            && is_valid_at(facts.not_after)
            && is_valid_at(facts.not_after.plus(Duration::from_millis(999)))
    );
    assert!(
        !is_valid_at(facts.not_before.minus(Duration::from_millis(1)))
            && !is_valid_at(facts.not_after.plus(Duration::from_secs(1)))
    );
}

#[test]
fn expired_root_is_not_trusted() {
    let mesh = mesh();
    let validity =
        Validity { not_before: NOW.minus(DAY * 9).floor_to_second(), not_after: NOW.minus(DAY).floor_to_second() };
    let mut template = ca_template("carrack root", None);
    template.distinguished_name =
        crate::x509::name::ca_name("carrack root", "", &seeded(1).public_key().id, "example.org");
    let expired = sign_root(template, &*seeded(1), serial(1), validity).unwrap();

    let error = verify(&mesh.leaf, &[&mesh.issuer], &[&expired]).unwrap_err();
    assert!(matches!(error, ChainError::OutsideValidity { .. }), "{error}");
    assert!(verify(&mesh.leaf, &[&mesh.issuer], &[&expired, &mesh.root]).is_ok());
}

#[test]
fn a_leaf_may_be_backdated_before_its_issuer() {
    let mesh = mesh();
    let validity =
        Validity { not_before: mesh.issuer.facts.not_before.minus(DAY), not_after: mesh.leaf.facts.not_after };
    let key = seeded(4);
    let template = leaf_template(&[&service("web").to_string()]);
    let leaf =
        authority(&mesh.issuer, seeded(2)).sign(template, Subject::new(key.public_key()), serial(9), validity).unwrap();

    assert!(verify(&leaf, &[&mesh.issuer], &[&mesh.root]).is_ok());
}

#[test]
fn leaf_that_outlives_its_issuer_is_rejected() {
    let mesh = mesh();
    let validity =
        Validity { not_before: mesh.issuer.facts.not_before, not_after: mesh.issuer.facts.not_after.plus(DAY) };
    let key = seeded(4);
    let template = leaf_template(&[&service("web").to_string()]);
    let leaf =
        authority(&mesh.issuer, seeded(2)).sign(template, Subject::new(key.public_key()), serial(9), validity).unwrap();

    let error = verify(&leaf, &[&mesh.issuer], &[&mesh.root]).unwrap_err();
    assert!(error.to_string().contains("its validity period is not within its issuer's"), "{error}");
}

#[test]
fn server_chains_and_mesh_chains_are_not_interchangeable() {
    let cluster = uuid::Uuid::from_u128(7);
    let profile =
        ServerRootProfile { cluster: &cluster, datacenter: &name("dc1"), serial: serial(1), now: NOW, ttl: DAY * 99 };
    let root = create_server_root(&*seeded(1), &profile).unwrap();

    let id = ServerId { cluster, datacenter: name("dc1"), node: NodeId(3) };
    let csr = crate::x509::csr::VerifiedServerCsr::for_local_key(&*seeded(2));
    let profile = ServerProfile {
        csr: &csr,
        id: &id,
        dns_names: &["localhost".parse().unwrap()],
        ip_addresses: &[],
        serial: serial(2),
        now: NOW,
        ttl: DAY * 30,
    };
    let certificate = sign_server_cert(&authority(&root, seeded(1)), &profile).unwrap();

    let leaf = certificate.der.as_bytes();
    let anchors = [root.der.as_bytes()];
    assert_eq!(verify_server_chain(leaf, &[], &anchors, NOW, Usage::Client), Ok(id));
    assert!(matches!(verify_chain(leaf, &[], &anchors, NOW, Usage::Client), Err(ChainError::Name(_))));

    let mesh = mesh();
    let mesh_as_server = verify_server_chain(
        mesh.leaf.der.as_bytes(),
        &[mesh.issuer.der.as_bytes()],
        &[mesh.root.der.as_bytes()],
        NOW,
        Usage::Client,
    );
    assert!(matches!(mesh_as_server, Err(ChainError::Name(_))));
}

#[test]
fn check_issuer_validates_key_root_validity_extensions_and_signature() {
    let mesh = mesh();
    let check = |certificate: &SignedCertificate, key: &dyn Signer, root: &SignedCertificate, now| {
        check_issuer(certificate.der.as_bytes(), key.public_key(), &root.facts, &trust_domain(), now)
    };

    assert_eq!(check(&mesh.issuer, &*seeded(2), &mesh.root, NOW), Ok(mesh.issuer.facts.clone()));
    assert!(check(&mesh.issuer, &*seeded(3), &mesh.root, NOW).is_err(), "another key");
    assert!(check(&mesh.issuer, &*seeded(2), &make_root(&*seeded(7)), NOW).is_err(), "another root");
    assert!(check(&mesh.leaf, &*seeded(4), &mesh.issuer, NOW).is_err(), "a leaf");
    assert!(check(&mesh.issuer, &*seeded(2), &mesh.root, mesh.issuer.facts.not_after.plus(DAY)).is_err(), "expired");

    let other_domain = check_issuer(
        mesh.issuer.der.as_bytes(),
        seeded(2).public_key(),
        &mesh.root.facts,
        &"other.org".parse().unwrap(),
        NOW,
    );
    assert!(other_domain.is_err());

    let named = |length| {
        let mut template = ca_template("issuer", length);
        template.subject_alt_names = vec![SanType::URI(ia5("spiffe://example.org").unwrap())];
        template
    };
    let custom_issuer = |template| sign_custom(&mesh.root, seeded(1), template, &*seeded(2));

    assert!(check(&custom_issuer(named(Some(0))), &*seeded(2), &mesh.root, NOW).is_ok());
    assert!(check(&custom_issuer(named(None)), &*seeded(2), &mesh.root, NOW).is_err(), "no path length");
    assert!(check(&custom_issuer(named(Some(1))), &*seeded(2), &mesh.root, NOW).is_err(), "path length 1");
    assert!(check(&custom_issuer(ca_template("issuer", Some(0))), &*seeded(2), &mesh.root, NOW).is_err(), "no URI");

    let mut no_signing = named(Some(0));
    no_signing.key_usages = vec![KeyUsagePurpose::CrlSign];
    assert!(check(&custom_issuer(no_signing), &*seeded(2), &mesh.root, NOW).is_err(), "no keyCertSign");

    let mut purposes = named(Some(0));
    purposes.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    assert!(check(&custom_issuer(purposes), &*seeded(2), &mesh.root, NOW).is_err(), "purposes");

    let mut changed = mesh.issuer.clone();
    let mut bytes = changed.der.as_bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    changed.der = Der::from(bytes);
    assert!(check(&changed, &*seeded(2), &mesh.root, NOW).is_err(), "a bad signature");
}

#[test]
fn a_served_chain_has_the_issuer_and_a_cross_cert_that_is_valid_as_long_as_the_leaf() {
    let mesh = mesh();
    let old_root = make_root(&*seeded(7));
    let cross_cert = create_cross_cert(&authority(&old_root, seeded(7)), &mesh.root);
    let expiry = cross_cert.facts.not_after;

    let mut root = root_record(&mesh.root);
    root.cross_cert = Some(CrossCert {
        certificate: cross_cert.der.clone(),
        signed_by: old_root.facts.public_key.id,
        not_before: cross_cert.facts.not_before,
        not_after: expiry,
    });
    let parents = ParentCertificates::new(&root, Some(&root_record(&old_root))).unwrap();

    let is_trusted_by = |anchor: &SignedCertificate, chain: &[Der]| {
        let intermediates: Vec<_> = chain.iter().map(Der::as_bytes).collect();
        verify_chain(mesh.leaf.der.as_bytes(), &intermediates, &[anchor.der.as_bytes()], NOW, Usage::Server).is_ok()
    };

    for leaf_expiry in [mesh.leaf.facts.not_after, expiry] {
        let chain = parents.chain_for_leaf(&mesh.issuer.der, leaf_expiry);
        assert_eq!(chain, [mesh.issuer.der.clone(), cross_cert.der.clone()], "the leaf expires at {leaf_expiry}");
        assert!(is_trusted_by(&mesh.root, &chain));
        assert!(is_trusted_by(&old_root, &chain));
    }

    let chain = parents.chain_for_leaf(&mesh.issuer.der, expiry.plus(Duration::from_secs(1)));
    assert_eq!(chain, std::slice::from_ref(&mesh.issuer.der), "the leaf outlives the cross-signed certificate");
    assert!(is_trusted_by(&mesh.root, &chain));
    assert!(!is_trusted_by(&old_root, &chain));
}

/// Returns the stored form of a self-signed root.
fn root_record(root: &SignedCertificate) -> Root {
    let material = NewRoot {
        id: root.facts.public_key.id,
        provider: "builtin".into(),
        certificate: root.der.clone(),
        chain: Vec::new(),
        key_kind: root.facts.public_key.kind,
        not_before: root.facts.not_before,
        not_after: root.facts.not_after,
        sealed_key: None,
    };

    Root {
        material,
        phase: RootPhase::Active,
        activation: 1,
        cross_cert: None,
        phase_since: NOW,
        created: Revision(1),
        modified: Revision(1),
    }
}

proptest! {
    #[test]
    fn corrupted_leaf_is_never_accepted(position in any::<prop::sample::Index>(), change in 1_u8..) {
        let mut mesh = mesh();
        let mut bytes = mesh.leaf.der.as_bytes().to_vec();
        let position = position.index(bytes.len());
        bytes[position] ^= change;
        mesh.leaf.der = Der::from(bytes);

        prop_assert!(verify(&mesh.leaf, &[&mesh.issuer], &[&mesh.root]).is_err());
    }

    #[test]
    fn random_bytes_are_rejected_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        prop_assert!(CertificateFacts::read(&bytes).is_err());
        prop_assert!(verify_path(&bytes, &[&bytes], &[&bytes], NOW, Usage::Client).is_err());
    }

    #[test]
    fn chain_verifies_exactly_while_all_its_certificates_are_valid(days in -40_i32..4000) {
        let mesh = mesh();
        let shift = DAY * days.unsigned_abs();
        let now = if days < 0 { NOW.minus(shift) } else { NOW.plus(shift) };

        let is_valid = verify_at(&mesh.leaf, &[&mesh.issuer], &[&mesh.root], now).is_ok();
        let within = [&mesh.leaf, &mesh.issuer, &mesh.root].iter().all(|cert| cert.facts.is_valid_at(now));
        prop_assert_eq!(is_valid, within);
    }
}

#[test]
fn serials_of_certificates_are_positive_and_at_most_20_octets() {
    let serial = Serial::from_random([0xff; 20]);
    let key = seeded(4);
    let mesh = mesh();
    let validity = Validity { not_before: NOW.floor_to_second(), not_after: NOW.plus(DAY).floor_to_second() };

    let leaf = authority(&mesh.issuer, seeded(2))
        .sign(leaf_template(&[&service("web").to_string()]), Subject::new(key.public_key()), serial, validity)
        .unwrap();

    assert_eq!(leaf.facts.serial.0[0], 0x7f);
    assert!(verify(&leaf, &[&mesh.issuer], &[&mesh.root]).is_ok());
}
