//! Servers restarted from an old file-level copy of their data directory. Such a server reports it, its peers reject
//! and report it, and no committed write is rolled back.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use carrack_proto::stored::{self, Kind, v1::StoredIncarnations};
use carrack_tests::{
    cluster::Cluster,
    directory::copy_directory,
    load::csr,
    server::{Server, Start},
    wait,
    wan::Wan,
};
use serde_json::{Value, json};

/// The message that both the restored server and its peers report.
const OLD_COPY: &str = "runs from an old copy of its data directory";

#[test]
fn a_deleted_token_stays_deleted_when_an_old_copy_starts_while_its_peers_are_down() {
    let mut cluster = Cluster::form(3);
    let (accessor, secret) = create_token(&cluster);
    wait::until("b to have a key for JWT-SVIDs", || {
        let status = sign_jwt(&mut cluster, "b", &secret);
        wait::holds(status == 200, || status.to_string())
    });

    let copy = tempfile::tempdir().expect("failed to create a temporary directory");
    copy_and_restart(&mut cluster, "b", copy.path());
    cluster.server("c").stop();
    let deleted = cluster.carrack(&["acl", "token", "delete", &accessor]);
    assert!(deleted.code == Some(0), "{deleted:?}");

    restore_copy(&mut cluster, "b", copy.path());
    cluster.server("a").stop();

    // Servers b and c form a majority, and neither has the token's deletion in its Raft log.
    for name in ["b", "c"] {
        cluster.server(name).start(Start::Again);
    }
    wait_until_self_reported(&mut cluster, "b");
    wait_until_reported_by(&mut cluster, "c", "b");

    cluster.server("a").start(Start::Again);
    for name in ["a", "c"] {
        cluster.server(name).wait_until_ready();
        assert_eq!(sign(&mut cluster, name, &secret), 403, "expected {name} to refuse the deleted token");
    }
    assert_ne!(sign(&mut cluster, "b", &secret), 200, "the server with the old copy issued a certificate");
    assert_eq!(sign_jwt(&mut cluster, "b", &secret), 503, "expected the server with the old copy to refuse JWT-SVIDs");
    wait_until_reported_by(&mut cluster, "a", "b");

    wipe_and_rejoin(&mut cluster, "b");
    assert_eq!(sign(&mut cluster, "b", &secret), 403, "expected server b to refuse the deleted token");
}

#[test]
fn an_old_copy_among_running_peers_is_not_ready_and_is_reported() {
    let mut cluster = Cluster::form(3);
    let copy = tempfile::tempdir().expect("failed to create a temporary directory");
    let name = cluster.followers().remove(0);
    copy_and_restart(&mut cluster, &name, copy.path());
    create_token(&cluster);

    restore_copy(&mut cluster, &name, copy.path());
    cluster.server(&name).start(Start::Again);

    wait_until_self_reported(&mut cluster, &name);
    let leader = cluster.servers.iter().filter(|server| server.name != name).find_map(|server| {
        let status = server.status(&cluster.token).ok()?;
        status["Leader"]["NodeName"].as_str().map(str::to_owned)
    });
    wait_until_reported_by(&mut cluster, &leader.expect("the other servers have no leader"), &name);

    // The old copy of the data directory is still detected after another restart.
    cluster.server(&name).stop();
    cluster.server(&name).start(Start::Again);
    wait_until_self_reported(&mut cluster, &name);
}

#[test]
fn a_single_server_datacenter_restarts_from_a_copy() {
    let mut cluster = Cluster::form(1);
    let copy = tempfile::tempdir().expect("failed to create a temporary directory");

    cluster.server("a").stop();
    copy_directory(&cluster.server("a").data_directory(), copy.path());
    cluster.server("a").start(Start::Again);
    cluster.server("a").wait_until_ready();
    let (_, secret) = create_token(&cluster);

    restore_copy(&mut cluster, "a", copy.path());
    cluster.server("a").start(Start::Again);
    cluster.server("a").wait_until_ready();

    assert_eq!(sign(&mut cluster, "a", &secret), 403, "expected the server not to know a token created after the copy");
    create_token(&cluster);
}

