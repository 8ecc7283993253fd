//! The script of a composed run. The operator performs three to six procedures, while servers and datacenters stay
//! down across them. A procedure may be refused or interrupted. The operator then repairs what `carrack status`
//! advises, and checks the result through the API. `offboarding` has a separate script, with the same procedures.

mod advice;
mod changes;
mod forgeries;
mod impostor;
mod lies;
mod offboarding;
mod outages;
mod people;
mod promotions;
mod roles;
mod rollbacks;
mod settling;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rand::{RngExt, seq::IndexedRandom};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::{offboarding::Leaver, outages::AbsentServer, people::People, rollbacks::RestorePoints};
use super::{Outcome, ScriptedOperator, disasters::CALM_AFTER, switchovers::Attempt};
use crate::{
    client::ApiResponse,
    faults::end_of,
    invariants::federation::{
        change_model::{Change, ChangeModel},
        claims_gain_nothing,
        one_primary_or_reported::HistoryModel,
        outdated_peer_is_refused,
        role_model::DatacenterStatus,
    },
    scenario::composed::Composition,
    world::{datacenter_name, server::Server, shared::RunContext},
};

/// How long the operator repeats a request that gets no definite response. It covers a restart and an election.
const PATIENCE: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug)]
enum Procedure {
    Switchover,
    Promotion,
    LostQuorum,
    RestoreCopies,
    RecoverBackup,
    RevokeServer,
    Lie,
}

struct ComposedOperator<'a> {
    script: &'a mut ScriptedOperator,
    shared: Arc<RunContext>,
    composition: Composition,
    changes: ChangeModel,
    history: HistoryModel,
    /// The withdrawals of credentials that every datacenter accepted before the first backup.
    unused_withdrawals: Vec<Change>,
    /// The withdrawals that the operator has sent. One can take effect without being acknowledged.
    sent_withdrawals: Vec<Change>,
    /// The number of policies that the operator has tried to create.
    policies: usize,
    restore_points: BTreeMap<usize, RestorePoints>,
    /// The servers of each datacenter that is down as a whole.
    stopped: BTreeMap<usize, Vec<Arc<Server>>>,
    /// The one server that is down while its datacenter runs.
    absent: Option<AbsentServer>,
    /// The hosts of the revoked servers, which never start again.
    revoked: Vec<String>,
    /// The hosts of the servers that a survivor has removed.
    removed: Vec<String>,
    switchovers: Vec<Attempt>,
    /// Whether the operator leaves a fenced switchover to the servers, instead of repeating the command.
    leaves_switchovers: bool,
    /// Whether a rollback was undeclared.
    has_undeclared_rollback: bool,
    /// Whether no procedure has started since every status was free of problems.
    is_settled: bool,
    /// Only an offboarding run has people.
    people: People,
    leaver: Leaver,
}

impl ScriptedOperator {
    pub(super) async fn run_composed(&mut self, composition: Composition) -> Outcome {
        let mut operator = ComposedOperator {
            shared: self.shared.clone(),
            leaves_switchovers: self.chance(2),
            people: People::new(&self.shared),
            leaver: Leaver::default(),
            script: self,
            composition,
            changes: ChangeModel::default(),
            history: HistoryModel::new(),
            unused_withdrawals: Vec::new(),
            sent_withdrawals: Vec::new(),
            policies: 0,
            restore_points: BTreeMap::new(),
            stopped: BTreeMap::new(),
            absent: None,
            revoked: Vec::new(),
            removed: Vec::new(),
            switchovers: Vec::new(),
            has_undeclared_rollback: false,
            is_settled: true,
        };

        if composition.has_offboarding { operator.run_offboarding().await } else { operator.run().await }
    }
}

