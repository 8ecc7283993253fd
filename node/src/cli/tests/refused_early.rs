//! Tests of input that a command rejects before it sends a request.

use super::*;

const PRIVATE: &str = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n";
const PUBLIC: &str = "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n";

#[test]
fn private_key_passed_as_public_material_is_not_sent() {
    let server = Canned::start(vec![]);
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("failed to write the file");
        path.display().to_string()
    };

    let key = write("key.pem", &format!("{PUBLIC}{PRIVATE}"));
    let set = write(
        "set.json",
        &json!({ "keys": [{ "kty": "EC", "use": "jwt-svid", "kid": "a", "d": "c2VjcmV0" }] }).to_string(),
    );
    let config = write("config.json", &json!({ "JWTValidationPubKeys": [PRIVATE] }).to_string());

    let create = ["acl", "auth-method", "create", "--name", "ci"];
    for arguments in [
        [&create[..], &["--keys", &key]].concat(),
        [&create[..], &["--keys", &set]].concat(),
        [&create[..], &["--config", &config]].concat(),
        [&create[..], &["--type", "kubernetes", "--kubernetes-ca-cert", &key]].concat(),
        vec!["bundle", "set", "example.org", &set],
        vec!["bundle", "federate", "example.org", "https://example.org/bundle", "--bundle", &set],
        vec!["ca", "import", &key],
    ] {
        let (code, _, errors) = server.run(&arguments);
        assert_eq!(code, ExitCode::FAILURE, "{arguments:?}: {errors}");
        assert!(errors.contains("private") && !errors.contains("c2VjcmV0"), "{errors}");
    }
    assert_eq!(server.seen().len(), 0);
}

#[test]
fn only_the_pem_blocks_of_a_key_file_are_sent() {
    let server =
        Canned::start(vec![("PUT /v1/acl/auth-method", 200, json!({ "Name": "ci", "Type": "jwt" }).to_string())]);
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("keys.pem");
    std::fs::write(&path, format!("privateExponent: 00:01\n{PUBLIC}{PUBLIC}")).expect("failed to write the file");

    server.output(&["acl", "auth-method", "create", "--name", "ci", "--keys", &path.display().to_string()]);
    // The command first reads the method that it may replace.
    assert_eq!(server.seen()[1].2["Config"]["JWTValidationPubKeys"], json!([PUBLIC, PUBLIC]));
}

#[test]
fn a_login_does_not_read_the_token_file_that_it_is_about_to_create() {
    let login = json!({ "SecretID": "new", "AccessorID": "a" }).to_string();
    let server = Canned::start(vec![("POST /v1/acl/login", 200, login)]);
    let directory = tempfile::tempdir().expect("a directory");
    let [bearer, sink] = ["bearer", "sink"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&bearer, "a.b.c").expect("failed to write the file");

    let arguments = ["carrack", "login", "--method", "ci", "--bearer-token-file", &bearer, "--token-sink-file", &sink];
    let environment = [("CARRACK_HTTP_ADDR", server.address.clone()), ("CONSUL_HTTP_TOKEN_FILE", sink.clone())];
    let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
    let code = carrack_cli::program::run::<crate::cli::Cli>(
        arguments.map(Into::into),
        &environment,
        &mut Vec::new(),
        &mut Vec::new(),
        false,
    );

    assert_eq!(code, ExitCode::SUCCESS);
    assert_eq!(std::fs::read_to_string(&sink).expect("the token is saved").trim(), "new");
}

#[test]
fn login_is_skipped_or_undone_if_the_token_cannot_be_saved() {
    let login = json!({ "SecretID": "new", "AccessorID": "a" }).to_string();
    let server = Canned::start(vec![("POST /v1/acl/login", 200, login), ("POST /v1/acl/logout", 200, "true".into())]);
    let directory = tempfile::tempdir().expect("a directory");
    let bearer = directory.path().join("shown");
    std::fs::write(&bearer, "a.b.c").expect("failed to write the file");
    let log_in = |sink: &std::path::Path| {
        let bearer = bearer.display().to_string();
        let sink = sink.display().to_string();
        server.run(&["login", "--method", "ci", "--bearer-token-file", &bearer, "--token-sink-file", &sink])
    };

    let (code, _, errors) = log_in(directory.path());
    assert_eq!(code, ExitCode::from(2), "{errors}");
    assert_eq!(server.seen().len(), 0, "no login is attempted if the sink is a directory");

    let (code, _, errors) = log_in(&bearer.join("below/a/file"));
    assert_eq!(code, ExitCode::FAILURE, "{errors}");
    let seen: Vec<_> = server.seen().into_iter().map(|(request, token, _)| (request, token)).collect();
    let with_token = |request: &str, token: &str| (request.to_owned(), Some(token.to_owned()));
    assert_eq!(seen, [with_token("POST /v1/acl/login", "secret"), with_token("POST /v1/acl/logout", "new")]);
}
