//! Servers whose clocks are wrong for a while after they start, as after a power failure without a network: Debian's
//! `faketime`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use carrack_tests::{binary, cluster::Cluster, openssl::expect_openssl, script, server::Start, wait};
use tempfile::TempDir;

/// Where Debian has it, and a variable for others.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
const LIBRARY_VARIABLE: &str = "FAKETIME_LIB";

/// The clock of the servers and agents that are started with [`Clock::program`].
pub(crate) struct Clock {
    place: TempDir,
}

impl Clock {
    /// A clock that is ahead or behind by this, as `faketime` writes it.
    pub(crate) fn wrong_by(offset: &str) -> Self {
        let clock = Self { place: tempfile::tempdir().expect("a temporary directory can be made") };
        clock.set(offset);
        let library = std::env::var(LIBRARY_VARIABLE).unwrap_or_else(|_| LIBRARY.into());
        assert!(Path::new(&library).exists(), "no {library}: `apt install faketime`, or name it in {LIBRARY_VARIABLE}");
        let lines = format!(
            "export FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_NO_CACHE=1 FAKETIME_TIMESTAMP_FILE='{}'\nLD_PRELOAD='{library}' exec '{}' \"$@\"",
            clock.file().display(),
            binary::carrack().display()
        );
        script::write(&clock.program(), &lines);
        clock
    }

    pub(crate) fn set(&self, offset: &str) {
        // Renamed into its place: a server that reads half of it would take another time.
        let new = self.place.path().join("new");
        fs::write(&new, offset).expect("a file can be written");
        fs::rename(new, self.file()).expect("a file can be renamed");
    }

    pub(crate) fn set_right(&self) {
        self.set("+0");
    }

    fn file(&self) -> PathBuf {
        self.place.path().join("offset")
    }

    /// `carrack` with this clock.
    pub(crate) fn program(&self) -> PathBuf {
        self.place.path().join("carrack")
    }
}

/// Makes a leaf, and has OpenSSL verify it by the clock of this machine.
#[track_caller]
fn expect_valid_at_once(cluster: &Cluster) {
    let place = tempfile::tempdir().expect("a temporary directory can be made");
    let out = place.path().join("leaf");
    let shown = out.display().to_string();
    cluster.carrack(&["leaf", "get", "web", "--out", &shown]).expect_output();
    let path = |name: &str| out.join(name).display().to_string();
    let (roots, chain, leaf) = (path("roots.pem"), path("chain.pem"), path("web.pem"));
    expect_openssl(&["verify", "-CAfile", &roots, "-untrusted", &chain, &leaf]);
}

/// The year of the log's time.
fn year(cluster: &Cluster) -> u32 {
    let clock = cluster.carrack(&["clock", "status", "--format", "json"]).expect_json();
    clock["LogTime"].as_str().and_then(|time| time.get(..4)?.parse().ok()).expect("a time begins with its year")
}

#[track_caller]
fn wait_until_ahead(cluster: &Cluster, seconds: std::ops::Range<u64>) {
    wait::until("the log's time to be found ahead of the clocks", || {
        let client = cluster.any().client().with_token(&cluster.token);
        let ahead = client.read("/v1/carrack/clock")?["AheadSeconds"].clone();
        wait::holds(ahead.as_u64().is_some_and(|ahead| seconds.contains(&ahead)), || format!("{ahead} s"))
    });
}

#[test]
fn leaves_are_valid_at_once_after_every_clock_was_two_hours_ahead() {
    let wrong = Clock::wrong_by("+2h");
    let cluster = Cluster::form_of(&wrong.program(), 3);
    wrong.set_right();
    wait_until_ahead(&cluster, 7000..7300);
    expect_valid_at_once(&cluster);
    let status = cluster.carrack(&["status"]).expect_output();
    assert!(status.contains("ahead of the servers' clocks, which were wrong for a while"), "{status}");
    assert_eq!(cluster.any().client().send("GET", "/readyz", None).expect("an answer").status, 200);
}

#[test]
fn after_years_nothing_is_issued_or_deleted_until_an_operator_sets_the_time_back() {
    let wrong = Clock::wrong_by("+0");
    let mut cluster = Cluster::form_of(&wrong.program(), 3);
    expect_valid_at_once(&cluster);
    let made = ["acl", "token", "create", "--description", "for a day", "--ttl", "24h", "--format", "json"];
    let token = cluster.carrack(&made).expect_json();
    let began = year(&cluster);
    for server in &mut cluster.servers {
        server.stop();
    }
    wrong.set("+800d");
    for server in &mut cluster.servers {
        server.start(Start::Again);
    }
    cluster.leader();
    let is_years_later = || year(&cluster) >= began + 2;
    wait::until("the log's time to jump", || wait::holds(is_years_later(), || "it is as it was".into()));
    wrong.set_right();
    wait_until_ahead(&cluster, 799 * 86_400..801 * 86_400);

    let ready = cluster.any().client().send("GET", "/readyz", None).expect("an answer");
    assert!(ready.status == 503 && ready.body.contains("`carrack clock set-back`"), "{ready:?}");
    let refused = cluster.carrack(&["leaf", "get", "web", "--out", "/nowhere"]);
    assert!(refused.code == Some(1) && refused.errors.contains("`carrack clock set-back`"), "{refused:?}");

    let back = cluster.carrack(&["clock", "set-back"]).expect_output();
    assert!(back.contains("agrees with the servers' clocks"), "{back}");
    for server in &mut cluster.servers {
        server.wait_until_ready();
    }
    wait::until("a server to issue again", || {
        let client = cluster.any().client().with_token(&cluster.token);
        let answer = client.send("GET", "/v1/agent/connect/ca/leaf/web", None)?;
        wait::holds(answer.status == 200, || answer.body.clone())
    });
    expect_valid_at_once(&cluster);
    let accessor = token["AccessorID"].as_str().expect("an id");
    cluster.carrack(&["acl", "token", "read", accessor]).expect_output();
}