impl ComposedOperator<'_> {
    async fn run(&mut self) -> Outcome {
        self.create_credentials().await?;
        for datacenter in self.datacenters() {
            self.take_first_restore_points(datacenter).await?;
        }
        self.limit_liar().await?;

        for _ in 0..self.script.operator.random.random_range(3..=6) {
            self.vary_outages().await;
            self.change_global_data().await?;
            if let Some(datacenter) = self.choose(&self.running()) {
                self.take_restore_points(datacenter).await?;
            }

            let procedure = self.draw_procedure();
            self.script.note(format!("begins the procedure {procedure:?}"));
            self.perform(procedure).await?;
            self.is_settled = false;

            self.script.pause(4).await;
            self.change_global_data().await?;
            if self.script.chance(5) {
                self.settle().await?;
            }
        }

        self.start_absent_server();
        self.settle().await
    }

    fn draw_procedure(&mut self) -> Procedure {
        let can_lose_quorum = self.datacenter_with_three_servers().is_some();
        let weights = [
            (Procedure::Switchover, 4),
            (Procedure::Promotion, 3),
            (Procedure::LostQuorum, if can_lose_quorum { 2 + 2 * self.history.epochs.min(2) } else { 0 }),
            (Procedure::RestoreCopies, 2),
            (Procedure::RecoverBackup, 2),
            (Procedure::RevokeServer, usize::from(can_lose_quorum)),
            (Procedure::Lie, if self.composition.liar.is_some() { 5 } else { 0 }),
        ];

        let drawn = weights.choose_weighted(&mut self.script.operator.random, |(_, weight)| *weight);
        drawn.expect("no procedure has a weight").0
    }

    async fn perform(&mut self, procedure: Procedure) -> Outcome {
        match procedure {
            Procedure::Switchover => self.switch_over().await,
            Procedure::Promotion => self.replace_primary().await,
            Procedure::LostQuorum => self.lose_quorum().await,
            Procedure::RestoreCopies => self.restore_copies().await,
            Procedure::RecoverBackup => self.recover_backup().await.map(drop),
            Procedure::RevokeServer => self.revoke_server().await,
            Procedure::Lie => self.lie().await,
        }
    }

    fn datacenters(&self) -> Vec<usize> {
        (0..self.shared.scenario.datacenters()).collect()
    }

    fn running(&self) -> Vec<usize> {
        self.script.status.running_datacenters()
    }

    fn choose<T: Clone>(&mut self, candidates: &[T]) -> Option<T> {
        candidates.choose(&mut self.script.operator.random).cloned()
    }

    /// Returns the time from which no planned fault has an effect, or the current time if that is later.
    fn calm_from(&self) -> Instant {
        let plan = &self.shared.scenario.plan;
        if plan.is_empty() {
            return Instant::now();
        }
        Instant::now().max(self.script.formed_at + end_of(plan) + CALM_AFTER)
    }

    fn is_calm(&self) -> bool {
        self.calm_from() <= Instant::now()
    }

    /// Sends a request that the datacenter may refuse or never answer, and traces the result. Returns the response if
    /// it is a success.
    async fn try_request(
        &mut self,
        datacenter: usize,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Option<ApiResponse> {
        let name = datacenter_name(datacenter);
        if self.shared.members(datacenter).is_empty() {
            self.script.note(format!("cannot send {method} {path} to {name}, which is down"));
            return None;
        }

        let is_decided = |response: &ApiResponse| response.is_success() || (400..429).contains(&response.status);
        let deadline = Instant::now() + PATIENCE;
        let result = self.script.operator.retry_until(datacenter, deadline, method, path, body, is_decided).await;

        let outcome = match &result {
            Ok(response) if response.is_success() => format!("{method} {path}: {}", response.status),
            Ok(response) => format!("{method} {path}: {} {}", response.status, response.text()),
            Err(failure) => failure.clone(),
        };
        self.script.note(format!("{name}: {outcome}"));
        result.ok().filter(ApiResponse::is_success)
    }

    /// Reads the status of a datacenter's leader.
    async fn status(&mut self, datacenter: usize) -> Result<DatacenterStatus, String> {
        let response = self.script.status.read_status(datacenter).await?;
        Ok(DatacenterStatus { datacenter, response })
    }

    /// Waits until every running datacenter has a leader, and returns their statuses.
    async fn statuses(&mut self) -> Outcome<Vec<DatacenterStatus>> {
        let deadline = self.calm_from() + PATIENCE * 4;

        let mut statuses = Vec::new();
        for datacenter in self.running() {
            statuses.push(loop {
                match self.status(datacenter).await {
                    Ok(status) => break status,
                    Err(failure) if Instant::now() > deadline => return Err(failure.into()),
                    Err(_) => sleep(Duration::from_millis(500)).await,
                }
            });
        }

        if let Some(liar) = self.composition.liar {
            claims_gain_nothing::check_followers(liar, &statuses)?;
        }
        outdated_peer_is_refused::check_none_is_reported(&statuses)?;
        Ok(statuses)
    }
}
