//! Tests of validating an operator-supplied root, including the error message for each mistake.

use std::sync::Arc;

use expect_test::expect;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose,
    SanType,
};

use super::*;
use crate::{
    key::KeyKind,
    x509::{
        authority::{Subject, sign_root},
        certificate::path_length_allows_cross_cert,
        chain::{Usage, verify_chain},
        pem::{self, encode_certificates},
        request::ia5,
        signing::SigningAdapter,
        testing::{
            DAY, NOW, TestSigner, authority, create_cross_cert, key, leaf_issuer, make_issuer, make_leaf, make_root,
            sequence, serial, service, tlv, trust_domain,
        },
        validity::Validity,
    },
};

fn seeded(seed: u8) -> Arc<TestSigner> {
    Arc::new(TestSigner::seeded(seed))
}

/// Returns a validity period from yesterday until `days` from now.
fn dates(days: u32) -> Validity {
    Validity { not_before: NOW.minus(DAY).floor_to_second(), not_after: NOW.plus(DAY * days).floor_to_second() }
}

const LONG_TTL_DAYS: u32 = 3000;

fn template(common_name: &str, path_length: Option<u8>) -> CertificateParams {
    let mut template = CertificateParams::default();
    template.distinguished_name = rcgen::DistinguishedName::new();
    template.distinguished_name.push(DnType::CommonName, common_name);
    template.is_ca = IsCa::Ca(path_length.map_or(BasicConstraints::Unconstrained, BasicConstraints::Constrained));
    template.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    template
}

fn self_signed(template: CertificateParams, key: &TestSigner) -> SignedCertificate {
    sign_root(template, key, serial(1), dates(LONG_TTL_DAYS)).unwrap()
}

/// Creates a subordinate CA. `ca` is the parent certificate and the seed of its key.
fn subordinate_ca(ca: (&SignedCertificate, u8), template: CertificateParams, key: &TestSigner) -> SignedCertificate {
    signed_by(ca, template, Subject::new(key.public_key_of()), dates(LONG_TTL_DAYS))
}

fn signed_by(
    ca: (&SignedCertificate, u8),
    template: CertificateParams,
    subject: Subject<'_>,
    dates: Validity,
) -> SignedCertificate {
    authority(ca.0, seeded(ca.1)).sign(template, subject, serial(2), dates).unwrap()
}

impl TestSigner {
    fn public_key_of(&self) -> &PublicKey {
        crate::key::Signer::public_key(self)
    }
}

fn pem(certificates: &[&SignedCertificate]) -> String {
    encode_certificates(certificates.iter().map(|certificate| &certificate.der))
}

fn requirements<'a>(key: &'a TestSigner, trust_domain: &'a TrustDomain) -> SuppliedRootRequirements<'a> {
    SuppliedRootRequirements {
        key: key.public_key_of(),
        trust_domain,
        leaf_ttl: DAY * 3,
        intermediate_ttl: DAY * 365,
        now: NOW,
        bundle: &[],
        without_cross_signing: false,
    }
}

fn check_text(text: &str, key: &TestSigner) -> Result<SuppliedCertificates, String> {
    check_supplied(text, &requirements(key, &trust_domain())).map_err(|error| error.to_string())
}

fn lines<const COUNT: usize>(messages: [String; COUNT]) -> String {
    messages.map(|message| message + "\n").concat()
}

fn check(certificates: &[&SignedCertificate], key: &TestSigner) -> Result<SuppliedCertificates, String> {
    check_text(&pem(certificates), key)
}

/// Creates the corporate root. Its key has seed 9, and the supplied root's key has seed 1.
fn company() -> SignedCertificate {
    self_signed(template("Example Root", None), &seeded(9))
}

fn mesh_ca(company: &SignedCertificate, path_length: Option<u8>) -> SignedCertificate {
    subordinate_ca((company, 9), template("Example Mesh CA", path_length), &seeded(1))
}

fn name_constraints(permitted: &[(u8, &[u8])], excluded: &[(u8, &[u8])]) -> CustomExtension {
    let subtrees = |number: u8, names: &[(u8, &[u8])]| {
        let names: Vec<u8> = names.iter().flat_map(|(tag, text)| sequence(&[&tlv(*tag, text)])).collect();
        if names.is_empty() { Vec::new() } else { tlv(0xa0 | number, &names) }
    };
    let content = sequence(&[&subtrees(0, permitted), &subtrees(1, excluded)]);
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 30], content);
    extension.set_criticality(true);
    extension
}

const URI: u8 = 0x86;
const DNS: u8 = 0x82;

/// Replaces the signature algorithm in both fields of the certificate.
fn with_algorithm(certificate: &SignedCertificate, from: &[u8], to: &[u8]) -> SignedCertificate {
    let mut bytes = certificate.der.as_bytes().to_vec();
    let offsets: Vec<usize> =
        (0..bytes.len() - from.len()).filter(|offset| bytes[*offset..].starts_with(from)).collect();
    assert_eq!(offsets.len(), 2, "the algorithm appears inside and outside the TBSCertificate");

    for offset in offsets {
        bytes[offset..offset + to.len()].copy_from_slice(to);
    }
    SignedCertificate { der: Der::from(bytes), facts: certificate.facts.clone() }
}

