//! Changes the roles of datacenters and servers: switchovers, reattachments and revocations of servers.

use std::time::Duration;

use carrack_base::tls::CONNECT_TIMEOUT;
use carrack_server::enroll::federation_token::FederationTokenText;
use rand::RngExt;
use serde_json::json;
use tokio::time::sleep;

use super::ComposedOperator;
use crate::{
    coverage::CoveragePoint,
    workloads::operator::scripted::{Outcome, switchovers::Attempt},
    world::{datacenter_name, network::DEAD_ADDRESS},
};

const SWITCHOVER_STEPS: [&str; 4] = ["freeze", "verify", "fence", "promote"];

impl ComposedOperator<'_> {
    /// Follows docs/runbooks/switchover.md, and sometimes stops between two steps.
    pub(super) async fn switch_over(&mut self) -> Outcome {
        // Most problems prevent a switchover.
        if !self.is_settled && !self.script.chance(4) {
            self.settle().await?;
        }

        let from = self.script.primary;
        let to = self.draw_successor();
        let Some(backup) = self.back_up(from).await? else { return Ok(()) };
        self.switchovers.push(Attempt::new(from, to, &backup));

        let mut steps = SWITCHOVER_STEPS.len();
        if self.script.chance(3) {
            steps = self.script.operator.random.random_range(1..steps);
        }
        self.script.note(format!("switches over to {} in {steps} steps", datacenter_name(to)));

        let is_done = self.send_switchover_steps(self.switchovers.len() - 1, &SWITCHOVER_STEPS[..steps]).await;
        if is_done && steps < SWITCHOVER_STEPS.len() {
            self.shared.mark(CoveragePoint::SwitchoverInterrupted);
        }
        Ok(())
    }

    /// Repeats the command of the last switchover from `from`, and returns whether it has succeeded.
    pub(super) async fn repeat_switchover(&mut self, from: usize) -> bool {
        let Some(number) = self.switchovers.iter().rposition(|attempt| attempt.from == from) else { return false };

        self.send_switchover_steps(number, &SWITCHOVER_STEPS).await
    }

    /// Sends steps until one fails, and returns whether all have succeeded.
    async fn send_switchover_steps(&mut self, number: usize, steps: &[&str]) -> bool {
        for step in steps {
            let (datacenter, path, body) = self.switchovers[number].request(step);
            if *step == "promote" {
                self.history.extend(datacenter);
            }

            if self.try_request(datacenter, "PUT", path, body).await.is_none() {
                return false;
            }
            if *step == "promote" {
                self.script.set_primary(datacenter);
            }
        }
        true
    }

    pub(super) fn draw_successor(&mut self) -> usize {
        let mut candidates = self.datacenters();
        candidates
            .retain(|datacenter| *datacenter != self.script.primary && Some(*datacenter) != self.composition.liar);

        self.choose(&candidates).expect("the run has no honest secondary")
    }

    /// Follows docs/runbooks/reattach.md.
    pub(super) async fn reattach(&mut self, datacenter: usize, primary: usize) -> Outcome {
        let path = "/v1/carrack/federation/token";
        let body = json!({"Datacenter": datacenter_name(datacenter)});
        self.script.note(format!("reattaches {} to {}", datacenter_name(datacenter), datacenter_name(primary)));

        let mut created = self.try_request(primary, "PUT", path, Some(body.clone())).await;
        if created.is_none() {
            self.remove_datacenter(datacenter, primary).await;
            created = self.try_request(primary, "PUT", path, Some(body)).await;
        }
        let Some(created) = created else { return Ok(()) };

        let parsed = created.json()["Token"].as_str().unwrap_or_default().parse::<FederationTokenText>();
        let mut token = parsed.map_err(|error| format!("{error}"))?;
        let mut patience = Duration::from_secs(3);

        // Both requests of the reattachment then time out once. That leaves time for replication between the switch to
        // the primary and the redemption of the token.
        if self.composition.has_dead_token_address {
            token.addresses.insert(0, DEAD_ADDRESS.into());
            patience += CONNECT_TIMEOUT * 2;
        }

        let server = self.choose(&self.shared.members(datacenter)).expect("the datacenter is down");
        self.history.extend(primary);
        server.will_reattach(token);
        self.script.restart(&server.host);

        sleep(patience).await;
        Ok(())
    }

    pub(super) async fn remove_datacenter(&mut self, datacenter: usize, primary: usize) {
        let path = format!("/v1/carrack/federation/{}", datacenter_name(datacenter));
        self.try_request(primary, "DELETE", &path, None).await;
    }

    /// Follows docs/runbooks/compromised-server.md for one of three servers, preferably the one that is down.
    pub(super) async fn revoke_server(&mut self) -> Outcome {
        if self.absent.is_none() {
            self.stop_one_server().await;
        }
        let Some(server) = self.absent.as_ref().map(|absent| absent.server.clone()) else { return Ok(()) };

        // The request can take effect even if it fails, so the server never returns.
        self.absent = None;
        self.revoked.push(server.host.clone());
        self.history.distrust_servers();

        let body = json!({"Datacenter": datacenter_name(server.datacenter), "NodeName": server.name});
        self.try_request(self.script.primary, "PUT", "/v1/carrack/ca/server-revocation", Some(body)).await;
        self.script.pause(20).await;
        Ok(())
    }
}
