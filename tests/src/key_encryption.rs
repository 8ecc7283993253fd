//! Changes the wrapping keys of real servers, and searches their data directories for private keys.

use std::{
    fs,
    path::Path,
    sync::{
        Arc, RwLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use serde_json::json;

use crate::{
    cluster::Cluster,
    load::csr,
    needles::{Needles, add_keys, files},
    openssl::expect_openssl,
    server::{Server, Start},
    steady::SteadyLoad,
    wait,
};

/// The number of certificates that must be issued while a server is down, and again after its start.
const CERTIFICATES_PER_STEP: u64 = 10;

/// The values of `--wrapping-key` and `--previous-wrapping-key`.
pub type WrappingKeys<'a> = (&'a str, Option<&'a str>);

/// Generates a key file as the manual does, and returns its location.
pub fn write_wrapping_key(path: &Path) -> String {
    fs::write(path, expect_openssl(&["rand", "-base64", "32"])).expect("failed to write a wrapping key");
    format!("file:{}", path.display())
}

/// Sets the wrapping keys for the server's next start.
pub fn set_wrapping_keys(server: &mut Server, (key, previous): WrappingKeys<'_>) {
    server.flags.retain(|flag| !flag.contains("wrapping-key="));
    server.flags.push(format!("--wrapping-key={key}"));
    server.flags.extend(previous.map(|previous| format!("--previous-wrapping-key={previous}")));
}

/// Returns search patterns for the root keys, and for the plaintext keys of all servers.
pub fn plaintext_keys(cluster: &mut Cluster) -> Needles {
    let mut needles = Needles::of_any_key();
    for server in &mut cluster.servers {
        let keys = server.data_directory().join("keys");
        wait::until("a published JWT-SVID key", || {
            let names = format!("{:?}", files(&keys));
            wait::holds(names.contains("/jwt-") && names.contains("/issuer-") && !names.contains(".new"), || names)
        });

        // A running server deletes files that a snapshot has made obsolete.
        server.pause();
        add_keys(&server.data_directory(), &mut needles);
        server.resume();
    }

    needles
}

/// Asserts that the directory has encrypted keys, and that none of its files contains one of the `needles`.
#[track_caller]
pub fn assert_no_key(data: &Path, needles: &Needles) {
    assert!(data.join("keys/keys.enc").exists(), "{} has no encrypted keys", data.display());
    for path in files(data) {
        let found = needles.found_in(&fs::read(&path).expect("failed to read a file of the data directory"));
        assert_eq!(found, Vec::<&str>::new(), "{} contains private keys", path.display());
    }
}

/// Restarts one server at a time with new wrapping keys. Meanwhile, clients request certificates from the other
/// servers, and no client may fail to get one.
#[track_caller]
pub fn migrate_under_load(cluster: &mut Cluster, keys: WrappingKeys<'_>) {
    let clients = Vec::from_iter(cluster.servers.iter().map(|server| server.client().with_token(&cluster.token)));
    let body = json!({ "Csr": csr(cluster, "load") });
    let turn = AtomicUsize::new(0);
    let restarting = Arc::new(RwLock::new(None));
    let excluded = restarting.clone();

    let load = SteadyLoad::start(move || {
        let excluded = excluded.read().expect("the test has panicked");
        let first = turn.fetch_add(1, Ordering::Relaxed);
        let servers = (first..first + clients.len()).map(|number| number % clients.len());

        let mut errors = Vec::new();
        // A stalled machine can cause an election, after which a client tries the next server.
        for number in servers.filter(|number| Some(*number) != *excluded) {
            match clients[number].send("PUT", "/v1/carrack/sign", Some(&body))? {
                response if response.status == 200 => return Ok(()),
                response if response.status == 503 => errors.push(response.body),
                response => return Err(response.body),
            }
        }
        Err(errors.join("; "))
    });

    for (number, server) in cluster.servers.iter_mut().enumerate() {
        *restarting.write().expect("a client has panicked") = Some(number);
        assert!(server.stop().success(), "{}", server.log_tail());
        load.wait_for(CERTIFICATES_PER_STEP);

        set_wrapping_keys(server, keys);
        server.start(Start::Again);
        server.wait_until_ready();

        *restarting.write().expect("a client has panicked") = None;
        load.wait_for(CERTIFICATES_PER_STEP);
    }
    load.expect_no_failure();

    let backend = keys.0.split(':').next().unwrap_or_default();
    wait::until("the status to show the backend of every server", || {
        let status = cluster.any().status(&cluster.token)?;
        let members = status["Members"].as_array().ok_or("the status has no `Members`")?;
        wait::holds(members.iter().all(|member| member["KeyEncryption"] == backend), || format!("{members:?}"))
    });
}

/// Asserts that the stopped server exits with an error that contains `phrase`, and changes no file except its lock.
#[track_caller]
pub fn expect_refused_start(server: &mut Server, keys: WrappingKeys<'_>, phrase: &str) {
    let data = server.data_directory();
    let contents = || {
        let paths = files(&data).into_iter().filter(|path| !path.ends_with("lock"));
        Vec::from_iter(paths.map(|path| (fs::read(&path).expect("failed to read a file of the data directory"), path)))
    };
    let before = contents();
    let logged = server.log().len();

    set_wrapping_keys(server, keys);
    server.start(Start::Again);

    assert_eq!(server.wait_for_exit().code(), Some(1), "{}", server.log_tail());
    assert!(server.log()[logged..].contains(phrase), "expected `{phrase}`: {}", server.log_tail());
    assert!(contents() == before, "a refused start changed the data directory");
}
