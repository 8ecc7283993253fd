//! Tests of deleting ACL objects and listing them across namespaces.

use super::*;

const ACCESSOR: &str = "11111111-2222-4333-8444-555555555555";
const SECRET: &str = "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6";
const UNKNOWN: &str = "7e57ab1e-0000-4000-8000-00000000c0de";

/// As in Consul, the API reports success for deleting a token that does not exist.
#[test]
fn token_is_deleted_by_accessor_or_secret_and_an_unknown_id_is_noted() {
    let token = json!({ "AccessorID": ACCESSOR }).to_string();
    let path = |method: &str, id: &str| -> &'static str { format!("{method} /v1/acl/token/{id}").leak() };
    let server = Canned::start(vec![
        (path("GET", ACCESSOR), 200, token.clone()),
        (path("DELETE", ACCESSOR), 200, "true".into()),
        ("GET /v1/acl/token/self", 200, token),
    ]);

    let done = format!("The token {ACCESSOR} was deleted.\n");
    assert_eq!(server.output(&["acl", "token", "delete", ACCESSOR]), done);

    server.seen();
    assert_eq!(server.output(&["acl", "token", "delete", SECRET]), done);
    let seen: Vec<_> =
        server.seen().into_iter().map(|(request, token, _)| (request, token.unwrap_or_default())).collect();
    assert_eq!(seen[1], ("GET /v1/acl/token/self".to_owned(), SECRET.to_owned()));
    assert_eq!(seen[2], (path("DELETE", ACCESSOR).to_owned(), "secret".to_owned()), "with the caller's own token");

    let server = Canned::start(vec![("GET /v1/acl/token/self", 403, "ACL not found".into())]);
    let (code, output, errors) = server.run(&["acl", "token", "delete", UNKNOWN]);
    assert_eq!((code, output.as_str()), (ExitCode::SUCCESS, ""), "deletion is idempotent");
    assert!(errors.starts_with("note: nothing was deleted") && !errors.contains(UNKNOWN), "{errors}");
    assert_eq!(server.run(&["acl", "token", "delete", ""]).0, ExitCode::from(2), "an empty variable");
}

#[test]
fn deleting_a_missing_object_is_an_error() {
    let server = Canned::start(Vec::new());
    for command in [
        &["acl", "binding-rule", "delete", UNKNOWN][..],
        &["acl", "auth-method", "delete", UNKNOWN],
        &["acl", "role", "delete", UNKNOWN],
    ] {
        let (code, output, errors) = server.run(command);
        assert_eq!((code, output.as_str()), (ExitCode::from(1), ""), "{command:?}");
        assert!(!errors.contains(UNKNOWN), "{errors}");
        assert!(server.seen().iter().all(|(request, _, _)| request.starts_with("GET")), "{command:?}");
    }
}

#[test]
fn wildcard_namespace_list_has_a_namespace_column() {
    let policies =
        json!([{ "ID": "1", "Name": "administrators" }, { "ID": "2", "Name": "administrators", "Namespace": "dock" }]);
    let server = Canned::start(vec![("GET /v1/acl/policies", 200, policies.to_string())]);

    expect![[r#"
        Namespace  ID  Name            Description
        default    1   administrators
        dock       2   administrators
    "#]]
    .assert_eq(&server.output(&["--namespace", "*", "acl", "policy", "list"]));
    assert!(server.output(&["acl", "policy", "list"]).starts_with("ID"));
}

#[test]
fn listing_a_missing_namespace_is_an_error() {
    let responses = |status| {
        let text = "Namespace not found: none has this name".to_owned();
        vec![("GET /v1/acl/tokens", 200, "[]".into()), ("GET /v1/namespace/north-peir", status, text)]
    };

    let list = ["--namespace", "north-peir", "acl", "token", "list"];
    let (code, _, errors) = Canned::start(responses(404)).run(&list);
    assert!(code == ExitCode::from(1) && errors.contains("Namespace not found"), "{errors}");
    assert_eq!(Canned::start(responses(403)).run(&list).0, ExitCode::SUCCESS, "the namespace is not readable");

    let (code, _, errors) = Canned::start(Vec::new()).run(&["--namespace", "*", "leaf", "get", "web"]);
    assert_ne!(code, ExitCode::SUCCESS, "{errors}");
}
