//! Three datacenters of real servers go through a random sequence of recoveries. One server of the primary misses each
//! procedure, and may later be the only survivor. The operator repairs only what `carrack status` advises.

use std::{collections::BTreeSet, time::Duration};

use carrack_tests::{
    backup::{Operator, go_on_alone},
    cluster::Cluster,
    json::text,
    server::Start,
    tokens, wait,
};
use serde_json::{Value, json};

use super::{faults::Random, number_from_environment};

const NAMES: [&str; 3] = ["dc1", "dc2", "dc3"];
const REPAIR_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
enum Procedure {
    Switchover,
    Promotion,
    /// Nothing but the withdrawal that precedes every procedure.
    Withdrawal,
}

struct Federation {
    operator: Operator,
    datacenters: [Cluster; 3],
    primary: usize,
    deleted_tokens: Vec<Value>,
    /// The number of servers that have joined, which makes their names unique.
    joined: usize,
}

impl Federation {
    fn form() -> Self {
        let operator = Operator::new();
        let dc1 = operator.form(1);
        let [dc2, dc3] = ["dc2", "dc3"].map(|name| Cluster::builder(1).secondary(name, &dc1).form());
        for secondary in [&dc2, &dc3] {
            secondary.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();
        }

        Self { operator, datacenters: [dc1, dc2, dc3], primary: 0, deleted_tokens: Vec::new(), joined: 0 }
    }

    /// Grows the primary to three servers, and stops one of them after it has a new token. Returns its name.
    fn stop_one_server(&mut self) -> (String, Value) {
        let primary = &mut self.datacenters[self.primary];
        while primary.servers.len() < 3 {
            self.joined += 1;
            let name = format!("joined-{}", self.joined);
            primary.add(&name);
            primary.wait_until_voting(&name);
        }

        let token = tokens::create(&primary.client(), &json!({}));
        primary.wait_until_caught_up();
        self.repair();
        self.wait_for_primary_addresses();

        let primary = &mut self.datacenters[self.primary];
        let name = primary.followers().remove(0);
        primary.server(&name).stop();
        (name, token)
    }

    /// The list of datacenters replicates every 2 seconds. Until then, no secondary could find a survivor that has just
    /// joined.
    fn wait_for_primary_addresses(&self) {
        let servers = self.datacenters[self.primary].servers.len();
        let secondaries = self.datacenters.iter().enumerate().filter(|(number, _)| *number != self.primary);

        for (number, secondary) in secondaries {
            wait::until(&format!("{} to know every server of the primary", NAMES[number]), || {
                let federation = secondary.client().read("/v1/carrack/federation")?;
                let others = federation["Datacenters"].as_array().ok_or("the response has no `Datacenters`")?;
                let primary = others.iter().find(|other| other["Primary"] == true).ok_or("no primary is listed")?;

                let addresses = primary["WanAddresses"].as_array().ok_or("the primary has no `WanAddresses`")?;
                wait::holds(addresses.len() == servers, || primary.to_string())
            });
        }
    }

    fn withdraw(&mut self, token: Value) {
        let primary = &self.datacenters[self.primary];
        primary.carrack(&["acl", "token", "delete", text(&token["AccessorID"])]).expect_output();

        self.deleted_tokens.push(token);
        self.check_withdrawals();
    }

    fn switch_over(&mut self, target: usize) {
        let key = self.operator.path("recovery.key");
        let cluster = &self.datacenters[target];
        let arguments = ["federation", "switchover", "--to", NAMES[target], "--recovery-key", &key];

        cluster.any().command(&cluster.token, &arguments).directory(self.operator.directory()).run().expect_output();
        self.primary = target;
    }

    fn promote(&mut self, successor: usize) {
        let backup =
            self.operator.save(&self.datacenters[self.primary], &format!("{}.snap", self.deleted_tokens.len()));
        self.datacenters[self.primary].kill_all();

        let key = self.operator.path("recovery.key");
        let arguments = ["federation", "promote", "--snapshot", &backup, "--recovery-key", &key];
        self.datacenters[successor].carrack(&arguments).expect_output();
        self.primary = successor;
    }