const SHA256_WITH_RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 11];
const SHA1_WITH_RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 5];

#[test]
fn self_signed_root_is_accepted_with_an_empty_chain() {
    for kind in KeyKind::ALL {
        let root = make_root(&*key(kind));
        let accepted = check(&[&root], &key(kind)).unwrap();
        assert_eq!(accepted, SuppliedCertificates { root, chain: Vec::new() }, "{kind}");
    }

    let root = self_signed(template("Example Mesh Root", Some(2)), &seeded(1));
    assert_eq!(check(&[&root], &seeded(1)).unwrap().root, root);
}

#[test]
fn intermediate_is_accepted_with_or_without_its_parents() {
    let company = company();
    let policy = subordinate_ca((&company, 9), template("Example Policy CA", Some(3)), &seeded(8));
    let root = subordinate_ca((&policy, 8), template("Example Mesh CA", Some(2)), &seeded(1));
    let chain_of = |certificates: &[&SignedCertificate]| check(certificates, &seeded(1)).unwrap().chain;

    assert_eq!(chain_of(&[&root]), []);
    assert_eq!(chain_of(&[&root, &policy]), std::slice::from_ref(&policy.der));
    assert_eq!(
        chain_of(&[&root, &policy, &company]),
        std::slice::from_ref(&policy.der),
        "the self-signed root is not served"
    );

    let text = format!("\n{}\n\n{}", pem(&[&root]), pem(&[&policy]).replace('\n', "\r\n"));
    assert!(check_text(text.trim(), &seeded(1)).is_ok());
}

#[test]
fn leaves_verify_against_both_the_supplied_intermediate_and_the_corporate_root() {
    let company = company();
    let mut named = template("Example Mesh CA", Some(2));
    named.subject_alt_names = vec![SanType::URI(ia5("spiffe://example.org").unwrap())];
    named.custom_extensions = vec![name_constraints(&[(DNS, b"example.org")], &[(DNS, b"other.org")])];
    let root = subordinate_ca((&company, 9), named, &seeded(1));
    check(&[&root, &company], &seeded(1)).unwrap();

    let issuer = make_issuer(&authority(&root, seeded(1)), &*seeded(2));
    let leaf = make_leaf(&leaf_issuer(&root, &issuer, seeded(2)), &*seeded(3), &service("web"));

    let next = make_root(&*seeded(4));
    let cross_cert = create_cross_cert(&authority(&root, seeded(1)), &next);
    let next_issuer = make_issuer(&authority(&next, seeded(4)), &*seeded(5));
    let next_leaf = make_leaf(&leaf_issuer(&next, &next_issuer, seeded(5)), &*seeded(3), &service("web"));

    let verify = |leaf: &SignedCertificate, intermediates: &[&SignedCertificate], anchor: &SignedCertificate| {
        let intermediates: Vec<&[u8]> = intermediates.iter().map(|certificate| certificate.der.as_bytes()).collect();
        verify_chain(leaf.der.as_bytes(), &intermediates, &[anchor.der.as_bytes()], NOW, Usage::Server)
    };
    verify(&leaf, &[&issuer], &root).unwrap();
    verify(&leaf, &[&issuer, &root], &company).unwrap();
    verify(&next_leaf, &[&next_issuer, &cross_cert], &root).unwrap();
    verify(&next_leaf, &[&next_issuer, &cross_cert, &root], &company).unwrap();
    assert!(verify(&leaf, &[&issuer], &company).is_err());
}

/// The subject repeats an attribute, which rcgen cannot encode.
#[test]
fn subject_with_domain_components_is_preserved_as_the_issuer_name() {
    let component = |text: &[u8]| {
        let identifier = [6, 10, 0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25];
        tlv(0x31, &sequence(&[&identifier, &tlv(0x16, text)]))
    };
    let common_name = tlv(0x31, &sequence(&[&[6, 3, 0x55, 4, 3], &tlv(0x1e, &[0, b'C', 0, b'A'])]));
    let subject = Der::from(sequence(&[&component(b"org"), &component(b"example"), &common_name]));

    let company = company();
    let first = seeded(1);
    let second = seeded(4);
    let named = |key: &TestSigner, name: &Der| {
        let subject = Subject { name: Some(name), ..Subject::new(key.public_key_of()) };
        signed_by((&company, 9), template("replaced", None), subject, dates(LONG_TTL_DAYS))
    };

    let root = named(&first, &subject);
    assert_eq!(name_text(&root.facts.subject), "DC=org, DC=example, CN=CA");
    check(&[&root, &company], &seeded(1)).unwrap();

    let issuer = make_issuer(&authority(&root, seeded(1)), &*seeded(2));
    assert_eq!(issuer.facts.issuer, subject);
    let leaf = make_leaf(&leaf_issuer(&root, &issuer, seeded(2)), &*seeded(3), &service("web"));
    let chain = [issuer.der.as_bytes(), root.der.as_bytes()];
    verify_chain(leaf.der.as_bytes(), &chain, &[company.der.as_bytes()], NOW, Usage::Client).unwrap();

    let next = named(&second, &Der::from(sequence(&[&component(b"org"), &component(b"example"), &component(b"next")])));
    let cross_cert = create_cross_cert(&authority(&root, first.clone()), &next);
    assert_eq!((&cross_cert.facts.subject, &cross_cert.facts.issuer), (&next.facts.subject, &subject));
    let back = create_cross_cert(&authority(&next, second), &root);
    assert_eq!((&back.facts.subject, &back.facts.issuer), (&subject, &next.facts.subject));
}

