//! Datacenters of three servers, whose data directories differ. All servers start at new addresses. The servers at
//! feature level 5 already ran 0.6.0, so that datacenter reaches level 6 even without one of them.
//!
//! | server | snapshot | log |
//! |---|---|---|
//! | `a`, the leader | Older than that of `b` | Ends with an uncommitted certificate, and lacks the entries that `c` needs |
//! | `b` | The newest | Ends with the last committed entry |
//! | `c` | None, or the oldest | Lacks about 80 entries |

use std::fs;

use carrack_authority::id::FeatureLevel;
use carrack_tests::{
    http::get,
    issuance::IssuanceLog,
    json::{elements, text},
    server::{Server, Start},
    wait,
};

use super::{
    Fixture, OLD_PEERS_OF_FORMAT_5, OldPeer, column, digest, feature_level, finish_upgrade, read, read_backup,
    remove_old_peers,
};

/// The release's issuance log without and with the uncommitted certificate.
const COMMITTED: &str = "issuance.json";
const WITH_UNCOMMITTED: &str = "issuance-with-uncommitted.json";

struct Datacenter {
    /// The running servers. They are killed before the fixture is deleted.
    servers: Vec<Server>,
    fixture: Fixture,
    token: String,
}

impl Datacenter {
    fn unpack(level: u32) -> Self {
        let fixture = Fixture::unpack(&format!("three-servers-{level}.tar.gz"));
        Self { servers: Vec::new(), token: fixture.read("token"), fixture }
    }

    /// Starts servers without waiting for them. Each gets the address of the first running server.
    fn start(&mut self, names: &[&str]) {
        for name in names {
            let mut server = Server::new(name, self.fixture.0.path());
            server.flags.extend(self.servers.first().map(|first| format!("--server-address={}", first.grpc)));
            server.start(Start::Again);
            self.servers.push(server);
        }
    }

    #[track_caller]
    fn wait_until_serving_at(&mut self, level: FeatureLevel) {
        for server in &mut self.servers {
            server.wait_until_ready();
            assert_eq!(feature_level(server, &self.token), level, "{}", server.name);
        }
    }

    /// Checks that each server has one of the release's issuance logs. A new certificate would change the log.
    #[track_caller]
    fn check_issuance(&self, possible_logs: &[&str]) {
        self.wait_until_identical();

        for server in &self.servers {
            let log = IssuanceLog::of(server, &self.token);
            let mut released = possible_logs.iter().map(|name| self.fixture.json(name));
            let released = released.find(|released| released["Head"] == log.head && released["Length"] == log.length);
            let released = released.unwrap_or_else(|| panic!("{} has another issuance log: {log:?}", server.name));

            // A server drops the records of expired certificates. Both times are in UTC, so they sort as text.
            let status = wait::until("the server's status", || server.status(&self.token));
            let records = elements(&released["Records"]).iter();
            for record in records.filter(|record| text(&record["NotAfter"]) > text(&status["LogTime"])) {
                assert!(log.records.iter().any(|found| found["Hash"] == record["Hash"]), "{record}");
            }
        }
    }

    /// Checks that each server has the release's records, accepts its tokens and issues certificates.
    #[track_caller]
    fn check_records(&self) {
        let secrets = self.fixture.json("secrets.json");
        let valid = secrets["Valid"].as_object().expect("secrets.json has no valid tokens");

        for server in &self.servers {
            self.fixture.compare(server);

            for (service, secret) in valid {
                let token = read(&server.client().with_token(text(secret)), "/v1/acl/token/self?stale");
                assert_eq!(token["Description"], *service);
            }
            for secret in elements(&secrets["Deleted"]) {
                assert_eq!(get(&server.client().with_token(text(secret)), "/v1/acl/token/self?stale").status, 403);
            }
        }

        self.wait_until_identical();
    }

    /// Compares the complete states, through a backup of each server's own copy.
    #[track_caller]
    fn wait_until_identical(&self) {
        wait::until("all servers to have the same state", || {
            let mut digests = Vec::new();
            for server in &self.servers {
                let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
                let path = scratch.path().join("state.snap").display().to_string();
                server.carrack(&self.token, &["snapshot", "save", "--stale", &path]).output_or_reason()?;
                digests.push(digest(&read_backup(&path)));
            }
            wait::holds(digests.iter().all(|digest| *digest == digests[0]), || format!("{digests:?}"))
        });
    }

    #[track_caller]
    fn wait_for_members(&self, expected: &[&str]) {
        let client = self.servers[0].client().with_token(&self.token);
        wait::until("the expected members", || {
            let members = client.read("/v1/carrack/members")?;
            wait::holds(column(&members, "NodeName") == expected, || members.to_string())
        });
    }
}

