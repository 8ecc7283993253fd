//! `--field` and `--out` deliver a secret to exactly one place, and never lose it.

use std::{fs, os::unix::fs::PermissionsExt as _};

use carrack_client::endpoints::*;

use super::{namespace_classes::run_row, *};

const SECRET: &str = "the-new-secret";
/// The commands that create a secret, with the field that contains it.
const COMMANDS: [(&str, &str); 10] = [
    ("acl bootstrap", "SecretID"),
    ("acl token create", "SecretID"),
    ("acl token clone 1", "SecretID"),
    ("login --method ci --bearer-token-file FILE", "SecretID"),
    ("token join --node b", "Token"),
    ("token agent --node b", "Token"),
    ("federation token --datacenter dc2", "Token"),
    ("acme credential create web", "MACKey"),
    ("jwt get web --audience db", "SVID"),
    ("ui", "URL"),
];

fn start_server() -> Canned {
    let token = json!({ "AccessorID": "1", "SecretID": SECRET });
    let join_token = json!({
        "Token": SECRET, "Command": format!("carrack server --join {SECRET}"), "NodeName": "b", "Datacenter": "dc2",
        "ExpiresAt": "soon",
    });

    let responses = [
        (BOOTSTRAP_ACL.request().describe(), token.clone()),
        (CREATE_TOKEN.request().describe(), token.clone()),
        (CLONE_TOKEN.request().variable(1).describe(), token.clone()),
        (READ_TOKEN.request().variable(1).describe(), token.clone()),
        (READ_TOKEN.request().variable(2).describe(), json!({ "AccessorID": "2" })),
        (LOG_IN.request().describe(), token),
        (CREATE_JOIN_TOKEN.request().describe(), join_token.clone()),
        (CREATE_AGENT_TOKEN.request().describe(), join_token.clone()),
        (CREATE_FEDERATION_TOKEN.request().describe(), join_token),
        (CREATE_ACME_CREDENTIAL.request().describe(), json!({ "MACKey": SECRET })),
        (SIGN_JWT_SVID.request().describe(), json!({ "SVID": SECRET, "SpiffeID": "web", "ExpiresAt": "soon" })),
        (CREATE_UI_LINK.request().describe(), json!({ "Path": SECRET, "ExpiresAt": "soon" })),
    ];
    Canned::start(responses.into_iter().map(|(route, body)| (&*route.leak(), 200, body.to_string())).collect())
}

fn run_line(server: &Canned, line: &str) -> (ExitCode, String, String) {
    run_row(server, line, &[], &[])
}

#[test]
fn out_writes_the_secret_to_a_private_file_and_does_not_print_it() {
    let server = start_server();

    for (command, _) in COMMANDS.into_iter().chain([("acl token read 1", "SecretID")]) {
        for format in ["table", "json"] {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("saved");
            if !command.starts_with("federation") {
                fs::write(&file, "old").unwrap();
                fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
            }

            let (code, output, errors) =
                run_line(&server, &format!("{command} --format {format} --out {}", file.display()));

            assert_eq!(code, ExitCode::SUCCESS, "{command}: {errors}");
            assert!(
                output.contains("/saved") && !output.contains(SECRET) && !errors.contains(SECRET),
                "{output}{errors}"
            );
            assert!(fs::read_to_string(&file).unwrap().ends_with(&format!("{SECRET}\n")), "{command}");
            assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600, "{command}");
        }
    }
}

#[test]
fn field_prints_only_the_secret() {
    let server = start_server();

    for (command, field) in COMMANDS {
        let (_, output, errors) = run_line(&server, &format!("{command} --field {field}"));
        assert_eq!(output.trim_start_matches("http://server/"), format!("{SECRET}\n"), "{command}: {errors}");
    }
}

#[test]
fn no_secret_is_created_if_the_flags_would_lose_it() {
    let server = start_server();
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display();
    fs::write(directory.path().join("file"), "").unwrap();
    std::os::unix::fs::symlink("file", directory.path().join("link")).unwrap();

    for (command, _) in COMMANDS {
        for flags in ["--field SecretId".into(), format!("--out {root}/file/saved")] {
            assert_ne!(run_line(&server, &format!("{command} {flags}")).0, ExitCode::SUCCESS, "{command} {flags}");
        }
    }
    for name in ["", "link", "missing/"] {
        assert_eq!(run_line(&server, &format!("acl bootstrap --out {root}/{name}")).0, ExitCode::from(2), "{name}");
    }

    assert_eq!(server.seen().len(), 0);
}

#[test]
fn the_secret_is_printed_if_the_write_fails_after_the_request() {
    let server = start_server();
    let directory = tempfile::tempdir().unwrap();
    // A directory occupies the name of the temporary file.
    fs::create_dir(directory.path().join(".saved.new")).unwrap();

    for (command, _) in COMMANDS {
        for flags in ["", "--field File"] {
            let line = format!("{command} --out {}/saved {flags}", directory.path().display());
            let (code, output, errors) = run_line(&server, &line);

            assert_eq!(code, ExitCode::from(1), "{line}");
            assert!(output.contains(SECRET) && errors.contains("cannot write the secret"), "{line}: {output}{errors}");
        }
    }
}

#[test]
fn a_saved_secret_survives_a_misspelled_field_and_a_failed_command() {
    let server = start_server();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("saved");

    for (command, message) in [
        ("acl bootstrap --field Accessor", "fields are AccessorID, File"),
        ("acl token clone 2", "status 404"),
        ("acl token read 2", "did not return the token's secret"),
    ] {
        let (code, _, errors) = run_line(&server, &format!("{command} --out {}", file.display()));

        assert!(code != ExitCode::SUCCESS && errors.contains(message), "{errors}");
        assert_eq!(fs::read_to_string(&file).unwrap(), format!("{SECRET}\n"));
    }
}

#[test]
fn commands_without_json_output_refuse_field() {
    let server = start_server();

    for command in ["ca roots --pem", "bundle show --pem", "completion bash"] {
        assert_eq!(run_line(&server, &format!("{command} --field ID")).0, ExitCode::from(2), "{command}");
    }
}

#[test]
fn field_prints_one_line_per_record_of_a_stream() {
    let mut printed = Vec::new();
    let mut notes = Vec::new();
    let mut output = Output::new(Format::Table, &mut printed).with_notes(&mut notes).with_field(Some("a".into()));

    for record in [r#"{"a": "x\ny"}"#, "{}", "{}", r#"{"a": [1]}"#] {
        output.stored_json_line(record).unwrap();
    }

    assert_eq!(printed, b"x\\ny\n\n\n[1]\n");
    assert_eq!(String::from_utf8(notes).unwrap().lines().count(), 1);
}
