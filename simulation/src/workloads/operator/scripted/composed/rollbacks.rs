//! Returns a datacenter to an earlier state: from one surviving server, from file-level copies, or from a backup.

use std::{sync::Arc, time::Duration};

use carrack_authority::id::FeatureLevel;
use carrack_server::backup::recover::UnlockedBackup;
use tokio::time::{Instant, sleep};

use super::{ComposedOperator, outages::AbsentServer};
use crate::{
    coverage::CoveragePoint,
    disk::DiskImage,
    invariants::federation::{
        advice_converges::{self, HOLD_ENDS_WITHIN},
        change_model::{Change, Effects},
        one_primary_or_reported,
        role_model::DatacenterStatus,
    },
    workloads::operator::scripted::{COMPLETES, Outcome, STEP_TIMEOUT},
    world::{datacenter_name, server::Server, shared::DriverRequest},
};

/// Saved data of a datacenter, and what the datacenter knew at that time.
#[derive(Clone)]
struct RestorePoint<T> {
    data: T,
    effects: Effects,
    epochs: usize,
    /// See [`RestorePoints::recoveries`].
    recoveries: usize,
}

/// A copy of the data directory of each server of a datacenter.
type Copies = Arc<[(Arc<Server>, DiskImage)]>;

/// All backups and copies of one datacenter, including those from before a change of roles.
#[derive(Default)]
pub(super) struct RestorePoints {
    backups: Vec<RestorePoint<Arc<UnlockedBackup>>>,
    copies: Vec<RestorePoint<Copies>>,
    /// How often the datacenter was recovered from a backup. Each recovery replaces all of its servers.
    recoveries: usize,
}

