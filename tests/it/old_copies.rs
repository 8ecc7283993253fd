//! Data directories that come back from old copies: the server says so, the others refuse it and name it, and nothing
//! is undone.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use carrack_proto::stored::{self, Kind, v1::StoredIncarnations};
use carrack_tests::{
    cluster::Cluster,
    load::csr,
    server::{Server, Start},
    wait,
    wan::Wan,
};
use serde_json::{Value, json};

/// What both sides say.
const OLD_COPY: &str = "runs from an old copy of its data directory";

#[test]
fn a_deleted_token_stays_deleted_when_an_old_copy_comes_back_while_the_others_are_off() {
    let mut cluster = Cluster::form(3);
    let (accessor, secret) = make_token(&cluster);
    wait::until("b to have a key for JWT-SVIDs", || {
        let status = sign_jwt(&mut cluster, "b", &secret);
        wait::holds(status == 200, || status.to_string())
    });
    let copy = tempfile::tempdir().expect("a temporary directory can be made");
    copy_and_go_on(&mut cluster, "b", copy.path());
    cluster.server("c").stop();
    let deleted = cluster.carrack(&["acl", "token", "delete", &accessor]);
    assert!(deleted.code == Some(0), "{deleted:?}");
    put_back(&mut cluster, "b", copy.path());
    cluster.server("a").stop();
    // Neither of these two knows of the deletion, and they are a majority.
    for name in ["b", "c"] {
        cluster.server(name).start(Start::Again);
    }
    says_so(&mut cluster, "b");
    names(&mut cluster, "c", "b");
    cluster.server("a").start(Start::Again);
    for name in ["a", "c"] {
        cluster.server(name).wait_until_ready();
        assert_eq!(sign(&mut cluster, name, &secret), 403, "{name} issues for a deleted token");
    }
    assert_ne!(sign(&mut cluster, "b", &secret), 200, "the old copy issues");
    assert_eq!(sign_jwt(&mut cluster, "b", &secret), 503, "the old copy signs JWT-SVIDs");
    names(&mut cluster, "a", "b");
    join_anew(&mut cluster, "b");
    assert_eq!(sign(&mut cluster, "b", &secret), 403, "b issues for a deleted token");
}

#[test]
fn an_old_copy_that_comes_back_while_the_others_run_is_not_ready_and_is_named() {
    let mut cluster = Cluster::form(3);
    let copy = tempfile::tempdir().expect("a temporary directory can be made");
    let name = cluster.followers().remove(0);
    copy_and_go_on(&mut cluster, &name, copy.path());
    make_token(&cluster);
    put_back(&mut cluster, &name, copy.path());
    cluster.server(&name).start(Start::Again);
    says_so(&mut cluster, &name);
    let leader = cluster.servers.iter().filter(|server| server.name != name).find_map(|server| {
        let status = server.status(&cluster.token).ok()?;
        status["Leader"]["NodeName"].as_str().map(str::to_owned)
    });
    names(&mut cluster, &leader.expect("the others have a leader"), &name);
    // Started again, it is still the same copy.
    cluster.server(&name).stop();
    cluster.server(&name).start(Start::Again);
    says_so(&mut cluster, &name);
}

#[test]
fn a_datacenter_of_one_server_goes_on_from_a_copy() {
    let mut cluster = Cluster::form(1);
    let copy = tempfile::tempdir().expect("a temporary directory can be made");
    cluster.server("a").stop();
    copy_directory(&cluster.server("a").data_directory(), copy.path());
    cluster.server("a").start(Start::Again);
    cluster.server("a").wait_until_ready();
    let (_, secret) = make_token(&cluster);
    put_back(&mut cluster, "a", copy.path());
    cluster.server("a").start(Start::Again);
    cluster.server("a").wait_until_ready();
    assert_eq!(sign(&mut cluster, "a", &secret), 403, "a token that was made after the copy is there");
    make_token(&cluster);
}

#[test]
fn a_majority_that_was_lost_begins_from_copies_with_the_flag_and_keeps_what_the_newest_directory_has() {
    let mut cluster = Cluster::form(3);
    let copies = ["b", "c"].map(|name| (name, tempfile::tempdir().expect("a temporary directory can be made")));
    for (name, copy) in &copies {
        copy_and_go_on(&mut cluster, name, copy.path());
    }
    let (_, secret) = make_token(&cluster);
    cluster.server("a").stop();
    for (name, copy) in &copies {
        put_back(&mut cluster, name, copy.path());
    }
    for names in [&["a", "b"][..], &["c"]] {
        for name in names {
            cluster.server(name).flags.push("--all-restored".into());
            cluster.server(name).start(Start::Again);
        }
        names.iter().for_each(|name| cluster.server(name).wait_until_ready());
    }
    cluster.wait_until_known(&secret);
    cluster.kill_all();
    for server in &mut cluster.servers {
        server.flags.retain(|flag| flag != "--all-restored");
        server.start(Start::Again);
    }
    // A restarted server lists its issuer before a leader is elected.
    wait::until("c to issue", || {
        let status = sign(&mut cluster, "c", &secret);
        wait::holds(status == 200, || format!("status {status}"))
    });
}

