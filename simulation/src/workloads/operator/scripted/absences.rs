//! The script of a run with absent parties. It starts a file-based program on each agent's host, makes one of them
//! absent, changes trust, and finally ends the absence in one of the ways that must clear the status.

mod root_removals;
mod trust_changes;
mod withdrawals;

use std::{sync::Arc, time::Duration};

use carrack_authority::roots::party::REPORT_INTERVAL;
use rand::{
    RngExt,
    seq::{IndexedRandom, IteratorRandom},
};
use serde_json::json;
use tokio::time::sleep;

use super::{Outcome, ScriptedOperator};
use crate::{
    client::ApiResponse,
    coverage::CoveragePoint,
    invariants::waits::{
        harm_is_reported::UNREPORTED_MAX,
        healthy_programs_connect, issuance_survives_absence,
        program_model::Program,
        status_clears::{self, PARTY_PROBLEMS, WAIT_PROBLEMS},
        waits_end,
    },
    scenario::absences::TrustChange,
    workloads::{POLL_INTERVAL, agent::file_program},
    world::{
        PRIMARY,
        agent::AgentHost,
        network::set_partitioned,
        shared::{DriverRequest, RunContext, Violation},
    },
};

const DISMISSAL: &str = "/v1/carrack/ca/parties/dismiss";
/// The longest reload hook that counts as timely, except in a withdrawal.
const HOOK_MILLIS_MAX: u64 = 5000;
/// The time that a program gets to catch up after its absence.
const CATCH_UP: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// The reason why a program receives no updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AbsenceCause {
    AgentStopped,
    AgentPartitioned,
    HookFailing,
}

struct Absence {
    agent: Arc<AgentHost>,
    cause: AbsenceCause,
}

impl Absence {
    fn is_disconnected(&self) -> bool {
        self.cause != AbsenceCause::HookFailing
    }
}

impl ScriptedOperator {
    pub(super) async fn run_with_absences(&mut self, change: TrustChange) -> Outcome {
        self.start_programs(change).await?;
        self.pause(15).await;

        let mut absence = self.choose_absence(change);
        if let Some(absence) = &absence {
            self.set_absent(absence, true);
            self.pause(25).await;
        }

        self.note(format!("begins {change:?}"));
        self.change_trust(change, &mut absence).await?;
        issuance_survives_absence::check(&mut self.status).await?;
        self.observe_status().await?;

        match absence {
            Some(absence) => self.end_absence(&absence).await,
            None if change == TrustChange::PromoteWithoutKey => self.forget_former_primary().await,
            None => {
                status_clears::check(&mut self.status, WAIT_PROBLEMS, "no party is absent").await?;
                if change == TrustChange::RevokeRoot {
                    self.revoke_root_while_renewals_fail().await?;
                }
                Ok(())
            }
        }
    }

    async fn start_programs(&mut self, change: TrustChange) -> Outcome {
        let identities = json!([{"ServiceName": file_program::SERVICE}]);
        let token = json!({"SecretID": file_program::TOKEN.trim(), "ServiceIdentities": identities});
        self.request(PRIMARY, "PUT", "/v1/acl/token", Some(token)).await?;
        if change == TrustChange::RotateWithAbandonedLeaves {
            self.operator.create_service_token("job").await?;
        }
        // An agent caches the rejection of a token that its datacenter has not replicated yet.
        sleep(Duration::from_secs(3)).await;

        let has_crls = change == TrustChange::RevokeIssuer || self.chance(2);
        for host in self.shared.clone().agents.keys() {
            let mut program = Program {
                enforces_crls: has_crls && !self.chance(4),
                hook_duration: Duration::from_millis(self.operator.random.random_range(0..=HOOK_MILLIS_MAX)),
                healthy_from: Some(self.shared.clock.now()),
                ..Program::default()
            };
            if change == TrustChange::WithdrawIssuer {
                self.adapt_to_withdrawal(&mut program);
            }

            self.shared.workload_record().programs.by_host.insert(host.clone(), program);
        }

        let is_ready = |program: &Program| {
            program.loaded.as_ref().is_some_and(|files| files.crls.is_some() == program.enforces_crls)
        };
        let are_ready = |shared: &RunContext| {
            let are_ready = shared.workload_record().programs.by_host.values().all(is_ready);
            are_ready.then_some(()).ok_or("a program has not received its first files".into())
        };
        self.wait(healthy_programs_connect::NAME, are_ready).await?;

        // The servers learn that an agent authorizes connections only from its next periodic report.
        if change == TrustChange::WithdrawIssuer {
            sleep(REPORT_INTERVAL * 2).await;
        }
        Ok(())
    }

    fn choose_absence(&mut self, change: TrustChange) -> Option<Absence> {
        let loses_datacenter = matches!(change, TrustChange::RotateJwtKeys | TrustChange::PromoteWithoutKey);
        if loses_datacenter || self.chance(4) {
            return None;
        }

        let causes = [AbsenceCause::AgentStopped, AbsenceCause::AgentPartitioned, AbsenceCause::HookFailing];
        let cause = *causes.choose(&mut self.operator.random)?;
        let agent = self.shared.agents.values().choose(&mut self.operator.random)?.clone();

        Some(Absence { agent, cause })
    }

