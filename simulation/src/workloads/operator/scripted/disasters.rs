//! Destroys a datacenter, and follows the manual's procedure to recover it from a backup or to promote a secondary.

use std::{sync::Arc, time::Duration};

use carrack_authority::{recovery::takeover::HANDBACK_HOLD_MAX, x509::pem};
use carrack_server::backup::recover::UnlockedBackup;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{COMPLETES, Outcome, STEP_TIMEOUT, ScriptedOperator, state_of};
use crate::{
    client::Client,
    coverage::CoveragePoint,
    workloads::operator::is_voter,
    world::{
        datacenter_name,
        server::Server,
        shared::{DriverRequest, Violation},
    },
};

pub(super) const PROMOTION: &str = "/v1/carrack/promotion";
/// After this long without a fault, every datacenter has a leader and its connections work.
pub(super) const CALM_AFTER: Duration = Duration::from_secs(20);

impl ScriptedOperator {
    pub(super) async fn lose_datacenter(&mut self) -> Outcome {
        match self.secondaries().choose(&mut self.operator.random).copied() {
            Some(secondary) if self.chance(8) => self.recover(secondary).await,
            Some(secondary) if self.chance(2) => self.promote(secondary).await,
            _ => self.recover(self.primary).await,
        }
    }

    /// Stops a datacenter's servers and returns them. `backup` is the backup from which the datacenter will be
    /// recovered.
    pub(super) async fn destroy(&mut self, datacenter: usize, backup: Option<&UnlockedBackup>) -> Vec<Arc<Server>> {
        let lost = self.shared.members(datacenter);
        self.note(format!("loses {}", datacenter_name(datacenter)));
        self.stop(&lost).await;
        self.shared.workload_record().takeover.lose(datacenter, backup.map(|backup| &backup.state));
        self.shared.workload_record().crls.lose(&self.shared, datacenter, backup.map(|backup| &backup.state));
        lost
    }

    async fn recover(&mut self, datacenter: usize) -> Outcome {
        // A secondary's backup from before a promotion names the former primary, and would need another reattachment.
        let primary = datacenter_name(self.primary);
        let usable = self.backups.entry(datacenter).or_default();
        usable.retain(|backup| backup.state.cluster().primary().is_none_or(|name| name.as_str() == primary));
        if usable.is_empty() {
            self.back_up(datacenter).await?;
        }

        // The operator usually finds an old backup first, and a newer one for the next recovery.
        let is_oldest = self.chance(2);
        let is_reused = self.chance(4);
        let backups = self.backups.get_mut(&datacenter).expect("the datacenter has no backup");
        let position = if is_oldest { 0 } else { self.operator.random.random_range(0..backups.len()) };
        let backup = if is_reused { backups[position].clone() } else { backups.remove(position) };

        let spare = self.shared.servers_of(datacenter).find(|server| !server.belongs()).cloned();
        let before = state_of(&self.shared, datacenter)?;
        let mut lost = self.destroy(datacenter, Some(&backup)).await;
        let moves = datacenter == self.primary && self.chance(2);
        let server = spare.filter(|_| moves).unwrap_or_else(|| lost[0].clone());
        lost.retain(|_| moves);
        // The backup may not list every lost server.
        lost.iter().for_each(|lost| server.add_server_address(&lost.host));

        server.signing.fail(false);
        server.will_recover(backup.clone());
        self.shared.order(DriverRequest::Wipe(server.host.clone()));
        self.shared.order(DriverRequest::Start(server.host.clone()));
        // Do not wait for an initialized disk: the host has its old data until the driver executes these requests.
        let is_written = |_: &_| (!server.is_recovery_pending()).then_some(()).ok_or("not recovered".into());
        self.pause(1).await;
        self.wait(COMPLETES, is_written).await?;

        if moves {
            self.announce_address(&server);
            // Restart the old servers before the recovered one, so that agents and secondaries connect to the old
            // servers.
            lost.iter().for_each(|server| self.shared.order(DriverRequest::Start(server.host.clone())));
            self.pause(15).await;
        }

        // Sometimes stop the secondaries, so that agents reconnect first and the recovered primary times out waiting
        // for the secondaries' records.
        let late = Vec::from_iter(self.secondaries().into_iter().flat_map(|secondary| self.shared.members(secondary)));
        let late = if datacenter == self.primary && self.chance(2) { late } else { Vec::new() };
        self.stop(&late).await;

        let anchors = pem::encode_certificates(&backup.state.roots().server_trust_anchors());
        self.operator.clients[datacenter] = Client::new(&self.shared, &anchors, self.shared.operator_token());
        self.start(std::slice::from_ref(&server));
        if !late.is_empty() {
            self.pause(HANDBACK_HOLD_MAX.as_secs() * 2).await;
            self.start(&late);
        }

        self.check_recovered_state(datacenter, &before, &backup.state).await?;
        self.check_fenced(&lost).await?;
        self.check_peers_have_left(&lost).await?;
        self.stop(&lost).await;
        self.converge((datacenter == self.primary).then_some(&backup.state)).await?;

        if self.chance(3) {
            let spare = self.shared.servers_of(datacenter).find(|server| !server.belongs()).cloned();
            let spare = spare.expect("the datacenter has no spare host");
            // Faults can outlast the deadline of a join, which then continues in the background.
            let joined = self.operator.join(&spare, Instant::now() + STEP_TIMEOUT).await;
            let votes =
                |shared: &_| is_voter(shared, &spare).then_some(()).ok_or(format!("the join failed: {joined:?}"));
            self.wait(COMPLETES, votes).await?;
        }

        self.shared.mark(CoveragePoint::DatacenterRecovered);
        Ok(())
    }