    /// Follows the advice of every datacenter's status until none reports a problem.
    fn repair(&mut self) {
        let mut reattached = BTreeSet::new();

        wait::until_within("the advice to end every problem", REPAIR_TIMEOUT, || {
            let mut problems = Vec::new();
            for (number, name) in NAMES.iter().enumerate() {
                let cluster = &self.datacenters[number];
                let status = cluster.any().status(&cluster.token)?;

                for problem in status["ProblemDetails"].as_array().into_iter().flatten() {
                    self.follow_advice(number, text(&problem["Code"]), &mut reattached)?;
                    problems.push(format!("{name}: {problem}"));
                }
            }
            wait::holds(problems.is_empty(), || problems.join("\n"))
        });
    }

    fn follow_advice(&mut self, number: usize, code: &str, reattached: &mut BTreeSet<usize>) -> Result<(), String> {
        match code {
            "primary_superseded" if reattached.insert(number) => {
                let token = self.datacenters[self.primary].federation_token(NAMES[number]);
                let server = &mut self.datacenters[number].servers[0];
                server.kill();
                server.start(Start::Reattach(&token));
                Ok(())
            }
            "lost_servers_trusted" => {
                self.datacenters[number].carrack(&["ca", "dismiss-lost-servers"]).output_or_reason().map(drop)
            }
            _ => Ok(()),
        }
    }

    fn check_withdrawals(&self) {
        for (name, cluster) in NAMES.iter().zip(&self.datacenters) {
            for token in &self.deleted_tokens {
                wait::until(&format!("{name} to reject a deleted token"), || {
                    let result = cluster.any().client().with_token(tokens::secret(token)).read("/v1/acl/token/self");
                    wait::holds(result.as_ref().is_err_and(|error| error.contains("ACL not found")), || {
                        format!("{result:?}")
                    })
                });
            }
        }
    }

    /// Checks that all datacenters have the same primary, issue, and pass a write on to the others.
    fn check_one_primary(&self, round: usize) {
        for (name, cluster) in NAMES.iter().zip(&self.datacenters) {
            let federation = cluster.client().read("/v1/carrack/federation").expect("failed to read the federation");
            assert_eq!(federation["Primary"], NAMES[self.primary], "in {name}");

            let service = format!("round-{round}-{name}");
            cluster.carrack(&["intention", "create", "--allow", &service, "db"]).expect_output();
            wait::until("a certificate", || cluster.client().read(&format!("/v1/agent/connect/ca/leaf/{service}")));

            let path = format!("/v1/connect/intentions/exact?source={service}&destination=db");
            for other in &self.datacenters {
                wait::until("the write to replicate", || other.client().read(&path));
            }
        }
    }
}

#[test]
#[ignore = "run by .ci/full chaos"]
fn one_primary_and_every_withdrawal_survive_a_sequence_of_recoveries() {
    let seed = number_from_environment("CARRACK_CHAOS_SEED").unwrap_or_else(|| std::process::id() as usize);
    println!("CARRACK_CHAOS_SEED={seed}");
    let mut random = Random::new(seed);
    let mut federation = Federation::form();

    // Every procedure runs twice, in a random order.
    let mut procedures = [Procedure::Switchover, Procedure::Promotion, Procedure::Withdrawal].repeat(2);
    for round in 0..procedures.len() {
        let procedure = procedures.swap_remove(random.below(procedures.len()));
        let former = federation.primary;
        let successor = (former + 1 + random.below(2)) % NAMES.len();
        println!("{procedure:?} with the primary {}, and then its lost quorum", NAMES[former]);

        let (survivor, token) = federation.stop_one_server();
        federation.withdraw(token);
        match procedure {
            Procedure::Switchover => federation.switch_over(successor),
            Procedure::Promotion => federation.promote(successor),
            Procedure::Withdrawal => {}
        }

        go_on_alone(&mut federation.datacenters[former], &survivor);
        federation.repair();
        federation.check_withdrawals();
        federation.check_one_primary(round);
    }
}