impl ComposedOperator<'_> {
    /// Gives a datacenter its first backup and copies, once the backup has a succession key.
    pub(super) async fn take_first_restore_points(&mut self, datacenter: usize) -> Outcome {
        let deadline = Instant::now() + STEP_TIMEOUT;

        while self.restore_points.get(&datacenter).is_none_or(|points| points.backups.is_empty()) {
            if Instant::now() > deadline {
                return Err(format!("{} has no backup with a succession key", datacenter_name(datacenter)).into());
            }
            self.take_restore_points(datacenter).await?;
        }
        Ok(())
    }

    pub(super) async fn take_restore_points(&mut self, datacenter: usize) -> Outcome {
        let effects = self.observe(datacenter).await?;
        let epochs = self.history.epochs;

        let Some(backup) = self.back_up(datacenter).await? else { return Ok(()) };
        if backup.state.roots().succession_key().is_none() {
            return Ok(());
        }

        // Each copy is a snapshot of a whole file system, so the servers keep running.
        let copy = |server: Arc<Server>| (server.clone(), server.disk.copy());
        let copies = self.servers(datacenter).into_iter().map(copy).collect();

        let points = self.restore_points.entry(datacenter).or_default();
        let recoveries = points.recoveries;
        points.backups.push(RestorePoint { data: backup, effects: effects.clone(), epochs, recoveries });
        points.copies.push(RestorePoint { data: copies, effects, epochs, recoveries });
        Ok(())
    }

    pub(super) async fn back_up(&mut self, datacenter: usize) -> Outcome<Option<Arc<UnlockedBackup>>> {
        let Some(archive) = self.try_request(datacenter, "GET", "/v1/snapshot", None).await else { return Ok(None) };

        self.script.store_backup(datacenter, &archive.body).map(Some)
    }

    /// Follows docs/runbooks/lost-quorum.md, preferably on the server that has been down.
    pub(super) async fn lose_quorum(&mut self) -> Outcome {
        if self.absent.is_none() {
            let datacenter = self.datacenter_with_three_servers().expect("no datacenter can lose its quorum");
            self.start_datacenter(datacenter);
            self.statuses().await?;
            self.stop_one_server().await;
        }
        let AbsentServer { server, effects, epochs } = self.absent.take().expect("no server was stopped");

        // Copies can bring back a server that an earlier survivor has removed. The other datacenters still reject it.
        if self.removed.contains(&server.host) {
            self.history.distrust_servers();
        }
        let peers = self.servers(server.datacenter).into_iter().filter(|peer| peer.host != server.host);
        self.removed.extend(peers.map(|peer| peer.host.clone()));

        self.script.note(format!("lets {} go on alone", server.host));
        self.destroy(server.datacenter).await;
        server.will_go_on_alone().map_err(|error| format!("cannot create `go-on-alone`: {error}"))?;

        if epochs < self.history.epochs {
            self.shared.mark(CoveragePoint::SurvivorMissedRoleChange);
        }
        self.start_rolled_back(server.datacenter, std::slice::from_ref(&server), &effects).await
    }

    /// Follows docs/operations/data-directories.md.
    pub(super) async fn restore_copies(&mut self) -> Outcome {
        let datacenter = self.draw_victim();
        let points = self.restore_points[&datacenter].copies.clone();
        let point = self.choose(&points).expect("the datacenter has no copies");

        // The attacker controls the host of a revoked server, so the operator restores only the others.
        let copies: Vec<_> = point.data.iter().filter(|(server, _)| !self.revoked.contains(&server.host)).collect();
        if copies.len() * 2 <= point.data.len() {
            return Ok(());
        }

        // An only server has no peer that would refuse its copy, so its operator can omit `--all-restored`.
        let is_declared = point.data.len() > 1 || !self.script.chance(4);
        if !is_declared {
            self.has_undeclared_rollback = true;
            self.changes.exempt_writes();
        }

        // The other datacenters still reject the servers that a recovery or a survivor has removed.
        let has_removed_server = copies.iter().any(|(server, _)| self.removed.contains(&server.host));
        if has_removed_server || point.recoveries < self.restore_points[&datacenter].recoveries {
            self.history.distrust_servers();
        }

        let name = datacenter_name(datacenter);
        self.script.note(format!("restores copies of {name} from epoch {}, declared: {is_declared}", point.epochs));

        self.destroy(datacenter).await;
        for (server, copy) in &copies {
            server.disk.restore(copy);
            if is_declared {
                server.will_declare_restore();
            }
        }

        if point.epochs < self.history.epochs {
            self.shared.mark(CoveragePoint::RestoredBeforeRoleChange);
        }
        let servers: Vec<_> = copies.iter().map(|(server, _)| server.clone()).collect();
        self.start_rolled_back(datacenter, &servers, &point.effects).await
    }

    /// Follows docs/runbooks/all-servers-lost.md, on the host of a lost server. Returns the recovered datacenter.
    pub(super) async fn recover_backup(&mut self) -> Outcome<usize> {
        let datacenter = self.draw_victim();
        let points = self.restore_points[&datacenter].backups.clone();
        let point = self.choose(&points).expect("the datacenter has no backup");
        let server = self.servers(datacenter).remove(0);

        let index = point.data.head.index;
        self.script.note(format!("recovers {} from index {index}, epoch {}", server.host, point.epochs));
        self.destroy(datacenter).await;
        self.restore_points.entry(datacenter).or_default().recoveries += 1;

        // `snapshot recover` writes the newest feature level, so it cannot simulate an older release.
        server.install(FeatureLevel::SUPPORTED);
        server.signing.fail(false);
        server.will_recover(point.data);
        self.shared.order(DriverRequest::Wipe(server.host.clone()));
        self.shared.order(DriverRequest::Start(server.host.clone()));
        let is_written = |_: &_| (!server.is_recovery_pending()).then_some(()).ok_or("not recovered".into());
        self.script.wait(COMPLETES, is_written).await?;

        if point.epochs < self.history.epochs {
            self.shared.mark(CoveragePoint::RestoredBeforeRoleChange);
        }
        self.start_rolled_back(datacenter, std::slice::from_ref(&server), &point.effects).await?;
        Ok(datacenter)
    }

    /// Chooses the datacenter to roll back. The primary is the most likely.
    fn draw_victim(&mut self) -> usize {
        let mut candidates = self.datacenters();
        candidates.push(self.script.primary);

        self.choose(&candidates).expect("the run has no datacenter")
    }

    async fn start_rolled_back(&mut self, datacenter: usize, servers: &[Arc<Server>], restored: &Effects) -> Outcome {
        self.history.roll_back(datacenter);
        if self.changes.roll_back(datacenter, restored).iter().any(Change::is_withdrawal) {
            self.shared.mark(CoveragePoint::WithdrawalRolledBack);
        }

        self.script.start(servers);
        if self.script.chance(4) {
            self.script.pause(3).await;
            let server = self.choose(servers).expect("the datacenter has no server");
            self.script.restart(&server.host);
        }
        sleep(Duration::from_secs(1)).await;

        // A later procedure must not take a copy of a server that has yet to start with its flag.
        self.statuses().await?;
        if self.script.chance(3) {
            return Ok(());
        }

        let deadline = self.calm_from() + HOLD_ENDS_WITHIN;
        self.check_hold(datacenter).await?;
        self.wait_for_end_of_hold(datacenter, deadline).await
    }

    /// Checks that a primary on hold acknowledges no ordinary write, and has another datacenter to wait for.
    async fn check_hold(&mut self, datacenter: usize) -> Outcome {
        if !self.is_calm() || !self.is_primary_on_hold(datacenter).await? {
            return Ok(());
        }

        let write = self.create_policy(datacenter).await;
        let members = self.members_of(datacenter).await?;
        if !self.is_primary_on_hold(datacenter).await? {
            return Ok(());
        }

        let name = datacenter_name(datacenter);
        if let Some(write) = write {
            return Err(one_primary_or_reported::violation(format!("{name} acknowledged {write:?} during its hold")));
        }
        if members.is_empty() {
            return Err(advice_converges::violation(format!("{name} is on hold, but knows no other datacenter")));
        }
        Ok(())
    }

    async fn is_primary_on_hold(&mut self, datacenter: usize) -> Outcome<bool> {
        let statuses = self.statuses().await?;

        let is_held = |status: &DatacenterStatus| status.is_primary() && status.reports("recovery_hold");
        Ok(statuses.iter().any(|status| status.datacenter == datacenter && is_held(status)))
    }

    async fn wait_for_end_of_hold(&mut self, datacenter: usize, deadline: Instant) -> Outcome {
        loop {
            let failure = match self.status(datacenter).await {
                Ok(status) if !status.reports("recovery_hold") => return Ok(()),
                Ok(status) => status.to_string(),
                Err(failure) => failure,
            };
            if Instant::now() > deadline {
                return Err(advice_converges::violation(format!("the hold has not ended: {failure}")));
            }
            sleep(Duration::from_secs(2)).await;
        }
    }
}