/// The primary's log has passed the secondary's cursors again, so that only digests show what it has missed.
#[test]
fn a_secondary_that_connects_late_to_a_restored_primary_hears_of_deleted_tokens_and_revoked_leaves() {
    const READ_ANEW: &str = "did not match the primary at revision";
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::form_primary(1, &wan);
    let secondary = Cluster::form_secondary(1, "dc2", &primary);
    let put = |cluster: &Cluster, path: &str, body: Value| {
        let answer = cluster.any().client().with_token(&cluster.token).send("PUT", path, Some(&body));
        let answer = answer.expect("an answer");
        assert_eq!(answer.status, 200, "{}", answer.body);
        answer.json()
    };
    let expiring = |cluster: &Cluster| put(cluster, "/v1/acl/token", json!({ "ExpirationTTL": "1h" }));
    let token = expiring(&primary);
    let text = |field: &str| token[field].as_str().expect("a token has its ids");
    let revoke = |cluster: &Cluster, serial: &str| {
        put(cluster, "/v1/carrack/revocation", json!({ "SerialNumber": serial, "NotAfter": token["ExpirationTime"] }))
    };
    let wait_until_revoked = |serial: &str| {
        let client = secondary.any().client().with_token(&secondary.token);
        wait::until("the secondary to hear of a revocation", || {
            let answer = client.read(&format!("/v1/carrack/revocation?stale&serial={serial}"))?;
            wait::holds(answer["Revoked"] == true, || answer.to_string())
        });
    };
    let copy = tempfile::tempdir().expect("a temporary directory can be made");
    copy_and_go_on(&mut primary, "a", copy.path());
    (0..20).for_each(|_| drop(expiring(&primary)));
    let (lost, missed) = ("01".repeat(20), "02".repeat(20));
    revoke(&primary, &lost);
    wait_until_revoked(&lost);
    secondary.wait_until_known(expiring(&primary)["SecretID"].as_str().expect("a token has a secret"));
    assert!(!secondary.any().log().contains(READ_ANEW), "{}", secondary.any().log_tail());

    wan.cut();
    put_back(&mut primary, "a", copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    primary.carrack(&["acl", "token", "delete", text("AccessorID")]).expect_output();
    revoke(&primary, &missed);
    (0..60).for_each(|_| drop(expiring(&primary)));
    wan.heal();
    let client = secondary.any().client().with_token(text("SecretID"));
    wait::until("the secondary to forget the deleted token", || {
        let answer = client.send("GET", "/v1/acl/token/self?stale", None)?;
        wait::holds(answer.status == 403, || format!("{} {}", answer.status, answer.body))
    });
    wait_until_revoked(&missed);
    assert!(secondary.any().log().matches(READ_ANEW).count() >= 2, "{}", secondary.any().log_tail());
}

#[test]
fn a_secondary_forgets_with_a_primary_that_came_back_from_copies() {
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::form_primary(1, &wan);
    let secondary = Cluster::form_secondary(1, "dc2", &primary);
    let copy = tempfile::tempdir().expect("a temporary directory can be made");
    primary.server("a").stop();
    copy_directory(&primary.server("a").data_directory(), copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    let (_, forgotten) = make_token(&primary);
    secondary.wait_until_known(&forgotten);
    put_back(&mut primary, "a", copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    let (_, kept) = make_token(&primary);
    let client = secondary.any().client().with_token(&forgotten);
    wait::until("the secondary to forget a token that the primary does not have", || {
        let answer = client.send("GET", "/v1/acl/token/self?stale", None)?;
        wait::holds(answer.status == 403, || format!("{} {}", answer.status, answer.body))
    });
    secondary.wait_until_known(&kept);
}

/// The secondary issues under a root that the copy does not know.
#[test]
fn a_halt_reaches_a_secondary_that_knows_later_roots_and_one_rotation_brings_it_back() {
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::form_primary(1, &wan);
    let secondary = Cluster::form_secondary(1, "dc2", &primary);
    let copy = tempfile::tempdir().expect("a temporary directory can be made");
    primary.server("a").stop();
    copy_directory(&primary.server("a").data_directory(), copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    rotate_both(&primary, &secondary, 2);
    put_back(&mut primary, "a", copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    primary.carrack(&["ca", "halt"]).expect_output();
    for (cluster, problem) in
        [(&secondary, "rejects the primary's roots"), (&primary, "`dc2` issues certificates under a root")]
    {
        wait::until("both to halt and to name what differs", || {
            let status = cluster.any().status(&cluster.token)?;
            let problems = status["Problems"].to_string();
            let is_named = problems.contains(problem) && problems.contains("`carrack ca rotate`");
            wait::holds(status["Halted"] == true && is_named, || status.to_string())
        });
    }
    primary.carrack(&["ca", "unhalt"]).expect_output();
    rotate_both(&primary, &secondary, 3);
}

/// Rotates the root, until both datacenters issue under this activation.
fn rotate_both(primary: &Cluster, secondary: &Cluster, activation: u64) {
    primary.carrack(&["ca", "rotate", "--yes"]).expect_output();
    for cluster in [primary, secondary] {
        wait::until(&format!("activation {activation} in both datacenters"), || {
            let client = cluster.any().client().with_token(&cluster.token);
            let ca = client.send("GET", "/v1/carrack/ca", None)?;
            wait::holds(ca.status == 200 && ca.json()["Activation"] == activation, || ca.body.clone())
        });
    }
}

pub(crate) fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory can be made");
    let mode = fs::metadata(from).expect("a directory has a mode").permissions();
    fs::set_permissions(to, mode).expect("a mode can be set");
    for entry in fs::read_dir(from).expect("a directory can be read") {
        let entry = entry.expect("a directory can be read");
        let to = to.join(entry.file_name());
        match entry.file_type().expect("a file has a type").is_dir() {
            true => copy_directory(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).expect("a file can be copied")),
        }
    }
}

/// Copies the data directory of a server that is off, and starts it again until the others know that.
fn copy_and_go_on(cluster: &mut Cluster, name: &str, copy: &Path) {
    let server = cluster.server(name);
    server.stop();
    copy_directory(&server.data_directory(), copy);
    server.start(Start::Again);
    server.wait_until_ready();
    let own = starts(server).own;
    for other in cluster.servers.iter().filter(|other| other.name != name) {
        wait::until(&format!("{} to know that {name} was started", other.name), || {
            let others = starts(other).others;
            wait::holds(others.values().any(|known| known.start == own), || format!("{others:?}"))
        });
    }
}

fn starts(server: &Server) -> StoredIncarnations {
    let bytes = fs::read(server.data_directory().join("snapshots/starts")).expect("a server has written its start");
    stored::decode(Kind::Incarnations, &bytes).expect("the file of starts is whole")
}

fn put_back(cluster: &mut Cluster, name: &str, copy: &Path) {
    let server = cluster.server(name);
    server.stop();
    server.wipe();
    copy_directory(copy, &server.data_directory());
    // A directory that others can enter is refused.
    let mode = fs::Permissions::from_mode(0o700);
    fs::set_permissions(server.data_directory(), mode).expect("the owner may change the mode");
}

/// Waits until a server says that it is an old copy, and is not ready.
fn says_so(cluster: &mut Cluster, name: &str) {
    let client = cluster.server(name).client();
    let ready = wait::until(&format!("{name} to say what it is"), || {
        let ready = client.send("GET", "/readyz", None)?;
        wait::holds(ready.body.contains(OLD_COPY), || ready.body.clone()).map(|()| ready)
    });
    assert_eq!(ready.status, 503);
    assert!(ready.body.contains("carrack members remove") && ready.body.contains("--join"), "{}", ready.body);
}

/// Waits until a server names another one as an old copy in its status.
fn names(cluster: &mut Cluster, name: &str, copy: &str) {
    let token = cluster.token.clone();
    let server = cluster.server(name);
    wait::until(&format!("{name} to name {copy}"), || {
        let problems = server.status(&token)?["Problems"].clone();
        let named = |problem: &Value| {
            let text = problem.as_str().unwrap_or_default();
            text.starts_with(&format!("{copy}: ")) && text.contains(OLD_COPY)
        };
        wait::holds(problems.as_array().is_some_and(|all| all.iter().any(named)), || problems.to_string())
    });
}

/// Does what both sides say: the server comes back under a new id.
fn join_anew(cluster: &mut Cluster, name: &str) {
    let removed = cluster.carrack(&["members", "remove", name]);
    assert!(removed.code == Some(0), "{removed:?}");
    let token = cluster.join_token(name);
    cluster.server(name).stop();
    cluster.server(name).wipe();
    cluster.server(name).start(Start::Join(&token));
    cluster.server(name).wait_until_ready();
    cluster.wait_until_voting(name);
}

/// The ids of a new token for the service `web`.
fn make_token(cluster: &Cluster) -> (String, String) {
    let body = json!({ "ServiceIdentities": [{ "ServiceName": "web" }] });
    let client = cluster.any().client().with_token(&cluster.token);
    let made = wait::until("a token", || {
        let made = client.send("PUT", "/v1/acl/token", Some(&body))?;
        wait::holds(made.status == 200, || made.body.clone()).map(|()| made)
    });
    let text = |field: &str| made.json()[field].as_str().expect("a token has its ids").to_owned();
    cluster.wait_until_caught_up();
    (text("AccessorID"), text("SecretID"))
}

/// How a server answers a request for a leaf of `web`.
fn sign(cluster: &mut Cluster, name: &str, secret: &str) -> u16 {
    let body = json!({ "Csr": csr(cluster, "web") });
    let client = cluster.server(name).client().with_token(secret);
    client.send("PUT", "/v1/carrack/sign", Some(&body)).expect("an answer").status
}

/// The same for a JWT-SVID.
fn sign_jwt(cluster: &mut Cluster, name: &str, secret: &str) -> u16 {
    let body = json!({ "Service": "web", "Audience": ["db"] });
    let client = cluster.server(name).client().with_token(secret);
    client.send("PUT", "/v1/carrack/jwt-svid", Some(&body)).expect("an answer").status
}