    /// Gives the recovered server's address to its datacenter's agents and to the secondaries, and restarts them.
    fn announce_address(&self, recovered: &Server) {
        for agent in self.shared.agents_of(recovered.datacenter) {
            agent.add_server_address(&recovered.host);
            self.restart(&agent.host);
        }
        for server in self.secondaries().into_iter().flat_map(|secondary| self.shared.members(secondary)) {
            server.add_server_address(&recovered.host);
            self.restart(&server.host);
        }
    }

    async fn promote(&mut self, successor: usize) -> Outcome {
        let former = self.primary;
        let lost = self.destroy(former, None).await;
        self.members.remove(&former);
        let backups = self.backups.remove(&former).unwrap_or_default();
        self.backups.remove(&successor);

        let root = state_of(&self.shared, successor)?.root_after_promotion()?;
        let key = backups.iter().find_map(|backup| backup.root_key(&root.material)).map(String::from_utf8_lossy);
        let key = key.filter(|_| !self.chance(3));
        let is_late = self.chance(3);
        let body = json!({"PrivateKey": key.as_ref().filter(|_| !is_late)});
        self.request(successor, "PUT", PROMOTION, Some(body)).await?;
        self.set_primary(successor);
        let promoted = state_of(&self.shared, successor)?;

        if let Some(key) = key.filter(|_| is_late) {
            self.pause(5).await;
            let body = json!({"RootID": root.material.id.to_string(), "PrivateKey": key});
            self.request(successor, "PUT", "/v1/carrack/ca/root-key", Some(body)).await?;
        }

        for other in self.secondaries() {
            self.promote_second(other).await?;
            self.reattach(other).await?;
        }
        self.converge(Some(&promoted)).await?;
        self.shared.mark(CoveragePoint::SecondaryPromoted);

        if self.chance(3) {
            return Ok(());
        }

        // The former primary comes back. It is either fenced first, or steps down when given the new primary's token.
        if self.chance(2) {
            self.check_fenced(&lost).await?;
            self.stop(&lost).await;
        }
        lost.iter().for_each(|server| server.returns());
        self.reattach(former).await?;
        self.members.insert(former);
        self.converge(None).await
    }

    /// Tries to promote a second secondary after a promotion. In half of the runs, the new primary is down meanwhile.
    async fn promote_second(&mut self, other: usize) -> Outcome {
        // Skip a secondary that has missed the return of its former primary, because its promotion would fence that
        // datacenter instead.
        if state_of(&self.shared, other)?
            .federation()
            .datacenters()
            .all(|datacenter| datacenter.name.as_str() != datacenter_name(self.primary))
        {
            return Ok(());
        }

        let stopped = if self.chance(2) { self.shared.members(self.primary) } else { Vec::new() };
        self.stop(&stopped).await;
        let started_at = self.formed_at.elapsed();
        let response = self.attempt(other, "PUT", PROMOTION, Some(json!({}))).await?;
        self.start(&stopped);
        if state_of(&self.shared, other)?.cluster().primary().is_some() && !response.is_success() {
            return Ok(());
        }

        let name = datacenter_name(other);
        let now = self.formed_at.elapsed();
        let mut faults = self.shared.scenario.plan.iter();
        if stopped.is_empty() && faults.all(|fault| fault.at > now || fault.at + fault.lasts + CALM_AFTER < started_at)
        {
            let text = format!("{name} was promoted although it can reach the new primary");
            return Err(Violation { invariant: "one_primary_or_reported".into(), text });
        }

        self.note(format!("promotes {name} too"));
        self.shared.workload_record().takeover.detached.insert(other);
        self.backups.remove(&other);
        if let Some(token) = self.tokens.choose(&mut self.operator.random).cloned() {
            self.withdraw(other, token).await?;
        }

        for primary in [self.primary, other] {
            let is_reported = |problems: &[Value]| problems.iter().any(|problem| problem["Code"] == "second_primary");
            self.wait_for_status(primary, "one_primary_or_reported", is_reported).await?;
        }
        self.shared.mark(CoveragePoint::TwoPrimariesMerged);
        Ok(())
    }

    async fn reattach(&mut self, datacenter: usize) -> Outcome {
        let name = datacenter_name(datacenter);
        let primary = datacenter_name(self.primary);
        let body = json!({"Datacenter": name});
        let created = self.request(self.primary, "PUT", "/v1/carrack/federation/token", Some(body)).await?;
        let token = created["Token"].as_str().unwrap_or_default().parse().map_err(|error| format!("{error}"))?;

        let server = self.shared.members(datacenter).choose(&mut self.operator.random).cloned();
        let server = server.expect("the datacenter has no member servers");
        self.note(format!("reattaches {name} through {}", server.host));
        server.will_reattach(token);
        self.restart(&server.host);
        sleep(Duration::from_secs(1)).await;

        let is_attached = |shared: &_| {
            let state = state_of(shared, datacenter)?;
            let is_attached = state.cluster().primary().is_some_and(|current| current.as_str() == primary)
                && !state.recovery().is_reattaching();
            let has_root = state.roots().mesh().active().is_some();
            (is_attached && has_root).then_some(()).ok_or(format!("{name} has not reattached to {primary}"))
        };
        self.wait("former_primary_reattaches", is_attached).await
    }
}
