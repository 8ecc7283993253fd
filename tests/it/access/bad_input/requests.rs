//! CSRs with forbidden names, unacceptable keys or signatures, or malformed encoding, over HTTP and gRPC.

use carrack_tests::{
    csr::{CsrKey, P224, P521, San, alternative_names, ca_true, ec_spki, nested, pem, rsa_spki},
    grpc::Signer,
};
use serde_json::json;
use tonic::Code;

use super::{Target, assert_error_message, assert_refused};

/// A description, a DER-encoded CSR, and a substring of the expected error.
type BadCsr = (&'static str, Vec<u8>, &'static str);

const EXPONENT: &[u8] = &[1, 0, 1];

/// CVE-2022-40716 (Consul): several URIs in a request. CVE-2022-25243 (Vault): wildcards. CVE-2023-29409 (Go): RSA keys
/// of any size.
#[test]
fn a_csr_needs_exactly_one_local_service_id_and_an_acceptable_key() {
    let mut target = Target::new();
    let signer = Signer::of(target.server()).expect("failed to connect to the gRPC port");
    let key = CsrKey::generate();

    let bad = [bad_names(&target, &key), bad_uris(&target, &key), bad_keys(&target, &key), bad_bytes(&target, &key)];
    for (what, csr, words) in bad.into_iter().flatten() {
        let response = target.management().send("PUT", "/v1/carrack/sign", Some(&json!({ "Csr": pem(&csr) })));
        // Over HTTP, the size of the PEM text is checked before its content.
        let http_error = if csr.len() > 27_000 { "at most" } else { words };
        assert_refused(what, &response.expect("the HTTP request failed"), 400, http_error);
        let status = signer.sign(&target.cluster.token, &csr).expect_err(what);
        assert_eq!(status.code(), Code::InvalidArgument, "{what}: {status}");
        assert_error_message(what, status.message(), words);
    }

    let other = key.request(&[San::Uri(&target.id("web").replace("/default/", "/other/"))]);
    let words = "namespace `other` not found";
    let response = target.management().send("PUT", "/v1/carrack/sign", Some(&json!({ "Csr": pem(&other) })));
    assert_refused("another namespace", &response.expect("the HTTP request failed"), 404, words);
    let status = signer.sign(&target.cluster.token, &other).expect_err("a CSR for another namespace was signed");
    assert!(status.code() == Code::PermissionDenied && status.message().contains(words), "{status}");
    assert!(status.metadata().get("x-carrack-error-reason").is_some_and(|reason| reason == "namespace_not_found"));

    target.assert_unharmed();
}

fn bad_names(target: &Target, key: &CsrKey) -> Vec<BadCsr> {
    let web = target.id("web");
    let db = target.id("db");
    let with = |other| key.request(&[San::Uri(&web), other]);
    let only = "only a single URI SAN and the names of its service";
    vec![
        ("no extensions", key.request_with(&key.spki(), &[]), "invalid number of URIs: 0"),
        ("an empty list of names", key.request(&[]), "invalid number of URIs: 0"),
        ("two URIs", with(San::Uri(&db)), "invalid number of URIs: 2"),
        ("the same URI twice", with(San::Uri(&web)), "invalid number of URIs: 2"),
        ("an unassigned DNS name", with(San::Dns("web.example.org")), "is not assigned to service `web`"),
        ("an additional IP address", with(San::Ip([10, 0, 0, 1])), "carrack service names SERVICE --ip"),
        ("an e-mail address too", with(San::Email("root@example.org")), only),
        ("an e-mail address first", key.request(&[San::Email("root@example.org"), San::Uri(&web)]), only),
        ("a DNS name alone", key.request(&[San::Dns("web.example.org")]), "lacks a URI"),
        ("a URI as DNS name", key.request(&[San::Dns(&web)]), "the name in the CSR is refused"),
        ("a wildcard", key.request(&[San::Dns("*.example.org")]), "wildcard"),
        ("a wildcard in a URI", key.request(&[San::Uri(&target.id("*"))]), "the name in the CSR is refused"),
        ("an address alone", key.request(&[San::Ip([127, 0, 0, 1])]), "invalid number of URIs: 0"),
        (
            "a duplicate SAN extension",
            {
                let names = alternative_names(&[San::Uri(&web)]);
                key.request_with(&key.spki(), &[names.clone(), names])
            },
            "twice",
        ),
        ("a CA", key.request_with(&key.spki(), &[alternative_names(&[San::Uri(&web)]), ca_true()]), "CA certificate"),
    ]
}

fn bad_uris(target: &Target, key: &CsrKey) -> Vec<BadCsr> {
    let domain = &target.trust_domain;
    let web = target.id("web");
    let uri = |uri: &str| key.request(&[San::Uri(uri)]);
    let refused = "the name in the CSR is refused";
    vec![
        ("an upper-case scheme", uri(&web.replace("spiffe", "SPIFFE")), "'spiffe' scheme"),
        ("an upper-case trust domain", uri(&web.replace(&**domain, &domain.to_uppercase())), "trust domain"),
        ("another trust domain", uri(&web.replace(&**domain, "example.org")), "from a different trust domain"),
        ("a longer trust domain", uri(&web.replace(&**domain, &format!("{domain}.example.org"))), "a different trust"),
        ("another datacenter", uri(&web.replace("/dc/dc1/", "/dc/dc2/")), "from a different datacenter"),
        ("upper-case path words", uri(&web.replace("/ns/", "/NS/")), refused),
        ("the trust domain itself", uri(&format!("spiffe://{domain}")), refused),
        ("a trailing slash", uri(&format!("{web}/")), refused),
        ("an empty segment", uri(&web.replace("/svc/", "/svc//")), refused),
        ("a segment too many", uri(&format!("{web}/x")), refused),
        ("dots", uri(&target.id("..")), refused),
        ("an escaped slash", uri(&target.id("a%2fb")), refused),
        ("a query", uri(&format!("{web}?x=1")), refused),
        ("a fragment", uri(&format!("{web}#x")), refused),
        ("a port", uri(&web.replace(&**domain, &format!("{domain}:8500"))), refused),
        ("user information", uri(&web.replace("//", "//root@")), refused),
        ("quotes", uri(&target.id("we\"b' or 1=1")), refused),
        ("a newline", uri(&target.id("we\nb")), "the"),
        ("NUL", uri(&target.id("web\0.evil")), "the"),
        ("a Cyrillic letter", uri(&target.id("w\u{435}b")), "the CSR"),
        ("a long name", uri(&target.id(&"a".repeat(200))), "at most 128"),
        ("a long path", uri(&target.id(&"a/".repeat(1500))), refused),
        ("no URI at all", uri(""), refused),
    ]
}