#[test]
fn root_may_have_four_parents_and_the_longest_chain_verifies() {
    let mut cas = vec![company()];
    for (seed, length) in [(8, 5), (7, 4), (6, 3)] {
        let parent = cas.last().unwrap();
        let parent_seed = if seed == 8 { 9 } else { seed + 1 };
        let ca = subordinate_ca((parent, parent_seed), template(&format!("CA {seed}"), Some(length)), &seeded(seed));
        cas.push(ca);
    }
    cas.push(subordinate_ca((&cas[3], 6), template("Example Mesh CA", Some(2)), &seeded(1)));
    cas.reverse();

    let supplied: Vec<&SignedCertificate> = cas.iter().collect();
    let accepted = check(&supplied, &seeded(1)).unwrap();
    assert_eq!(accepted.chain.len(), 3);
    let chain_length = check(&supplied[..4], &seeded(1)).map(|accepted| accepted.chain.len());
    assert_eq!(chain_length, Ok(3), "without the self-signed one");

    let lowest = subordinate_ca((&cas[0], 1), template("Lowest CA", None), &seeded(2));
    let too_long = [&[&lowest][..], &supplied].concat();
    assert!(
        check(&too_long, &seeded(2)).unwrap_err().starts_with("there are 6 certificates in RootCert, but at most 5")
    );
    assert!(
        check(&too_long[..5], &seeded(2))
            .unwrap_err()
            .starts_with("there are 5 certificates in RootCert, but at most 4")
    );

    let next = make_root(&*seeded(4));
    let cross_cert = create_cross_cert(&authority(&cas[0], seeded(1)), &next);
    let issuer = make_issuer(&authority(&next, seeded(4)), &*seeded(5));
    let leaf = make_leaf(&leaf_issuer(&next, &issuer, seeded(5)), &*seeded(3), &service("web"));
    let chain: Vec<&[u8]> = [&issuer, &cross_cert].into_iter().chain(&cas[..4]).map(|ca| ca.der.as_bytes()).collect();
    verify_chain(leaf.der.as_bytes(), &chain, &[cas[4].der.as_bytes()], NOW, Usage::Client).unwrap();
}

#[test]
fn force_without_cross_signing_accepts_a_root_with_path_length_1() {
    let root = self_signed(template("Example Mesh Root", Some(1)), &seeded(1));
    let forced = |root: &SignedCertificate| {
        let key = seeded(1);
        let domain = trust_domain();
        check_supplied(
            &pem(&[root]),
            &SuppliedRootRequirements { without_cross_signing: true, ..requirements(&key, &domain) },
        )
    };

    forced(&root).unwrap();
    assert!(!path_length_allows_cross_cert(&root.facts));
    assert!(
        [None, Some(2)]
            .iter()
            .all(|length| path_length_allows_cross_cert(&self_signed(template("It", *length), &seeded(1)).facts))
    );

    let issuer = make_issuer(&authority(&root, seeded(1)), &*seeded(2));
    let leaf = make_leaf(&leaf_issuer(&root, &issuer, seeded(2)), &*seeded(3), &service("web"));
    verify_chain(leaf.der.as_bytes(), &[issuer.der.as_bytes()], &[root.der.as_bytes()], NOW, Usage::Client).unwrap();

    assert!(forced(&self_signed(template("Example Mesh Root", Some(0)), &seeded(1))).is_err());
}

