//! The script of a run that upgrades data below the oldest feature level. A simulated older release is the current code
//! with a lower limit, so the operator bypasses its API and proposes only commands of level 1.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    Command, Outcome as CommandOutcome,
    access::acl::{Policy, PolicyId},
    id::{FeatureLevel, Revision},
    plan::level_migration::MISSING_VOTER_GRACE,
    spiffe::Name,
};
use carrack_server::enroll::join_token::{JOIN_TOKEN_TTL_MAX, create_join_token};
use futures::future::FutureExt;
use rand::{RngExt, seq::IndexedRandom};
use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;

use super::{Outcome, ScriptedOperator};
use crate::{
    client::ApiRequest,
    coverage::CoveragePoint,
    invariants::state::old_data_opens_whole::{NAME, check_serving_servers},
    scenario::old_data::UpgradePath,
    workloads::{
        POLL_INTERVAL, RESPONSE_TIMEOUT,
        operator::{Operator, is_voter},
    },
    world::{
        PRIMARY,
        server::Server,
        shared::{DriverRequest, RunContext, Violation},
    },
};

const WRITE_PHASE: Duration = Duration::from_secs(8);
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// How long the servers run with mixed releases. It is longer than the wait for a missing voter.
const MIXED_PHASE: Duration = MISSING_VOTER_GRACE.saturating_add(Duration::from_secs(10));

/// Forms a datacenter of three servers, without ACL tokens.
pub(in crate::workloads::operator) async fn form_at_old_level(operator: &mut Operator) -> Result<(), String> {
    let shared = operator.shared.clone();
    let first = operator.wait_for_first_server(PRIMARY).await?;

    for server in shared.servers_of(PRIMARY).take(shared.scenario.servers).skip(1) {
        let name = Name::parse("node name", &server.name).map_err(|error| error.to_string())?;
        let created = first.execute(|context| {
            async move { create_join_token(&context, name, JOIN_TOKEN_TTL_MAX, None, None).await }.boxed()
        });
        let (token, expires_at) =
            created.await.ok_or("the first server stopped")?.map_err(|error| error.to_string())?;

        server.will_join(token, Some(expires_at));
        shared.order(DriverRequest::Start(server.host.clone()));
        while !is_voter(&shared, server) {
            sleep(POLL_INTERVAL).await;
        }
    }

    shared.workload_record().is_formed = true;
    Ok(())
}

impl ScriptedOperator {
    pub(super) async fn run_with_old_data(&mut self) -> Outcome {
        let servers = self.shared.members(PRIMARY);
        let written = self.write_old_data(&servers).await;

        let path = self.shared.scenario.upgrade_path();
        match path {
            UpgradePath::Offline => self.upgrade_offline(&servers, &servers).await?,
            UpgradePath::OneServerLost => self.upgrade_without_one(&servers).await?,
            UpgradePath::OneAtATime => self.upgrade_one_at_a_time(&servers).await?,
            UpgradePath::ThroughPreviousRelease => self.upgrade_through_previous_release(&servers).await?,
        }

        self.wait_for_end_of_faults().await;
        self.wait_until_serving(&servers).await?;
        self.operator.bootstrap_acl(&servers[0]).await.map_err(|error| error.to_string())?;
        for server in &servers {
            self.require_policies(server, &written).await?;
        }

        self.request(PRIMARY, "PUT", "/v1/carrack/upgrade/finish", None).await?;
        let can_issue = |_: &RunContext| self.operator.can_all_issue(PRIMARY).then_some(());
        self.wait(NAME, |shared| can_issue(shared).ok_or_else(|| "a server cannot issue".into())).await
    }

    /// Writes policies while single servers take snapshots, and returns the names of the acknowledged ones. The last
    /// write is still in flight.
    async fn write_old_data(&mut self, servers: &[Arc<Server>]) -> BTreeSet<String> {
        let mut written = BTreeSet::new();
        let mut number = 0;

        while Instant::now() < self.formed_at + WRITE_PHASE || written.is_empty() {
            number += 1;
            let server = self.choose(servers);
            if put_policy(server.clone(), number).await {
                written.insert(policy_name(number));
            }

            if self.chance(8) {
                let snapshot = server.execute(|context| async move { context.replica.snapshot_now().await }.boxed());
                self.shared.count_operation("snapshot", matches!(snapshot.await, Some(Ok(()))));
            }
            sleep(WRITE_INTERVAL).await;
        }

        tokio::task::spawn_local(put_policy(self.choose(servers), number + 1));
        sleep(Duration::from_millis(self.operator.random.random_range(0..20))).await;
        written
    }

    /// Stops all servers, and starts those in `started` with the current release. Some crash while they migrate.
    async fn upgrade_offline(&mut self, servers: &[Arc<Server>], started: &[Arc<Server>]) -> Outcome {
        self.stop(servers).await;
        servers.iter().for_each(|server| server.install(FeatureLevel::SUPPORTED));
        self.start(started);

        for _ in 0..3 {
            self.pause(3).await;
            check_serving_servers(&self.shared);
            let crashed = self.choose(started);
            self.restart(&crashed.host);
        }
        self.wait_until_serving(started).await
    }