#[test]
fn all_restored_recovers_a_lost_majority_and_keeps_the_newest_data() {
    let mut cluster = Cluster::form(3);
    let copies = ["b", "c"].map(|name| (name, tempfile::tempdir().expect("failed to create a temporary directory")));
    for (name, copy) in &copies {
        copy_and_restart(&mut cluster, name, copy.path());
    }
    let (_, secret) = create_token(&cluster);

    cluster.server("a").stop();
    for (name, copy) in &copies {
        restore_copy(&mut cluster, name, copy.path());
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

    cluster.server("c").wait_until_ready();
    wait::until("c to issue", || {
        let status = sign(&mut cluster, "c", &secret);
        wait::holds(status == 200, || format!("status {status}"))
    });
}

/// The restored primary's log grows past the secondary's replication cursors, so only the table digests reveal the
/// missed changes.
#[test]
fn a_secondary_that_reconnects_late_to_a_restored_primary_replicates_deletions_and_revocations() {
    const DIGEST_MISMATCH: &str = "did not match the primary at revision";
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let put = |cluster: &Cluster, path: &str, body: Value| {
        let response = cluster.client().send("PUT", path, Some(&body));
        let response = response.expect("the server did not respond");
        assert_eq!(response.status, 200, "{}", response.body);
        response.json()
    };
    let expiring = |cluster: &Cluster| put(cluster, "/v1/acl/token", json!({ "ExpirationTTL": "1h" }));
    let token = expiring(&primary);
    let text = |field: &str| token[field].as_str().expect("the token has no AccessorID or no SecretID");
    let revoke = |cluster: &Cluster, serial: &str| {
        put(cluster, "/v1/carrack/revocation", json!({ "SerialNumber": serial, "NotAfter": token["ExpirationTime"] }))
    };
    let wait_until_revoked = |serial: &str| {
        let client = secondary.client();
        wait::until("the secondary to replicate the revocation", || {
            let response = client.read(&format!("/v1/carrack/revocation?stale&serial={serial}"))?;
            wait::holds(response["Revoked"] == true, || response.to_string())
        });
    };

    let copy = tempfile::tempdir().expect("failed to create a temporary directory");
    copy_and_restart(&mut primary, "a", copy.path());
    (0..20).for_each(|_| drop(expiring(&primary)));
    let lost = "01".repeat(20);
    let missed = "02".repeat(20);
    revoke(&primary, &lost);
    wait_until_revoked(&lost);
    secondary.wait_until_known(expiring(&primary)["SecretID"].as_str().expect("the token has no SecretID"));
    assert!(!secondary.any().log().contains(DIGEST_MISMATCH), "{}", secondary.any().log_tail());

    wan.cut();
    restore_copy(&mut primary, "a", copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    primary.carrack(&["acl", "token", "delete", text("AccessorID")]).expect_output();
    revoke(&primary, &missed);
    (0..60).for_each(|_| drop(expiring(&primary)));
    wan.heal();

    let client = secondary.any().client().with_token(text("SecretID"));
    wait::until("the secondary to forget the deleted token", || {
        let response = client.send("GET", "/v1/acl/token/self?stale", None)?;
        wait::holds(response.status == 403, || format!("{} {}", response.status, response.body))
    });
    wait_until_revoked(&missed);
    assert!(secondary.any().log().matches(DIGEST_MISMATCH).count() >= 2, "{}", secondary.any().log_tail());
}

#[test]
fn a_secondary_drops_tokens_that_a_restored_primary_lacks() {
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let copy = tempfile::tempdir().expect("failed to create a temporary directory");
    primary.server("a").stop();
    copy_directory(&primary.server("a").data_directory(), copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    let (_, forgotten) = create_token(&primary);
    secondary.wait_until_known(&forgotten);

    restore_copy(&mut primary, "a", copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    let (_, new_token) = create_token(&primary);

    let client = secondary.any().client().with_token(&forgotten);
    wait::until("the secondary to forget a token that the primary does not have", || {
        let response = client.send("GET", "/v1/acl/token/self?stale", None)?;
        wait::holds(response.status == 403, || format!("{} {}", response.status, response.body))
    });
    secondary.wait_until_known(&new_token);
}

/// The secondary issues under a root that was created after the primary's data directory was copied.
#[test]
fn a_halt_reaches_a_secondary_with_newer_roots_and_one_rotation_resynchronizes_it() {
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let copy = tempfile::tempdir().expect("failed to create a temporary directory");
    primary.server("a").stop();
    copy_directory(&primary.server("a").data_directory(), copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    rotate_both(&primary, &secondary, 2);

    restore_copy(&mut primary, "a", copy.path());
    primary.server("a").start(Start::Again);
    primary.server("a").wait_until_ready();
    primary.carrack(&["ca", "halt"]).expect_output();

    for (cluster, problem) in
        [(&secondary, "rejects the primary's roots"), (&primary, "`dc2` issues certificates under a root")]
    {
        wait::until("the datacenter to halt and report the diverged roots", || {
            let status = cluster.any().status(&cluster.token)?;
            let problems = status["Problems"].to_string();
            let is_named = problems.contains(problem) && problems.contains("`carrack ca rotate`");
            wait::holds(status["Halted"] == true && is_named, || status.to_string())
        });
    }

    primary.carrack(&["ca", "unhalt"]).expect_output();
    rotate_both(&primary, &secondary, 3);
}

/// Rotates the root, and waits until both datacenters report the activation number `activation`.
fn rotate_both(primary: &Cluster, secondary: &Cluster, activation: u64) {
    primary.carrack(&["ca", "rotate", "--yes"]).expect_output();
    for cluster in [primary, secondary] {
        wait::until(&format!("activation {activation} in both datacenters"), || {
            let client = cluster.client();
            let ca = client.send("GET", "/v1/carrack/ca", None)?;
            wait::holds(ca.status == 200 && ca.json()["Activation"] == activation, || ca.body.clone())
        });
    }
}

/// Stops a server, copies its data directory, restarts it, and waits until its peers have recorded its new incarnation.
fn copy_and_restart(cluster: &mut Cluster, name: &str, copy: &Path) {
    let server = cluster.server(name);
    server.stop();
    copy_directory(&server.data_directory(), copy);
    server.start(Start::Again);
    server.wait_until_ready();

    let own = incarnations(server).own;
    for other in cluster.servers.iter().filter(|other| other.name != name) {
        wait::until(&format!("{} to record the new incarnation of {name}", other.name), || {
            let others = incarnations(other).others;
            wait::holds(others.values().any(|known| known.start == own), || format!("{others:?}"))
        });
    }
}

fn incarnations(server: &Server) -> StoredIncarnations {
    let bytes =
        fs::read(server.data_directory().join("snapshots/starts")).expect("failed to read the incarnations file");
    stored::decode(Kind::Incarnations, &bytes).expect("failed to decode the incarnations file")
}

fn restore_copy(cluster: &mut Cluster, name: &str, copy: &Path) {
    let server = cluster.server(name);
    server.stop();
    server.wipe();
    copy_directory(copy, &server.data_directory());

    // The server refuses a data directory that other users can access.
    let mode = fs::Permissions::from_mode(0o700);
    fs::set_permissions(server.data_directory(), mode).expect("failed to set the directory's mode");
}

/// Waits until `/readyz` reports that the server runs from an old copy of its data directory.
fn wait_until_self_reported(cluster: &mut Cluster, name: &str) {
    let client = cluster.server(name).client();
    let ready = wait::until(&format!("{name} to report that it runs from an old copy"), || {
        let ready = client.send("GET", "/readyz", None)?;
        wait::holds(ready.body.contains(OLD_COPY), || ready.body.clone()).map(|()| ready)
    });

    assert_eq!(ready.status, 503);
    assert!(ready.body.contains("carrack members remove") && ready.body.contains("--join"), "{}", ready.body);
}

/// Waits until the status of server `name` reports that server `copy` runs from an old copy of its data directory.
fn wait_until_reported_by(cluster: &mut Cluster, name: &str, copy: &str) {
    let token = cluster.token.clone();
    let server = cluster.server(name);
    wait::until(&format!("{name} to report {copy} as an old copy"), || {
        let problems = server.status(&token)?["Problems"].clone();
        let named = |problem: &Value| {
            let text = problem.as_str().unwrap_or_default();
            text.starts_with(&format!("{copy}: ")) && text.contains(OLD_COPY)
        };
        wait::holds(problems.as_array().is_some_and(|all| all.iter().any(named)), || problems.to_string())
    });
}

/// Repairs a server that runs from an old copy, as its error advises: removes the server, wipes it, and joins it again
/// with a new node ID.
fn wipe_and_rejoin(cluster: &mut Cluster, name: &str) {
    let removed = cluster.carrack(&["members", "remove", name]);
    assert!(removed.code == Some(0), "{removed:?}");

    let token = cluster.join_token(name);
    cluster.server(name).stop();
    cluster.server(name).wipe();
    cluster.server(name).start(Start::Join(&token));
    cluster.server(name).wait_until_ready();
    cluster.wait_until_voting(name);
}

/// Creates a token for the service `web`, and returns its accessor and secret.
fn create_token(cluster: &Cluster) -> (String, String) {
    let body = json!({ "ServiceIdentities": [{ "ServiceName": "web" }] });
    let client = cluster.client();
    let created = wait::until("a token", || {
        let created = client.send("PUT", "/v1/acl/token", Some(&body))?;
        wait::holds(created.status == 200, || created.body.clone()).map(|()| created)
    });

    let text =
        |field: &str| created.json()[field].as_str().expect("the token has no AccessorID or no SecretID").to_owned();
    cluster.wait_until_caught_up();
    (text("AccessorID"), text("SecretID"))
}

/// Requests a leaf for `web` from a server, and returns the HTTP status.
fn sign(cluster: &mut Cluster, name: &str, secret: &str) -> u16 {
    let body = json!({ "Csr": csr(cluster, "web") });
    let client = cluster.server(name).client().with_token(secret);
    client.send("PUT", "/v1/carrack/sign", Some(&body)).expect("the server did not respond").status
}

/// Requests a JWT-SVID for `web` from a server, and returns the HTTP status.
fn sign_jwt(cluster: &mut Cluster, name: &str, secret: &str) -> u16 {
    let body = json!({ "Service": "web", "Audience": ["db"] });
    let client = cluster.server(name).client().with_token(secret);
    client.send("PUT", "/v1/carrack/jwt-svid", Some(&body)).expect("the server did not respond").status
}