#[test]
fn unreadable_or_oversized_root_cert_is_rejected() {
    let root = pem(&[&company()]);
    let error_for = |text: &str| check_text(text, &seeded(9)).unwrap_err();
    expect![[r#"
        RootCert cannot be read: the input contains no certificate; supply X.509 certificates or PKCS#7 (.p7b), as PEM, base64 or DER
        RootCert cannot be read: the input contains no certificate; supply X.509 certificates or PKCS#7 (.p7b), as PEM, base64 or DER
        RootCert cannot be read: the PEM block on line 1 is incomplete or is not valid base64; copy the whole file again
        RootCert cannot be read: the PEM block on line 1 is a `CERTIFICATE REQUEST`, not a certificate; supply only certificates, and never a private key
        RootCert cannot be read: the input contains no certificate; supply X.509 certificates or PKCS#7 (.p7b), as PEM, base64 or DER
        certificate 1 of RootCert is refused: the certificate is 30012 bytes long, but at most 24576 are allowed
        RootCert cannot be read: the certificate data is 262145 bytes long, but at most 262144 are allowed; supply only the CA's own chain
    "#]].assert_eq(&lines([
        error_for(""),
        error_for("/etc/pki/root.pem"),
        error_for(&root[..root.len() / 2]),
        error_for(&root.replace("CERTIFICATE", "CERTIFICATE REQUEST")),
        error_for("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
        error_for(&pem::encode(pem::CERTIFICATE, &Der::from(sequence(&[&[0x30, 0, 0x30, 0], &tlv(3, &[0; 30_000])])))),
        error_for(&"x".repeat(pem::PEM_BYTES_MAX + 1)),
    ]));
}

