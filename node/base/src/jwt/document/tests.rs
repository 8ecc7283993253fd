//! The rules for publishers and consumers of SPIFFE bundles, and bundles in PEM.

use carrack_authority::key::KeyKind;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use super::*;
use crate::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};

const HINT: Duration = Duration::from_secs(300);

fn certificate(is_ca: IsCa) -> Der {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = is_ca;
    parameters.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec().into()
}

fn root() -> Der {
    certificate(IsCa::Ca(BasicConstraints::Unconstrained))
}

fn public_key() -> PublicKey {
    AwsLcKeyFactory.signer(&AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap()).unwrap().public_key().clone()
}

fn root_entry(root: &Der) -> Value {
    write([root], [], 1, HINT)["keys"][0].clone()
}

fn key_entry() -> Value {
    jwk::for_spiffe_bundle(&public_key())
}

/// Sets a member, or removes it if `value` is null.
fn with(mut entry: Value, member: &str, value: Value) -> Value {
    if value.is_null() {
        entry.as_object_mut().unwrap().remove(member);
    } else {
        entry[member] = value;
    }
    entry
}

fn fetch(set: &Value) -> Bundle {
    read_fetched(&set.to_string()).unwrap()
}

/// Asserts that the entry is left out of the stored form, and that the entries around it are kept.
#[track_caller]
fn assert_ignored(entry: Value, reason: &str) {
    let root = root_entry(&root());
    let key = key_entry();

    let bundle = fetch(&json!({ "keys": [root, entry, key] }));
    assert_eq!(bundle.to_json(), json!({ "keys": [root, key] }));

    let [ignored] = bundle.ignored.as_slice() else { panic!("{:?}", bundle.ignored) };
    assert!(ignored.starts_with("keys[1]") && ignored.contains(reason), "{ignored}");
}

#[test]
fn published_entries_have_the_required_members() {
    let roots = [root(), root()];
    let set = write(&roots, [&public_key()], 7, HINT);

    assert_eq!((&set["spiffe_sequence"], &set["spiffe_refresh_hint"]), (&json!(7), &json!(300)));
    for (entry, root) in set["keys"].as_array().unwrap().iter().zip(&roots) {
        assert_eq!((&entry["kty"], &entry["use"], entry.get("kid")), (&json!("EC"), &json!("x509-svid"), None));
        assert_eq!(entry["x5c"], json!([STANDARD.encode(root.as_bytes())]));
    }

    let key = &set["keys"][2];
    assert!(key["kty"] == "EC" && key["use"] == "jwt-svid" && key["kid"].is_string(), "{key}");
    assert_eq!(fetch(&set).to_json(), set);
}

#[test]
fn only_keys_is_required() {
    let bundle = fetch(&json!({ "keys": [key_entry()], "vendor": { "a": 1 } }));
    assert_eq!((bundle.keys.len(), bundle.sequence, bundle.refresh_hint), (1, None, None));

    for text in ["{}", r#"{"keys":null}"#, r#"{"keys":{}}"#, "[]"] {
        assert!(read_fetched(text).unwrap_err().to_string().contains("no `keys` array"), "{text}");
    }
    assert!(read_fetched("<html>").unwrap_err().to_string().contains("not valid JSON"));
}

#[test]
fn the_sequence_number_has_64_bits() {
    let stored = fetch(&json!({ "keys": [], "spiffe_sequence": u64::MAX })).to_stored().unwrap();
    assert_eq!(read(&stored).unwrap().sequence, Some(u64::MAX));
}

#[test]
fn a_number_in_another_form_is_read_or_reported() {
    let bundle = fetch(&json!({ "keys": [], "spiffe_sequence": "7", "spiffe_refresh_hint": 300.0 }));
    assert_eq!((bundle.sequence, bundle.refresh_hint), (Some(7), Some(HINT)));

    let bundle = fetch(&json!({ "keys": [], "spiffe_sequence": -1, "spiffe_refresh_hint": "5m" }));
    assert_eq!((bundle.sequence, bundle.refresh_hint, bundle.ignored.len()), (None, None, 2));
}

