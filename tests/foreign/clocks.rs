//! Servers whose clocks are temporarily wrong after they start, for example after a power failure with no network. The
//! tests use libfaketime.

use std::{
    fs,
    path::{Path, PathBuf},
};

use carrack_tests::{
    agent::Agent,
    binary,
    cluster::Cluster,
    openssl::expect_openssl,
    renewal::Renewal,
    script,
    server::Start,
    status::{wait_for_problem, wait_until_resolved},
    tokens, wait,
};
use tempfile::TempDir;

/// The path of libfaketime on Debian. On other systems, set the environment variable [`LIBRARY_VARIABLE`].
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
const LIBRARY_VARIABLE: &str = "FAKETIME_LIB";

/// The clock of the servers and agents that are started with [`Clock::program`].
pub(crate) struct Clock {
    directory: TempDir,
}

impl Clock {
    /// Creates a clock with this offset from the real time, in `faketime` syntax such as `+2h`.
    pub(crate) fn wrong_by(offset: &str) -> Self {
        let clock = Self { directory: tempfile::tempdir().expect("failed to create a temporary directory") };
        clock.set(offset);

        let library = std::env::var(LIBRARY_VARIABLE).unwrap_or_else(|_| LIBRARY.into());
        assert!(
            Path::new(&library).exists(),
            "{library} is missing: `apt install faketime`, or set {LIBRARY_VARIABLE}"
        );

        let lines = format!(
            "export FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_NO_CACHE=1 FAKETIME_TIMESTAMP_FILE='{}'\nLD_PRELOAD='{library}' exec '{}' \"$@\"",
            clock.file().display(),
            binary::carrack().display()
        );
        script::write(&clock.program(), &lines);
        clock
    }

    pub(crate) fn set(&self, offset: &str) {
        // Replace the file atomically, because a server that read a partial offset would use the wrong time.
        let new = self.directory.path().join("new");
        fs::write(&new, offset).expect("failed to write a test file");
        fs::rename(new, self.file()).expect("failed to replace the clock offset file");
    }

    pub(crate) fn set_right(&self) {
        self.set("+0");
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("offset")
    }

    /// Returns the path of a script that runs `carrack` with this clock.
    pub(crate) fn program(&self) -> PathBuf {
        self.directory.path().join("carrack")
    }
}

/// Issues a leaf and verifies it with OpenSSL, which uses the real clock.
#[track_caller]
fn expect_new_leaf_is_valid(cluster: &Cluster) {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let out = directory.path().join("leaf");
    let out_path = out.display().to_string();
    cluster.carrack(&["leaf", "get", "web", "--out", &out_path]).expect_output();

    let path = |name: &str| out.join(name).display().to_string();
    let roots = path("roots.pem");
    let chain = path("chain.pem");
    let leaf = path("web.pem");
    expect_openssl(&["verify", "-CAfile", &roots, "-untrusted", &chain, &leaf]);
}

/// Returns the year of the cluster time.
fn year(cluster: &Cluster) -> u32 {
    let clock = cluster.carrack(&["clock", "status", "--format", "json"]).expect_json();
    clock["LogTime"].as_str().and_then(|time| time.get(..4)?.parse().ok()).expect("LogTime does not start with a year")
}

#[track_caller]
fn wait_until_ahead(cluster: &Cluster, seconds: std::ops::Range<u64>) {
    wait::until("the cluster time to be reported as ahead of the clocks", || {
        let client = cluster.client();
        let ahead = client.read("/v1/carrack/clock")?["AheadSeconds"].clone();
        wait::holds(ahead.as_u64().is_some_and(|ahead| seconds.contains(&ahead)), || format!("{ahead} s"))
    });
}

#[test]
fn leaves_are_valid_immediately_after_every_clock_was_two_hours_ahead() {
    let wrong = Clock::wrong_by("+2h");
    let cluster = Cluster::builder(3).program(&wrong.program()).form();

    wrong.set_right();
    wait_until_ahead(&cluster, 7000..7300);

    expect_new_leaf_is_valid(&cluster);
    let status = cluster.carrack(&["status"]).expect_output();
    assert!(status.contains("ahead of the servers' clocks, which were wrong for a while"), "{status}");
    assert_eq!(cluster.any().client().send("GET", "/readyz", None).expect("the HTTP request failed").status, 200);
}

#[test]
fn postdated_certificates_are_reported_and_replaced_after_the_clocks_are_corrected() {
    let clock = Clock::wrong_by("+2h");
    let cluster = Cluster::builder(1).program(&clock.program()).form();
    let scratch = tempfile::tempdir().unwrap();
    let path = |name: &str| scratch.path().join(name).display().to_string();

    let mut agent = Agent::new("agent", scratch.path());
    agent.program = Some(clock.program());
    agent.start(Some(&cluster.agent_token("host")));
    agent.wait_until_ready();
    agent.client().with_token(&cluster.token).read("/v1/agent/connect/ca/leaf/cached").unwrap();

    let _renewal = Renewal::start(&cluster, "web", path("web").as_ref(), &[]);
    wait::until("the first certificate", || fs::read(path("web/web.pem")).map_err(|error| error.to_string()));
    let get_once = || cluster.carrack(&["leaf", "get", "once", "--out", &path("once")]).expect_output();
    get_once();

    clock.set_right();
    wait_for_problem(&cluster, "certificates_postdated", "svc/once");
    get_once();

    // The problem also covers the agent's own certificate, and the one in its cache.
    wait_until_resolved(&cluster, "certificates_postdated");
    agent.wait_until_ready();
}

#[test]
fn a_clock_jump_of_years_blocks_issuance_and_expiry_until_set_back() {
    let wrong = Clock::wrong_by("+0");
    let mut cluster = Cluster::builder(3).program(&wrong.program()).form();
    expect_new_leaf_is_valid(&cluster);
    let token = tokens::create_with_cli(&cluster, &["--description", "for a day", "--ttl", "24h"]);
    let initial_year = year(&cluster);

    for server in &mut cluster.servers {
        server.stop();
    }
    wrong.set("+800d");
    for server in &mut cluster.servers {
        server.start(Start::Again);
    }
    cluster.leader();
    let is_years_later = || year(&cluster) >= initial_year + 2;
    wait::until("the cluster time to jump", || wait::holds(is_years_later(), || "the year has not advanced".into()));

    wrong.set_right();
    wait_until_ahead(&cluster, 799 * 86_400..801 * 86_400);

    let ready = cluster.any().client().send("GET", "/readyz", None).expect("the HTTP request failed");
    assert!(ready.status == 503 && ready.body.contains("`carrack clock set-back`"), "{ready:?}");
    let refused = cluster.carrack(&["leaf", "get", "web", "--out", "/nowhere"]);
    assert!(refused.code == Some(1) && refused.errors.contains("`carrack clock set-back`"), "{refused:?}");

    let back = cluster.carrack(&["clock", "set-back"]).expect_output();
    assert!(back.contains("agrees with the servers' clocks"), "{back}");
    for server in &mut cluster.servers {
        server.wait_until_ready();
    }

    wait::until("a server to issue again", || {
        let client = cluster.client();
        let response = client.send("GET", "/v1/agent/connect/ca/leaf/web", None)?;
        wait::holds(response.status == 200, || response.body.clone())
    });
    expect_new_leaf_is_valid(&cluster);
    let accessor = token["AccessorID"].as_str().expect("the token has no AccessorID");
    cluster.carrack(&["acl", "token", "read", accessor]).expect_output();
}