fn start_all_and_upgrade(level: u32, old_peers: &[OldPeer]) {
    let mut datacenter = Datacenter::unpack(level);
    datacenter.start(&["a", "b", "c"]);
    datacenter.wait_until_serving_at(FeatureLevel::OLDEST);

    // The election decides whether the last entry of `a` is committed.
    datacenter.check_issuance(&[COMMITTED, WITH_UNCOMMITTED]);
    datacenter.check_records();

    remove_old_peers(&datacenter.servers[0], &datacenter.token, old_peers);
    finish_upgrade(&datacenter.servers[0], &datacenter.token);
    datacenter.check_records();
    datacenter.wait_until_serving_at(FeatureLevel::SUPPORTED);
}

#[test]
fn three_servers_from_feature_level_1_migrate_to_the_same_state() {
    start_all_and_upgrade(1, &[]);
}

#[test]
fn three_servers_from_feature_level_5_migrate_to_the_same_state() {
    start_all_and_upgrade(5, &OLD_PEERS_OF_FORMAT_5);
}

#[test]
fn three_servers_from_feature_level_6_reach_the_same_state() {
    start_all_and_upgrade(6, &[]);
}

#[test]
fn two_servers_migrate_without_the_third_and_then_remove_it() {
    let mut datacenter = Datacenter::unpack(1);
    datacenter.start(&["a", "c"]);
    datacenter.wait_until_serving_at(FeatureLevel::SUPPORTED);
    datacenter.check_issuance(&[WITH_UNCOMMITTED]);

    datacenter.servers[0].carrack(&datacenter.token, &["members", "remove", "b"]).expect_output();
    datacenter.wait_for_members(&["a", "c"]);
    datacenter.check_records();
}

/// The former leader returns after the migration, and must drop its uncommitted entry.
fn migrate_without_leader(level: u32, reached_level: FeatureLevel) {
    let mut datacenter = Datacenter::unpack(level);
    datacenter.start(&["b", "c"]);
    datacenter.wait_until_serving_at(reached_level);

    datacenter.start(&["a"]);
    datacenter.wait_until_serving_at(reached_level);
    datacenter.check_issuance(&[COMMITTED]);
    datacenter.check_records();
}

#[test]
fn a_leader_that_has_missed_a_forced_migration_catches_up() {
    migrate_without_leader(1, FeatureLevel::SUPPORTED);
}

#[test]
fn a_leader_that_has_missed_a_migration_to_the_previous_release_catches_up() {
    migrate_without_leader(5, FeatureLevel::OLDEST);
}

fn go_on_alone(level: u32, survivor: &str, issuance_log: &str, reached_level: FeatureLevel) {
    let mut datacenter = Datacenter::unpack(level);
    let request = datacenter.fixture.path(&format!("{survivor}/data/go-on-alone"));
    fs::write(request, "").expect("failed to write the file");

    datacenter.start(&[survivor]);
    datacenter.wait_until_serving_at(reached_level);
    datacenter.wait_for_members(&[survivor]);
    datacenter.check_issuance(&[issuance_log]);
    datacenter.check_records();
}

#[test]
fn the_leader_from_feature_level_1_migrates_alone() {
    go_on_alone(1, "a", WITH_UNCOMMITTED, FeatureLevel::SUPPORTED);
}

#[test]
fn a_follower_from_feature_level_5_migrates_alone() {
    go_on_alone(5, "b", COMMITTED, FeatureLevel::OLDEST);
}

#[test]
fn a_migration_serves_nothing_and_continues_after_all_servers_are_killed() {
    let mut datacenter = Datacenter::unpack(1);
    datacenter.start(&["b", "c"]);

    // Both servers have announced the new release, and wait for `a`.
    for server in &datacenter.servers {
        let client = server.client().with_token(&datacenter.token);
        wait::until("the server to name the missing one", || {
            let response = client.send("GET", "/readyz", None)?;
            wait::holds(response.body.contains("start this release on a."), || response.body.clone())
        });

        for path in ["/readyz", "/v1/acl/tokens?stale", "/v1/agent/connect/ca/leaf/web"] {
            assert_eq!(get(&client, path).status, 503, "{path}");
        }
    }

    // Dropping a server kills it.
    datacenter.servers.clear();
    datacenter.start(&["a", "b", "c"]);

    // The second crash follows the new level as closely as possible, so other servers may not have applied it.
    wait::until("a server to raise the level", || {
        let has_raised = |server: &Server| server.log().contains("the datacenter has raised its feature level");
        wait::holds(datacenter.servers.iter().any(has_raised), || datacenter.servers[0].log_tail())
    });
    datacenter.servers.clear();
    datacenter.start(&["c", "a", "b"]);

    datacenter.wait_until_serving_at(FeatureLevel::OLDEST);
    datacenter.check_issuance(&[COMMITTED]);
    datacenter.check_records();
}