    async fn upgrade_without_one(&mut self, servers: &[Arc<Server>]) -> Outcome {
        let mut started = servers.to_vec();
        let lost = started.remove(self.operator.random.random_range(0..servers.len()));

        self.upgrade_offline(servers, &started).await?;
        self.require_level(&started, FeatureLevel::SUPPORTED).await?;
        self.shared.mark(CoveragePoint::LevelForced);

        self.start(&[lost]);
        Ok(())
    }

    /// Each upgraded server is made the leader. `feature_level_respected` fails the run if an older server exits.
    async fn upgrade_one_at_a_time(&mut self, servers: &[Arc<Server>]) -> Outcome {
        let (last, earlier) = servers.split_last().ok_or_else(|| "the datacenter has no server".to_owned())?;

        for server in earlier {
            self.install(server, FeatureLevel::SUPPORTED);
            let until = Instant::now() + MIXED_PHASE;
            while Instant::now() < until {
                self.pause(10).await;
                check_serving_servers(&self.shared);
                self.transfer_to(last, server).await;
            }

            // With a second upgraded server, a long fault of the older one would force the level.
            self.wait_for_end_of_faults().await;
        }

        self.install(last, FeatureLevel::SUPPORTED);
        self.require_level(servers, FeatureLevel::OLDEST).await
    }

    async fn upgrade_through_previous_release(&mut self, servers: &[Arc<Server>]) -> Outcome {
        servers.iter().for_each(|server| self.install(server, FeatureLevel::OLDEST));
        self.wait(NAME, |_| {
            let context = servers[0].context().ok_or("the first server is down")?;
            let applied = context.replica.state();
            let has_announced = applied.state.cluster().members().all(|member| member.supports == FeatureLevel::OLDEST);
            has_announced.then_some(()).ok_or_else(|| "a server has not announced the previous release".into())
        })
        .await?;

        for server in servers {
            self.install(server, FeatureLevel::SUPPORTED);
            sleep(POLL_INTERVAL * 2).await;
            self.require_level(std::slice::from_ref(server), FeatureLevel::OLDEST).await?;
        }
        Ok(())
    }

    fn choose(&mut self, servers: &[Arc<Server>]) -> Arc<Server> {
        servers.choose(&mut self.operator.random).expect("the datacenter has no server").clone()
    }

    fn install(&self, server: &Server, release: FeatureLevel) {
        server.install(release);
        self.restart(&server.host);
    }

    /// Transfers leadership to `target`, if `leader` has it.
    async fn transfer_to(&self, leader: &Server, target: &Server) {
        let Some(target) = target.node() else { return };
        let transfer = leader.execute(move |context| {
            async move { context.replica.transfer_leadership(target, Instant::now() + RESPONSE_TIMEOUT).await }.boxed()
        });
        self.shared.count_operation("transfer leadership", matches!(transfer.await, Some(Ok(()))));
    }

    async fn wait_for_end_of_faults(&self) {
        sleep_until(self.formed_at + self.shared.scenario.chaos + RESPONSE_TIMEOUT).await;
    }

    async fn wait_until_serving(&self, servers: &[Arc<Server>]) -> Outcome {
        self.wait(NAME, |shared| {
            check_serving_servers(shared);
            match servers.iter().find(|server| server.context().is_none()) {
                Some(server) => Err(format!("{} does not serve", server.host)),
                None => Ok(()),
            }
        })
        .await
    }

    /// Waits until the servers serve, and requires that they do so at `expected`.
    async fn require_level(&self, servers: &[Arc<Server>], expected: FeatureLevel) -> Outcome {
        sleep(POLL_INTERVAL * 2).await;
        self.wait_until_serving(servers).await?;

        for context in servers.iter().filter_map(|server| server.context()) {
            let level = context.replica.state().state.cluster().feature_level();
            if level != expected {
                let text = format!("{} serves at feature level {level} instead of {expected}", context.identity.name);
                return Err(Violation { invariant: NAME.into(), text });
            }
        }
        Ok(())
    }

    async fn require_policies(&mut self, server: &Server, written: &BTreeSet<String>) -> Outcome {
        let request = ApiRequest { method: "GET", path: "/v1/acl/policies", body: None, within: RESPONSE_TIMEOUT };
        let response = self.operator.clients[PRIMARY].call(&server.host, request).await;
        let policies = response.map_err(|error| error.to_string())?.json();

        let listed = policies.as_array().into_iter().flatten().filter_map(|policy| policy["Name"].as_str());
        let listed = BTreeSet::from_iter(listed);
        match written.iter().find(|name| !listed.contains(name.as_str())) {
            Some(lost) => Err(Violation { invariant: NAME.into(), text: format!("{} lacks {lost}", server.host) }),
            None => Ok(()),
        }
    }
}

fn policy_name(number: u128) -> String {
    format!("policy-{number}")
}

/// Returns whether the write was acknowledged.
async fn put_policy(server: Arc<Server>, number: u128) -> bool {
    let policy = Policy {
        id: PolicyId(Uuid::from_u128(1000 + number)),
        name: policy_name(number),
        description: String::new(),
        source: String::new(),
        rules: Arc::new([]),
        datacenters: Vec::new(),
        created: Revision::default(),
        modified: Revision::default(),
    };
    let command = Command::PutPolicy { expected: Revision::default(), policy };

    let proposal = server.execute(|context| {
        async move { context.replica.propose(command, Instant::now() + RESPONSE_TIMEOUT).await }.boxed()
    });
    matches!(proposal.await, Some(Ok(proposed)) if proposed.outcome == CommandOutcome::Done)
}