    fn set_absent(&self, Absence { agent, cause }: &Absence, is_absent: bool) {
        let host = agent.host.as_str();
        self.note(format!("{} {cause:?} on {host}", if is_absent { "begins" } else { "ends" }));
        self.set_healthy(host, !is_absent);

        match cause {
            AbsenceCause::AgentStopped => {
                agent.set_disabled(is_absent);
                self.shared.order(DriverRequest::Kill(host.into()));
            }
            AbsenceCause::AgentPartitioned => set_partitioned(&self.shared, host, is_absent),
            AbsenceCause::HookFailing => {
                self.shared.workload_record().programs.program(host).is_hook_failing = is_absent
            }
        }
    }

    fn set_healthy(&self, host: &str, is_healthy: bool) {
        let healthy_from = is_healthy.then(|| self.shared.clock.now().plus(CATCH_UP));
        self.shared.workload_record().programs.program(host).healthy_from = healthy_from;
    }

    /// Waits long enough for `harm_is_reported` to detect a party that the status omits or forgets.
    async fn observe_status(&mut self) -> Outcome {
        sleep(UNREPORTED_MAX + Duration::from_secs(15)).await;

        let is_harmless = self.shared.workload_record().harms.is_empty();
        if is_harmless {
            status_clears::check(&mut self.status, PARTY_PROBLEMS, "no program is harmed").await?;
        }

        Ok(())
    }

    async fn end_absence(&mut self, absence: &Absence) -> Outcome {
        let agent = &absence.agent;
        let is_disconnected = absence.is_disconnected();

        match self.operator.random.random_range(0..5) {
            0 if is_disconnected => {
                self.dismiss_agent(agent).await?;
                status_clears::check(&mut self.status, WAIT_PROBLEMS, "the agent was dismissed").await
            }
            1 if is_disconnected => {
                self.remove_agent(agent).await?;
                status_clears::check(&mut self.status, WAIT_PROBLEMS, "the agent was removed").await
            }
            2 | 3 if is_disconnected => self.let_leases_expire().await,
            _ => {
                self.set_absent(absence, false);
                sleep(CATCH_UP).await;
                healthy_programs_connect::check(&self.shared);
                status_clears::check(&mut self.status, WAIT_PROBLEMS, "the party has returned").await
            }
        }
    }

    async fn dismiss_agent(&mut self, agent: &AgentHost) -> Outcome {
        let body = if self.chance(2) {
            json!({"Parties": [format!("agent/{}", agent.name)]})
        } else {
            json!({"DisconnectedFor": "10s"})
        };

        self.shared.workload_record().programs.program(&agent.host).is_dismissed = true;
        let response = self.attempt(agent.datacenter, "PUT", DISMISSAL, Some(body)).await?;
        self.note(format!("dismisses {}: {} {}", agent.host, response.status, response.text()));
        self.shared.mark(CoveragePoint::PartyDismissed);
        Ok(())
    }

    async fn remove_agent(&mut self, agent: &AgentHost) -> Outcome {
        self.shared.workload_record().programs.program(&agent.host).is_dismissed = true;
        self.attempt(agent.datacenter, "DELETE", &format!("/v1/carrack/agents/{}", agent.name), None).await.map(drop)
    }

    /// Runs `ca dismiss --gone`, which must succeed.
    async fn dismiss_as_gone(&mut self, agent: &AgentHost) -> Outcome {
        let response = self.request_gone_dismissal(agent).await?;
        if !response.is_success() {
            let text = format!("the disconnected {} cannot be dismissed as gone: {}", agent.host, response.text());
            return Err(Violation { invariant: waits_end::NAME.into(), text });
        }

        self.set_gone(agent, true);
        Ok(())
    }

    async fn request_gone_dismissal(&mut self, agent: &AgentHost) -> Outcome<ApiResponse> {
        let body = json!({"Parties": [format!("agent/{}", agent.name)], "Gone": true});
        let response = self.attempt(agent.datacenter, "PUT", DISMISSAL, Some(body)).await?;

        self.note(format!("dismisses {} as gone: {} {}", agent.host, response.status, response.text()));
        Ok(response)
    }

    fn set_gone(&self, agent: &AgentHost, is_gone: bool) {
        let mut record = self.shared.workload_record();
        let program = record.programs.program(&agent.host);

        program.is_dismissed = is_gone;
        program.is_gone = is_gone;
    }

    async fn forget_former_primary(&mut self) -> Outcome {
        if self.chance(2) {
            return self.let_leases_expire().await;
        }

        for agent in self.shared.agents_of(PRIMARY) {
            self.shared.workload_record().programs.program(&agent.host).is_dismissed = true;
        }
        self.request(self.primary, "DELETE", "/v1/carrack/lost-servers", None).await?;

        status_clears::check(&mut self.status, WAIT_PROBLEMS, "the former primary was dismissed").await
    }

    /// Checks that the status reports the harmed parties shortly before their certificates expire, and not afterwards.
    async fn let_leases_expire(&mut self) -> Outcome {
        self.skip_time(self.shared.scenario.ca.leaf_ttl - HOUR).await;
        self.observe_status().await?;

        self.skip_time(HOUR * 2).await;
        issuance_survives_absence::check(&mut self.status).await?;
        self.shared.mark(CoveragePoint::LeaseExpired);

        status_clears::check(&mut self.status, WAIT_PROBLEMS, "the party's certificates have expired").await
    }

    /// Advances all clocks. Timers do not follow that jump, so the running processes restart.
    async fn skip_time(&self, duration: Duration) {
        self.note(format!("skips {} h", duration.as_secs() / HOUR.as_secs()));

        for host in self.shared.servers.keys().chain(self.shared.agents.keys()) {
            self.shared.order(DriverRequest::Kill(host.clone()));
        }
        sleep(POLL_INTERVAL * 4).await;

        self.shared.clock.skip(duration);
    }
}
