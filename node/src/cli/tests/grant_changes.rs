//! `acl token update` and `acl role update` replace, add and remove permissions.

use super::*;

/// Runs an update against a server whose response has only the policy `a`. Returns the exit code, the body of the write
/// and the standard error.
fn update(kind: &str, flags: &str) -> (ExitCode, Option<Value>, String) {
    let before = json!({
        "ID": "1", "Namespace": "shop", "Hash": "h",
        "Policies": [{ "ID": "1", "Name": "a" }, { "ID": "2", "Name": "b" }],
        "Roles": [{ "ID": "3", "Name": "r" }],
        "ServiceIdentities": [{ "ServiceName": "web", "Datacenters": ["dc1", "dc2"] }],
        "NodeIdentities": [{ "NodeName": "n", "Datacenter": "dc1" }],
        "TemplatedPolicies": [{ "TemplateName": "builtin/service", "TemplateVariables": { "Name": "db" } }],
    });
    let after = json!({ "Policies": [{ "ID": "1", "Name": "a" }] });
    let [write_token, write_role] = if flags.starts_with("--policy") {
        ["PUT /v1/acl/token/1", "PUT /v1/acl/role/1"]
    } else {
        ["PUT /v1/acl/token/1?expected-hash=h", "PUT /v1/acl/role/1?expected-hash=h"]
    };
    let server = Canned::start(vec![
        ("GET /v1/acl/token/1", 200, before.to_string()),
        (write_token, 200, after.to_string()),
        ("GET /v1/acl/role/name/1", 200, before.to_string()),
        (write_role, 200, after.to_string()),
    ]);

    let arguments: Vec<_> = ["acl", kind, "update", "1"].into_iter().chain(flags.split(' ')).collect();
    let (code, _, errors) = server.run(&arguments);

    let write = server.seen().into_iter().find(|(request, ..)| request.starts_with("PUT"));
    (code, write.map(|(.., body)| body), errors)
}

#[test]
fn add_and_remove_keep_the_other_entries() {
    for (flags, list, field, expected) in [
        ("--policy c", "Policies", "Name", &["c"][..]),
        ("--add-policy c --add-policy a", "Policies", "Name", &["a", "b", "c"]),
        ("--remove-policy a --remove-policy b", "Policies", "Name", &[]),
        ("--add-policy c", "TemplatedPolicies", "TemplateName", &["builtin/service"]),
        ("--add-service-identity api", "ServiceIdentities", "ServiceName", &["web", "db", "api"]),
        ("--remove-service-identity shop/web", "ServiceIdentities", "ServiceName", &["db"]),
        ("--remove-service-identity web:dc2,dc1", "ServiceIdentities", "ServiceName", &["db"]),
        ("--remove-service-identity db", "TemplatedPolicies", "TemplateName", &[]),
        ("--remove-node-identity n:dc1 --add-node-identity m:dc1", "NodeIdentities", "NodeName", &["m"]),
    ] {
        for kind in ["token", "role"] {
            let body = update(kind, flags).1.expect(flags);

            let entries = body[list].as_array().into_iter().flatten();
            let names: Vec<_> = entries.filter_map(|entry| entry[field].as_str()).collect();
            assert_eq!(names, expected, "{kind} {flags}");
        }
    }

    let body = update("token", "--remove-role r --add-role s").1.unwrap();
    assert_eq!(body["Roles"], json!([{ "ID": "", "Name": "s" }]));
}

#[test]
fn entries_that_are_missing_from_the_response_are_reported_as_removed() {
    expect![[r#"
        note: removed the policy `b`
        note: removed the role `r`
        note: removed the service identity `web:dc1,dc2`
        note: removed the service identity `db`
        note: removed the node identity `n:dc1`
    "#]]
    .assert_eq(&update("token", "--policy a").2);

    assert!(update("role", "--policy a").2.starts_with("note: removed the policy `b`\n"));
}

#[test]
fn an_unmatched_removal_or_conflicting_flags_change_nothing() {
    for flags in [
        "--add-policy c --remove-policy typo",
        "--remove-service-identity web:dc1",
        "--remove-service-identity other/web",
        "--policy a --add-policy b",
    ] {
        let (code, body, errors) = update("token", flags);
        assert_eq!((code, body), (ExitCode::from(2), None), "{flags}: {errors}");
    }
}
