//! The CLI's tables fit a terminal, and commands accept the IDs that they show.

use std::path::Path;

use carrack_tests::{binary, cluster::Cluster, command::Carrack, wait};

#[test]
fn tables_fit_120_columns_and_commands_accept_their_shortened_ids() {
    let cluster = Cluster::form(1);
    let run = |line: &str| cluster.carrack(&Vec::from_iter(line.split(' '))).expect_output();
    let on_terminal = |line: &str| {
        let line = format!("'{}' {line} 2>/dev/null", binary::carrack().display());
        let command = Carrack::of(Path::new("script"), ["--quiet", "--return", "--command", &line, "/dev/null"]);
        let address = cluster.any().http.to_string();
        command.env("CARRACK_HTTP_ADDR", address).env("CARRACK_TOKEN", &cluster.token).run().expect_output()
    };
    let cell = |command: &str, row: &str, column: usize| {
        let table = on_terminal(command);
        let line = table.lines().find(|line| line.contains(row)).unwrap_or_else(|| panic!("{table}"));
        line.split_whitespace().nth(column).expect("the table row has too few columns").to_owned()
    };

    let long = "description-".repeat(20);
    run(&format!("acl policy create --name readers --description {long} --rules operator=\"read\""));
    run(&format!("acl role create --name team --description {long} --policy readers"));
    run(&format!("acl token create --description {long} --role team"));
    run(&format!("intention create api web --allow --description {long}"));
    cluster.client().read("/v1/agent/connect/ca/leaf/web").expect("failed to issue a leaf certificate");

    let lists = ["acl token list", "acl policy list", "acl role list", "intention list", "leaf list", "audit list"];
    for command in lists.into_iter().chain(["ca roots", "members list", "federation list", "jwt keys", "status"]) {
        let table = on_terminal(command);
        assert!(table.lines().all(|line| line.chars().count() <= 120), "{table}");
    }
    assert!(on_terminal("acl token list --wide").contains(&long) && run("acl token list").contains(&long));

    for (kind, row) in [("token", "description-"), ("role", "team"), ("policy", "readers")] {
        let id = cell(&format!("acl {kind} list"), row, 0);
        assert!(id.len() == 8 && run(&format!("acl {kind} read {id}")).contains(&long), "{id}");
        run(&format!("acl {kind} delete {id}"));
        assert!(!run(&format!("acl {kind} list")).contains(&id));
    }

    for id in ["abcdef01-0000-4000-8000-000000000001", "abcdef01-0000-4000-8000-000000000002"] {
        let body = serde_json::json!({ "AccessorID": id });
        cluster.client().send("PUT", "/v1/acl/token", Some(&body)).expect("the server did not respond");
    }
    let refused = cluster.carrack(&["acl", "token", "delete", "abcdef01"]);
    assert!(refused.code == Some(2) && refused.errors.contains("2 IDs start with"), "{}", refused.errors);

    let serial = cell("leaf list", "web", 0);
    let accessor = cell("leaf list", "web", 3);
    let root = cell("ca roots", "yes", 0);
    assert_eq!([serial.len(), accessor.len(), root.len()], [11, 8, 11]);
    assert!(run(&format!("leaf list --root {root} --accessor {accessor}")).contains(&serial));

    run(&format!("leaf revoke {serial}"));
    assert!(run("leaf revoked").contains(&serial));

    // Issue another leaf: a root whose certificates are all revoked would be removed from the trust bundle immediately.
    cluster.client().read("/v1/agent/connect/ca/leaf/api").expect("failed to issue a leaf certificate");
    run("ca rotate");
    wait::until("the root to retire", || cluster.carrack(&["ca", "taint", "--root", &root]).output_or_reason());
}