#[test]
fn a_bundle_without_usable_keys_is_stored_as_empty() {
    for entries in [json!([]), json!([{ "kty": "new", "use": "jwt-svid", "kid": "a" }, 7])] {
        let text = json!({ "keys": entries }).to_string();
        for reader in [read, read_fetched, read_supplied] {
            assert_eq!(reader(&text).unwrap().to_stored().unwrap(), r#"{"keys":[]}"#);
        }
    }
}

#[test]
fn an_unknown_or_missing_key_type_is_ignored() {
    for entry in [root_entry(&root()), key_entry()] {
        assert_ignored(with(entry.clone(), "kty", json!("new")), "key type `new`");
        assert_ignored(with(entry.clone(), "kty", json!("ec")), "key type `ec`");
        assert_ignored(with(entry, "kty", Value::Null), "no `kty`");
    }

    assert_ignored(json!({ "kty": "oct", "use": "jwt-svid", "kid": "a", "k": "AAAA" }), "key type `oct`");
}

#[test]
fn an_unknown_or_missing_use_is_ignored() {
    assert_ignored(with(root_entry(&root()), "use", Value::Null), "no `use`");
    assert_ignored(with(root_entry(&root()), "use", json!("X509-SVID")), "`use` value `X509-SVID`");
    assert_ignored(with(key_entry(), "use", json!("sig")), "`use` value `sig`");
}

#[test]
fn a_root_entry_without_a_ca_certificate_is_ignored() {
    let leaf = STANDARD.encode(certificate(IsCa::ExplicitNoCa).as_bytes());
    for (x5c, reason) in [
        (Value::Null, "no certificate"),
        (json!([]), "no certificate"),
        (json!(["?"]), "base64"),
        (json!(["AAAA"]), "cannot be read"),
        (json!([leaf]), "leaf certificate"),
    ] {
        assert_ignored(with(root_entry(&root()), "x5c", x5c), reason);
    }
}

#[test]
fn only_the_first_certificate_of_an_entry_is_used() {
    let first = root();
    let second = root();
    let x5c = json!([STANDARD.encode(first.as_bytes()), STANDARD.encode(second.as_bytes()), "?"]);

    let bundle = fetch(&json!({ "keys": [with(root_entry(&first), "x5c", x5c)] }));
    assert_eq!(bundle.to_json(), json!({ "keys": [root_entry(&first)] }));
}

#[test]
fn a_jwt_key_that_clients_could_not_use_is_ignored() {
    assert_ignored(with(key_entry(), "kid", Value::Null), "no key ID (`kid`)");
    assert_ignored(with(key_entry(), "crv", json!("secp256k1")), "not supported");
    assert_ignored(with(key_entry(), "y", key_entry()["y"].clone()), "malformed");
    assert_ignored(with(key_entry(), "d", json!("AAAA")), "private key");
    assert_ignored(json!({ "kty": "RSA", "use": "jwt-svid", "kid": "a", "n": "AQAB", "e": "AQAB" }), "not supported");
}

#[test]
fn bundles_stored_by_released_versions_are_filtered_when_read() {
    let root = root();
    let key = key_entry();
    let hand_written = json!({ "use": "x509-svid", "x5c": [STANDARD.encode(root.as_bytes())] });
    let text = json!({ "keys": [hand_written, { "kty": "new", "use": "jwt-svid", "kid": "a" }, key] }).to_string();

    let bundle = read(&text).unwrap();
    assert_eq!((bundle.roots, bundle.keys), (vec![root], vec![key]));
}

#[test]
fn the_size_limit_applies_to_the_stored_form() {
    let padded = json!({ "keys": [{ "kty": "new", "pub": "A".repeat(BUNDLE_BYTES_MAX) }, key_entry()] });
    assert!(fetch(&padded).to_stored().is_ok());

    let large = json!({ "keys": [with(key_entry(), "kid", json!("a".repeat(BUNDLE_BYTES_MAX)))] });
    assert!(fetch(&large).to_stored().unwrap_err().to_string().contains("limit"));
    assert!(read_fetched(&" ".repeat(SOURCE_BYTES_MAX + 1)).unwrap_err().to_string().contains("limit"));
}

#[test]
fn supplied_bundle_may_have_comments_a_bom_and_any_line_ending() {
    let roots = [root(), root()];
    let [first, second] = [&roots[0], &roots[1]].map(|root| pem::encode(pem::CERTIFICATE, root));

    for text in [
        format!("{first}{second}"),
        format!("subject=CN=first\n{first}\n# the next root\n{second}{first}"),
        format!("{first}\u{feff}{}", second.trim_end()),
        serde_json::to_string_pretty(&write(&roots, [], 1, HINT)).unwrap(),
    ] {
        for line_ending in ["\n", "\r\n", "\r"] {
            let saved = format!("\u{feff}{text}\n\n").replace('\n', line_ending);
            assert_eq!(read_supplied(&saved).unwrap().roots, roots, "{saved}");
        }
    }
}

#[test]
fn a_supplied_private_key_or_leaf_is_an_error() {
    let root = root();
    let leaf = certificate(IsCa::ExplicitNoCa);
    let error = |text: String| read_supplied(&text).unwrap_err().to_string();

    let with_key = pem::encode_certificates([&root]) + &KeyPair::generate().unwrap().serialize_pem();
    assert!(error(with_key).contains("contains a private key"));
    assert!(error(json!({ "keys": [with(key_entry(), "d", json!("AAAA"))] }).to_string()).contains("private"));
    assert!(error(pem::encode_certificates([&root, &leaf])).starts_with("certificate 2 is unusable: it is a leaf"));
    assert!(error(json!({ "keys": [root_entry(&leaf)] }).to_string()).contains("leaf certificate"));
    assert!(error(String::new()).contains("neither PEM nor valid JSON"));
}

#[test]
fn reordering_the_entries_does_not_change_a_bundle() {
    let stored = |entries: &[Value], sequence: u64| {
        fetch(&json!({ "keys": entries, "spiffe_sequence": sequence })).to_stored().unwrap()
    };
    let mut entries = [root_entry(&root()), root_entry(&root()), key_entry(), key_entry()];
    let original = stored(&entries, 1);

    entries.reverse();
    assert!(is_equivalent(&stored(&entries, 1), &original));

    assert!(!is_equivalent(&stored(&entries, 2), &original));
    assert!(!is_equivalent(&stored(&entries[1..], 1), &original));
    assert!(!is_equivalent(&stored(&entries[..3], 1), &original));
    assert!(!is_equivalent(&stored(&[], 1), ""), "the first fetch must be stored");
}