#[test]
fn error_for_each_unusable_root_names_the_certificate_the_cause_and_the_fix() {
    let company = company();
    let mesh = mesh_ca(&company, None);
    let root_key = seeded(1);
    let mut messages: Vec<(&str, String)> = Vec::new();
    let mut expect_rejected = |case, certificates: &[&SignedCertificate]| {
        messages.push((case, check(certificates, &root_key).map(|_| ()).unwrap_err()));
    };
    let altered = |alter: &dyn Fn(&mut CertificateParams)| {
        let mut template = template("Example Mesh CA", None);
        alter(&mut template);
        subordinate_ca((&company, 9), template, &seeded(1))
    };
    let with_validity = |dates| {
        signed_by((&company, 9), template("Example Mesh CA", None), Subject::new(root_key.public_key_of()), dates)
    };

    expect_rejected("another key", &[&company]);
    expect_rejected("no CA", &[&altered(&|params| params.is_ca = IsCa::ExplicitNoCa)]);
    expect_rejected("no keyCertSign", &[&altered(&|params| params.key_usages = vec![KeyUsagePurpose::CrlSign])]);
    expect_rejected("no key usage", &[&altered(&|params| params.key_usages = vec![])]);
    expect_rejected(
        "purposes",
        &[&altered(&|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth])],
    );
    expect_rejected("no subject", &[&altered(&|params| params.distinguished_name = rcgen::DistinguishedName::new())]);

    let mut bare = template("Example Mesh CA", None);
    bare.is_ca = IsCa::NoCa;
    let mut constraints = CustomExtension::from_oid_content(&[2, 5, 29, 19], sequence(&[&[1, 1, 0xff]]));
    constraints.set_criticality(true);
    bare.custom_extensions = vec![constraints];
    let encoded = bare.self_signed(&SigningAdapter::new(&*root_key)).unwrap();
    let facts = CertificateFacts::read(encoded.der()).unwrap();
    expect_rejected("no key identifier", &[&SignedCertificate { der: Der::from(&encoded.der()[..]), facts }]);

    expect_rejected("path length 0", &[&mesh_ca(&company, Some(0)), &company]);
    expect_rejected("path length 1", &[&mesh_ca(&company, Some(1)), &company]);
    let tight = |length| self_signed(template("Example Root", Some(length)), &seeded(9));
    expect_rejected("path length 1 above", &[&mesh, &tight(1)]);
    expect_rejected("path length 2 above", &[&mesh, &tight(2)]);

    expect_rejected(
        "it begins tomorrow",
        &[&with_validity(Validity { not_before: NOW.plus(DAY).floor_to_second(), ..dates(LONG_TTL_DAYS) })],
    );
    expect_rejected(
        "it has ended",
        &[&with_validity(Validity { not_after: NOW.minus(DAY / 2).floor_to_second(), ..dates(LONG_TTL_DAYS) })],
    );
    expect_rejected("it ends too soon", &[&with_validity(dates(367))]);
    let short = sign_root(template("Example Root", None), &*seeded(9), serial(1), dates(100)).unwrap();
    expect_rejected("what is above ends too soon", &[&mesh, &short]);

    let uris = |uris: &'static [&str]| {
        altered(&move |params| {
            params.subject_alt_names = uris.iter().map(|uri| SanType::URI(ia5(uri).unwrap())).collect()
        })
    };
    expect_rejected("another trust domain", &[&uris(&["spiffe://other.org"])]);
    expect_rejected("two trust domains", &[&uris(&["spiffe://example.org", "spiffe://other.org"])]);
    expect_rejected("an identity", &[&uris(&["spiffe://example.org/ns/default/dc/dc1/svc/web"])]);

    let constrained = |permitted: &[(u8, &[u8])], excluded: &[(u8, &[u8])]| {
        altered(&|params| params.custom_extensions = vec![name_constraints(permitted, excluded)])
    };
    expect_rejected("URIs elsewhere", &[&constrained(&[(URI, b"other.org"), (DNS, b"example.org")], &[])]);
    expect_rejected("our URIs excluded", &[&constrained(&[], &[(URI, b"Example.org")])]);
    expect_rejected("all URIs below a domain excluded", &[&constrained(&[], &[(URI, b".org")])]);
    expect_rejected("our URIs permitted", &[&constrained(&[(URI, b"example.org")], &[])]);
    expect_rejected("subjects", &[&constrained(&[(0xa4, &sequence(&[]))], &[])]);
    expect_rejected(
        "URIs elsewhere, above",
        &[&mesh, &{
            let mut template = template("Example Root", None);
            template.custom_extensions = vec![name_constraints(&[(URI, b"other.org")], &[])];
            self_signed(template, &seeded(9))
        }],
    );

    let other = self_signed(template("Other Root", None), &seeded(7));
    expect_rejected("another CA above", &[&mesh, &other]);
    expect_rejected("a CA of the same name above", &[&mesh, &self_signed(template("Example Root", None), &seeded(7))]);

    let mut changed = mesh.der.as_bytes().to_vec();
    *changed.last_mut().unwrap() ^= 1;
    let changed = SignedCertificate { der: Der::from(changed), facts: mesh.facts.clone() };
    expect_rejected("a bad signature", &[&changed, &company]);

    let policy = subordinate_ca((&company, 9), template("Example Policy CA", None), &seeded(8));
    let deep = subordinate_ca((&policy, 8), template("Example Mesh CA", None), &root_key);
    let root = self_signed(template("Example Mesh Root", None), &root_key);
    expect_rejected("above a self-signed one", &[&root, &company]);
    expect_rejected("one left out", &[&deep, &company]);

    let mut changed = root.clone();
    let mut bytes = changed.der.as_bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    changed.der = Der::from(bytes);
    expect_rejected("a bad signature of its own", &[&changed]);

    let listed: Vec<String> = messages.into_iter().map(|(case, message)| format!("{case}: {message}\n")).collect();
    expect![[r#"
        another key: PrivateKey does not belong to certificate 1 of RootCert (CN=Example Root): the certificate is for key db:c2:98:25:1c:51:32:1b:72:66:e7:8d:1c:15:1c:2b:62:af:f8:cb, but PrivateKey is key 34:75:0f:98:bd:59:fc:fc:94:6d:a4:5a:aa:be:93:3b:e1:54:a4:b5; include the certificate for PrivateKey, or supply the matching private key
        no CA: certificate 1 of RootCert (CN=Example Mesh CA) is not a CA: its basic constraints lack CA:TRUE, so no certificate that it signs would be trusted; have it reissued as a CA certificate
        no keyCertSign: certificate 1 of RootCert (CN=Example Mesh CA) cannot sign certificates: its key usage is `cRLSign`, but keyCertSign is required (X509-SVID section 4.3); have it reissued with keyCertSign and cRLSign
        no key usage: certificate 1 of RootCert (CN=Example Mesh CA) cannot sign certificates: its key usage is `none`, but keyCertSign is required (X509-SVID section 4.3); have it reissued with keyCertSign and cRLSign
        purposes: certificate 1 of RootCert (CN=Example Mesh CA) is restricted to the extended key usages serverAuth: verifiers apply this to all certificates below it, and leaves need both serverAuth and clientAuth; have it reissued without an extended key usage
        no subject: certificate 1 of RootCert (no name) has an empty subject, so the certificates that it signs would have no issuer name; have it reissued with a subject
        no key identifier: certificate 1 of RootCert (CN=Example Mesh CA) has no subject key identifier, which is needed to identify a root and to build chains (RFC 5280 section 4.2.1.2); have it reissued with one
        path length 0: certificate 1 of RootCert (CN=Example Mesh CA) has path length 0, but at least 1 is needed: every leaf's chain has that many CA certificates below it, including carrack's issuer, so no leaf would verify; have it reissued with path length 2 or more, or without a path length constraint
        path length 1: certificate 1 of RootCert (CN=Example Mesh CA) has path length 1, which allows an issuer but is too short to cross-sign the next root (that needs path length 2), so clients that trust only this root would fail at the next rotation; have it reissued with path length 2 or more, or without a path length constraint, or accept this with ForceWithoutCrossSigning
        path length 1 above: certificate 2 of RootCert (CN=Example Root) has path length 1, but at least 2 is needed: every leaf's chain has that many CA certificates below it, including carrack's issuer, so no leaf would verify; have it reissued with path length 3 or more, or without a path length constraint
        path length 2 above: certificate 2 of RootCert (CN=Example Root) has path length 2, which allows an issuer but is too short to cross-sign the next root (that needs path length 3), so clients that trust only this root would fail at the next rotation; have it reissued with path length 3 or more, or without a path length constraint, or accept this with ForceWithoutCrossSigning
        it begins tomorrow: certificate 1 of RootCert (CN=Example Mesh CA) is not valid until 2026-11-23T12:00:00Z, and the current time is 2026-11-22T12:00:00.5Z; wait until then, or check the clocks
        it has ended: certificate 1 of RootCert (CN=Example Mesh CA) expired at 2026-11-22T00:00:00Z, and the current time is 2026-11-22T12:00:00.5Z; have it renewed
        it ends too soon: certificate 1 of RootCert (CN=Example Mesh CA) expires at 2027-11-24T12:00:00Z, but must be valid until 2027-11-25T12:00:00.5Z to cover the lifetime of an issuer (IntermediateCertTTL, 8760h) plus that of a leaf (LeafCertTTL, 72h); have it renewed, or set a shorter IntermediateCertTTL
        what is above ends too soon: certificate 2 of RootCert (CN=Example Root) expires at 2027-03-02T12:00:00Z, but must be valid until 2027-11-25T12:00:00.5Z to cover the lifetime of an issuer (IntermediateCertTTL, 8760h) plus that of a leaf (LeafCertTTL, 72h); have it renewed, or set a shorter IntermediateCertTTL
        another trust domain: certificate 1 of RootCert (CN=Example Mesh CA) has the URI SAN `spiffe://other.org`, but the trust domain is `spiffe://example.org` and cannot be changed; supply a root with only that URI, or without a URI
        two trust domains: certificate 1 of RootCert (CN=Example Mesh CA) has the URI SAN `spiffe://example.org` and `spiffe://other.org`, but the trust domain is `spiffe://example.org` and cannot be changed; supply a root with only that URI, or without a URI
        an identity: certificate 1 of RootCert (CN=Example Mesh CA) has the URI SAN `spiffe://example.org/ns/default/dc/dc1/svc/web`, but the trust domain is `spiffe://example.org` and cannot be changed; supply a root with only that URI, or without a URI
        URIs elsewhere: the name constraints of certificate 1 of RootCert (CN=Example Mesh CA) exclude the trust domain `example.org`: the URI host `other.org` is the only permitted subtree; have it reissued without constraints on URIs
        our URIs excluded: the name constraints of certificate 1 of RootCert (CN=Example Mesh CA) exclude the trust domain `example.org`: the URI host `Example.org` is excluded; have it reissued without constraints on URIs
        all URIs below a domain excluded: the name constraints of certificate 1 of RootCert (CN=Example Mesh CA) exclude the trust domain `example.org`: the URI host `.org` is excluded; have it reissued without constraints on URIs
        our URIs permitted: certificate 1 of RootCert (CN=Example Mesh CA) has name constraints on the URI host `example.org`: agents and other verifiers do not support such constraints and would reject every chain below it; have it reissued without constraints on URIs or subjects
        subjects: certificate 1 of RootCert (CN=Example Mesh CA) has name constraints on subjects (directoryName): agents and other verifiers do not support such constraints and would reject every chain below it; have it reissued without constraints on URIs or subjects
        URIs elsewhere, above: the name constraints of certificate 2 of RootCert (CN=Example Root) exclude the trust domain `example.org`: the URI host `other.org` is the only permitted subtree; have it reissued without constraints on URIs
        another CA above: certificate 1 of RootCert (CN=Example Mesh CA) was not signed by certificate 2 of RootCert (CN=Other Root): the certificate names `CN=Example Root` as its issuer; supply the certificate of the CA that signed it, and remove unrelated certificates
        a CA of the same name above: certificate 1 of RootCert (CN=Example Mesh CA) was not signed by certificate 2 of RootCert (CN=Example Root): the certificate's authority key identifier is db:c2:98:25:1c:51:32:1b:72:66:e7:8d:1c:15:1c:2b:62:af:f8:cb, but the next certificate's subject key identifier is fe:81:2c:12:f3:ab:4c:e6:ac:5d:b6:9a:c3:52:f9:06:cb:1b:11:ef; supply the certificate of the CA that signed it, and remove unrelated certificates
        a bad signature: certificate 1 of RootCert (CN=Example Mesh CA) was not signed by certificate 2 of RootCert (CN=Example Root): the certificate was not signed by the expected key: the signature was not created with the private key for the ed25519 key db:c2:98:25:1c:51:32:1b:72:66:e7:8d:1c:15:1c:2b:62:af:f8:cb; supply the certificate of the CA that signed it, and remove unrelated certificates
        above a self-signed one: certificate 1 of RootCert (CN=Example Mesh Root) is self-signed and must be the last in the chain, but 1 more follow it; remove the certificates after it
        one left out: certificate 1 of RootCert (CN=Example Mesh CA) was not signed by certificate 2 of RootCert (CN=Example Root): the certificate names `CN=Example Policy CA` as its issuer; supply the certificate of the CA that signed it, and remove unrelated certificates
        a bad signature of its own: certificate 1 of RootCert (CN=Example Mesh Root) names itself as its issuer, but is not signed by its own key: the certificate was not signed by the expected key: the signature was not created with the private key for the ed25519 key 34:75:0f:98:bd:59:fc:fc:94:6d:a4:5a:aa:be:93:3b:e1:54:a4:b5; supply the certificate exactly as it was issued
    "#]].assert_eq(&listed.concat());
}

#[test]
fn a_weak_signature_is_refused_except_on_the_companys_own_root() {
    let rsa = key(KeyKind::Rsa2048);
    let company = self_signed(template("Example Root", None), &rsa);
    let weak_company = with_algorithm(&company, SHA256_WITH_RSA, SHA1_WITH_RSA);
    let root_key = seeded(1);
    let signer = authority(&company, rsa.clone());
    let subject = Subject::new(root_key.public_key_of());
    let mesh = signer.sign(template("Example Mesh CA", None), subject, serial(2), dates(LONG_TTL_DAYS)).unwrap();

    check(&[&mesh, &company], &root_key).unwrap();

    let weak_mesh = with_algorithm(&mesh, SHA256_WITH_RSA, SHA1_WITH_RSA);
    let error_for = |certificates: &[&SignedCertificate]| check(certificates, &root_key).unwrap_err();
    assert_eq!(error_for(&[&weak_mesh]), error_for(&[&weak_mesh, &company]));
    expect![[r#"
        certificate 1 of RootCert (CN=Example Mesh CA) is signed with the algorithm 1.2.840.113549.1.1.5, which is weak or does not match the signing key; have it reissued with Ed25519, or with ECDSA, RSA PKCS#1 v1.5 or RSA-PSS using SHA-256, SHA-384 or SHA-512
        certificate 1 of RootCert (CN=Example Root) is signed with the algorithm 1.2.840.113549.1.1.5, which is weak or does not match the signing key; have it reissued with Ed25519, or with ECDSA, RSA PKCS#1 v1.5 or RSA-PSS using SHA-256, SHA-384 or SHA-512
    "#]].assert_eq(&lines([error_for(&[&weak_mesh]), check(&[&weak_company], &rsa).unwrap_err()]));

    check(&[&mesh, &weak_company], &root_key).unwrap();
}

/// Consul uses all 32 octets of a SHA-256 digest as the key identifier. OpenSSL builds a path only if the key
/// identifiers match exactly.
#[test]
fn consul_root_is_accepted_and_its_32_byte_key_identifier_is_preserved() {
    let root_key = seeded(1);
    let identifier = [0x5a; 32];
    let mut template = template("Consul CA Root", None);
    template.serial_number = Some(rcgen::SerialNumber::from_slice(&[0]));
    template.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(identifier.to_vec());
    let Validity { not_before, not_after } = dates(LONG_TTL_DAYS);
    (template.not_before, template.not_after) = (not_before.to_date_time().unwrap(), not_after.to_date_time().unwrap());
    let certificate = template.self_signed(&SigningAdapter::new(&*root_key)).unwrap();

    let accepted = check_text(&certificate.pem(), &root_key).unwrap().root;
    assert_eq!(
        (accepted.facts.serial, accepted.facts.key_id),
        (crate::id::Serial([0; 20]), Some(crate::id::KeyId([0x5a; 20])))
    );

    // Both the subject and the authority key identifier must contain all 32 octets.
    let repeats = |signed: &SignedCertificate, before: &[u8]| {
        let expected = [before, &identifier].concat();
        signed.der.as_bytes().windows(expected.len()).any(|octets| octets == expected)
    };
    let root = authority(&accepted, root_key.clone());
    let issuer = make_issuer(&root, &*seeded(2));
    assert!(repeats(&issuer, &[0x30, 0x22, 0x80, 0x20]));

    let leaf = make_leaf(&leaf_issuer(&accepted, &issuer, seeded(2)), &*seeded(4), &service("web"));
    let issuer = issuer.der.as_bytes();
    let anchor = accepted.der.as_bytes();
    verify_chain(leaf.der.as_bytes(), &[issuer], &[anchor], NOW, Usage::Client).unwrap();

    let next = make_root(&*seeded(3));
    assert!(repeats(&create_cross_cert(&root, &next), &[0x30, 0x22, 0x80, 0x20]));
    assert!(repeats(&create_cross_cert(&authority(&next, seeded(3)), &accepted), &[0x04, 0x20]));
}

#[test]
fn root_that_shares_key_subject_or_key_id_with_a_bundle_root_is_rejected() {
    let company = company();
    let root_key = seeded(1);
    let mesh = mesh_ca(&company, None);
    let error_with_bundle = |other: &SignedCertificate| {
        let domain = trust_domain();
        let bundle = [other.facts.clone()];
        let requirements = SuppliedRootRequirements { bundle: &bundle, ..requirements(&root_key, &domain) };
        check_supplied(&pem(&[&mesh]), &requirements).unwrap_err().to_string()
    };

    let same_key = subordinate_ca((&company, 9), template("Another Mesh CA", None), &root_key);
    let same_name = subordinate_ca((&company, 9), template("Example Mesh CA", None), &seeded(5));
    let same_id = signed_by(
        (&company, 9),
        template("Another Mesh CA", None),
        Subject { key_identifier: &root_key.public_key_of().id.0, ..Subject::new(seeded(5).public_key_of()) },
        dates(LONG_TTL_DAYS),
    );

    expect![[r#"
        the new root has the same key as root 34:75:0f:98:bd:59:fc:fc:94:6d:a4:5a:aa:be:93:3b:e1:54:a4:b5, which is in the bundle, so verifiers could not distinguish them; supply a root with a different key and subject
        the new root has the same key as root 34:75:0f:98:bd:59:fc:fc:94:6d:a4:5a:aa:be:93:3b:e1:54:a4:b5, which is in the bundle, so verifiers could not distinguish them; supply a root with a different key and subject
        the new root has the same subject as root 75:99:77:6c:30:85:e3:f9:da:0d:13:07:1e:b0:b4:ab:50:fd:2b:f6, which is in the bundle, so verifiers could not distinguish them; supply a root with a different key and subject
        the new root has the same subject key identifier as root 34:75:0f:98:bd:59:fc:fc:94:6d:a4:5a:aa:be:93:3b:e1:54:a4:b5, which is in the bundle, so verifiers could not distinguish them; supply a root with a different key and subject
    "#]].assert_eq(&lines([&mesh, &same_key, &same_name, &same_id].map(error_with_bundle)));
    assert!(check_distinct_from_bundle(&mesh.facts, &[company.facts.clone(), make_root(&*seeded(6)).facts]).is_ok());
}

#[test]
fn the_path_is_built_from_any_order_with_duplicates_and_superseded_certificates() {
    let company = company();
    let policy = subordinate_ca((&company, 9), template("Example Policy CA", None), &seeded(8));
    let expired = Validity { not_after: NOW.minus(DAY / 2).floor_to_second(), ..dates(LONG_TTL_DAYS) };
    let old =
        signed_by((&company, 9), template("Example Policy CA", None), Subject::new(seeded(8).public_key_of()), expired);
    let mesh = subordinate_ca((&policy, 8), template("Example Mesh CA", None), &seeded(1));
    let other = self_signed(template("Other Root", None), &seeded(7));

    let expected = SuppliedCertificates { root: mesh.clone(), chain: vec![policy.der.clone()] };
    let mut all = [&company, &old, &policy, &other, &mesh, &policy];
    for _ in 0..all.len() {
        all.rotate_left(1);
        assert_eq!(check(&all, &seeded(1)).unwrap(), expected);
    }

    assert_eq!(check(&[&old, &policy, &mesh], &seeded(1)).unwrap(), expected);
}

#[test]
fn dns_constraints_of_the_companys_root_are_kept_and_agree_with_the_verifier() {
    use crate::{
        issuance::leaf::LeafProfile,
        x509::{CsrLimits, RequestedName, VerifiedCsr, build_csr, dns_constraints::DnsConstraints},
    };

    let csr = build_csr(&*seeded(3), &RequestedName::Leaf(&service("web"))).unwrap();
    let csr = VerifiedCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
    let profile = LeafProfile { csr: &csr, serial: serial(3), now: NOW, clocks: NOW, ttl: DAY };
    let names = ["corp.example", "a.corp.example", "a.hr.corp.example", "notcorp.example", "db.internal"];

    for (permitted, excluded, allowed) in [
        (Some("Corp.Example"), None, &names[..3]),
        (Some(".corp.example"), None, &names[1..3]),
        (Some("corp.example"), Some("hr.corp.example"), &names[..2]),
        (None, Some("corp.example"), &names[3..]),
        (Some(""), None, &names[..]),
        (None, Some(""), &[]),
        (Some("*.corp.example"), None, &[]),
        (None, Some("*.corp.example"), &[]),
    ] {
        let bases = |base: Option<&'static str>| Vec::from_iter(base.map(|base| (DNS, base.as_bytes())));
        let mut constrained = template("Example Root", None);
        constrained.custom_extensions = vec![name_constraints(&bases(permitted), &bases(excluded))];
        let company = self_signed(constrained, &seeded(9));

        let SuppliedCertificates { root, chain } = check(&[&mesh_ca(&company, None), &company], &seeded(1)).unwrap();
        let constraints = DnsConstraints::for_chain(&root.der, &chain).unwrap();
        let issuer = make_issuer(&authority(&root, seeded(1)), &*seeded(2));

        for name in names {
            let leaf = leaf_issuer(&root, &issuer, seeded(2)).sign_with(&profile, &[name.parse().unwrap()].into());
            let intermediates = [issuer.der.as_bytes(), root.der.as_bytes()];
            let verified = verify_chain(
                leaf.unwrap().der.as_bytes(),
                &intermediates,
                &[company.der.as_bytes()],
                NOW,
                Usage::Server,
            );
            let expected = allowed.contains(&name);
            assert_eq!(
                (constraints.check(name).is_ok(), verified.is_ok()),
                (expected, expected),
                "{name}: {permitted:?} {excluded:?}"
            );
        }
    }
}
