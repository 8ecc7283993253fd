//! The real binary reads files in every common encoding, and prints untrusted text without forged or reordered lines.

use std::fs;

use carrack_tests::{cluster::Cluster, command::Carrack};
use serde_json::{Value, json};

/// Untrusted text that tries to start a new line, clear the screen and reverse the text direction. It ends with an
/// emoji sequence that must be printed unchanged.
const HOSTILE: &str = "a\nFORGED\r\u{1b}[2J\u{9b}\u{2028}\u{202e}\u{2066}\u{200b} \u{1f469}\u{200d}\u{1f4bb}";
const EMOJI: &str = "\u{1f469}\u{200d}\u{1f4bb}";

#[track_caller]
fn assert_sanitized(text: &str) {
    assert!(text.contains("FORGED") && text.contains(EMOJI), "{text:?}");
    assert!(!text.contains(['\r', '\u{1b}', '\u{9b}', '\u{2028}', '\u{202e}', '\u{2066}', '\u{200b}']), "{text:?}");
    assert!(!text.lines().any(|line| line.trim_start().starts_with("FORGED")), "{text:?}");
}

/// `text` in UTF-8 with and without a BOM, and in both byte orders of UTF-16, with each line ending.
fn encodings(text: &str) -> Vec<Vec<u8>> {
    let mut files = Vec::new();
    for ending in ["\n", "\r\n", "\r"] {
        let text = text.replace('\n', ending);
        let marked = format!("\u{feff}{text}");
        files.push(marked.encode_utf16().flat_map(u16::to_le_bytes).collect());
        files.push(marked.encode_utf16().flat_map(u16::to_be_bytes).collect());
        files.extend([marked.into_bytes(), text.into_bytes()]);
    }
    files
}

#[test]
fn stored_text_cannot_forge_or_reorder_output() {
    let cluster = Cluster::form(1);
    let run = |arguments: &[&str]| cluster.any().command(&cluster.token, arguments).run().expect_output();
    let rules = "# \u{202e}\n/*\nwarning: forged\n*/\nacl = \"read\"";
    let body = json!({ "Name": "hostile", "Description": HOSTILE, "Rules": rules });
    let response = cluster.client().send("PUT", "/v1/acl/policy", Some(&body)).unwrap();
    assert_eq!(response.status, 200, "{}", response.body);

    assert_sanitized(&run(&["acl", "policy", "list"]));
    let policy = run(&["acl", "policy", "read", "hostile"]);
    assert_sanitized(&policy);
    assert!(policy.contains("\n    warning: forged\n"), "{policy}");

    let json = run(&["--format", "json", "acl", "policy", "read", "hostile"]);
    assert_sanitized(&json);
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!([&json["Description"], &json["Rules"]], [HOSTILE, rules]);
}

#[test]
fn certificates_file_names_and_arguments_cannot_forge_or_reorder_output() {
    let mut parameters = rcgen::CertificateParams::new(["web\nFORGED".to_owned()]).unwrap();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, HOSTILE);
    let certificate = parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, certificate.der()).unwrap();

    assert_sanitized(&Carrack::new(["ca", "inspect", file.path().to_str().unwrap()]).run().expect_output());

    assert_sanitized(&Carrack::new(["ca", "inspect", HOSTILE]).run().errors);
    assert_sanitized(&Carrack::new(["--format", HOSTILE, "config", "show"]).run().errors);
    let show =
        Carrack::new(["config", "show", "--node-name", "a", "--listen-address", "127.0.0.1", "--data-dir", HOSTILE]);
    assert_sanitized(&show.run().expect_output());
}

#[test]
fn utf16_without_a_bom_is_rejected_with_the_remedy() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    fs::write(path, Vec::from_iter("node_name = \"a\"\n".encode_utf16().flat_map(u16::to_le_bytes))).unwrap();

    for command in [&["config", "show", "--config"][..], &["ca", "inspect"], &["audit", "list", "--path"]] {
        let outcome = Carrack::new([command, &[path]].concat()).run();
        assert_ne!(outcome.code, Some(0), "{outcome:?}");
        assert!(outcome.errors.contains("as UTF-8, or as UTF-16 with a byte order mark"), "{outcome:?}");
    }
}

#[test]
fn tokens_rules_and_certificates_are_read_in_every_encoding() {
    let cluster = Cluster::form(1);
    let command = |arguments: &[&str]| cluster.any().command(&cluster.token, arguments);
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let reference = format!("@{path}");

    for bytes in encodings(&format!("{}\n\n", cluster.token)) {
        fs::write(path, bytes).unwrap();
        cluster.any().command(&reference, &["acl", "token", "list"]).run().expect_output();
    }

    // A comment in ACL rules must end at a lone CR, or it would hide the rule on the next line.
    let rules = "# comment\nacl = \"read\"\n";
    for (number, bytes) in encodings(rules).into_iter().enumerate() {
        fs::write(path, bytes).unwrap();
        let name = format!("policy-{number}");
        let create = ["--format", "json", "acl", "policy", "create", "--name", &name, "--rules", &reference];
        assert_eq!(command(&create).run().expect_json()["Rules"], rules);
    }

    let roots = command(&["ca", "roots", "--pem"]).run().expect_output();
    fs::write(path, &roots).unwrap();
    let expected = Carrack::new(["ca", "inspect", path]).run().expect_output();
    for bytes in encodings(&roots) {
        fs::write(path, bytes).unwrap();
        assert_eq!(Carrack::new(["ca", "inspect", path]).run().expect_output(), expected);
    }
}