fn bad_keys(target: &Target, key: &CsrKey) -> Vec<BadCsr> {
    let names = [alternative_names(&[San::Uri(&target.id("web"))])];
    let with_spki = |spki: &[u8]| key.request_with(spki, &names);
    let mut tampered = with_spki(&key.spki());
    *tampered.last_mut().expect("the CSR is empty") ^= 1;
    let accepted = "accepted key types are EC P-256, EC P-384, Ed25519, ML-DSA, and RSA";
    vec![
        ("a changed signature", tampered, "not signed with its own key"),
        ("another key", with_spki(&CsrKey::generate().spki()), "not signed with its own key"),
        ("EC P-224", with_spki(&ec_spki(P224)), accepted),
        ("EC P-521", with_spki(&ec_spki(P521)), accepted),
        ("RSA 1024", with_spki(&rsa_spki(1024, true, EXPONENT)), "1024 bits"),
        ("RSA 8192", with_spki(&rsa_spki(8192, true, EXPONENT)), "8192 bits"),
        ("RSA 16384", with_spki(&rsa_spki(16384, true, EXPONENT)), "16384 bits"),
        ("an even modulus", with_spki(&rsa_spki(2048, false, EXPONENT)), "modulus of the RSA key is even"),
        ("the exponent 1", with_spki(&rsa_spki(2048, true, &[1])), "exponent of the RSA key is 1"),
        ("an even exponent", with_spki(&rsa_spki(2048, true, &[4])), "exponent of the RSA key is 4"),
        ("a huge exponent", with_spki(&rsa_spki(2048, true, &[0x7f; 64])), "exponent of the RSA key"),
        ("no public key", with_spki(&[0x30, 0]), "key"),
    ]
}

fn bad_bytes(target: &Target, key: &CsrKey) -> Vec<BadCsr> {
    let good = key.request(&[San::Uri(&target.id("web"))]);
    let random: Vec<u8> = (0..700_u32).map(|number| number.wrapping_mul(0x9e37_79b9).to_le_bytes()[3]).collect();
    vec![
        ("empty input", Vec::new(), "the CSR"),
        ("random bytes", random, "the CSR cannot be read"),
        ("a truncated CSR", good[..good.len() - 10].to_vec(), "ends inside"),
        ("a byte too many", [&good[..], &[0]].concat(), "1 unexpected bytes follow"),
        ("two requests", [&good[..], &good[..]].concat(), "follow"),
        ("a request that is too long", key.request(&[San::Uri(&"a".repeat(30_000))]), "at most 24576"),
        ("deep nesting", nested(40), "nested more than 16 levels deep"),
        (
            "deep nesting in an extension",
            key.request_with(&key.spki(), &[nested(40)]),
            "nested more than 16 levels deep",
        ),
        ("a length of indefinite form", vec![0x30, 0x80, 0, 0], "the CSR cannot be read"),
        ("a huge length", vec![0x30, 0x88, 0x7f, 255, 255, 255, 255, 255, 255, 255], "the CSR cannot be read"),
        ("a tag number above 30", vec![0x3f, 0x81, 0x01, 0], "the CSR cannot be read"),
    ]
}

#[test]
fn text_that_is_not_exactly_one_pem_csr_is_refused() {
    let mut target = Target::new();
    let good = pem(&CsrKey::generate().request(&[San::Uri(&target.id("web"))]));
    let middle = good.len() / 2;

    for (what, text, words) in [
        ("truncated PEM", good[..middle].to_owned(), "the CSR is invalid"),
        ("two blocks", format!("{good}{good}"), "2 CERTIFICATE REQUEST blocks, but must have exactly one"),
        ("a certificate", good.replace("CERTIFICATE REQUEST", "CERTIFICATE"), "a `CERTIFICATE` block"),
        ("a line of hyphens before it", format!("-----\n{good}"), "line 1"),
        ("the end of another block after it", format!("{good}-----END CERTIFICATE-----"), "the CSR is invalid"),
        ("no base64", good.replace('A', "!"), "the CSR is invalid"),
        ("DER without PEM", "0\u{1}\u{2}".into(), "the CSR is invalid"),
        ("blanks", " \n\t".into(), "must have exactly one"),
        ("empty input", String::new(), "Csr is missing"),
        ("oversized text", "A".repeat(60_000), "at most"),
    ] {
        let response = target.management().send("PUT", "/v1/carrack/sign", Some(&json!({ "Csr": text })));
        assert_refused(what, &response.expect("the HTTP request failed"), 400, words);
    }

    target.assert_unharmed();
}
