//! The operator withdraws an issuer without force, while programs reload slowly and a party may be absent.

use std::time::Duration;

use carrack_authority::id::KeyId;
use carrack_client::ca::IssuerWithdrawalResponse;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Absence;
use crate::{
    coverage::CoveragePoint,
    invariants::waits::{
        harm_is_reported::STATUS_INTERVAL,
        healthy_programs_connect,
        program_model::Program,
        waits_end::{self, WITHDRAWAL_MAX},
    },
    workloads::operator::scripted::{Outcome, ScriptedOperator},
    world::{PRIMARY, shared::Violation},
};

/// A slow hook outlasts the 12 s for which a withdrawal waits after every renewal.
const SLOW_HOOK_MIN: Duration = Duration::from_secs(15);
/// The limit of a reload hook.
const SLOW_HOOK_MAX: Duration = Duration::from_secs(60);

impl ScriptedOperator {
    /// Lets most programs authorize their peers, and gives half of them a slow reload hook.
    pub(super) fn adapt_to_withdrawal(&mut self, program: &mut Program) {
        program.authorizes = !self.chance(4);

        if self.chance(2) {
            program.hook_duration = self.operator.random.random_range(SLOW_HOOK_MIN..=SLOW_HOOK_MAX);
        }
    }

    /// Withdraws the issuer of a random program's certificate.
    pub(super) async fn withdraw_issuer_without_force(&mut self, absence: &mut Option<Absence>) -> Outcome {
        let programs = self.shared.workload_record().programs.loaded(|_| true);
        let (holder, files) = programs.choose(&mut self.operator.random).expect("no program has loaded its files");
        let issuer = files.chain.issuer;

        let mut response = self.poll_withdrawal(issuer).await?;
        if let Some(absence) = absence.take_if(|absence| self.holds_withdrawal(absence, &response)) {
            self.shared.mark(CoveragePoint::WithdrawalHeld);

            if absence.is_disconnected() && self.chance(2) {
                self.dismiss_as_gone(&absence.agent).await?;
            } else {
                self.set_absent(&absence, false);
            }
            response = self.poll_withdrawal(issuer).await?;
        }

        if !response.withdrawn {
            let seconds = WITHDRAWAL_MAX.as_secs();
            let text = format!("issuer {issuer} is not withdrawn after {seconds} s: {response:?}");
            return Err(Violation { invariant: waits_end::NAME.into(), text });
        }
        healthy_programs_connect::check_withdrawal(&self.shared, issuer);

        let programs = &mut self.shared.workload_record().programs;
        programs.revoked_leaves.push(files.chain.clone());
        programs.withdrawn_leaf = Some(files.chain.clone());

        let program = programs.program(holder);
        if program.healthy_from.is_some() && program.hook_duration >= SLOW_HOOK_MIN {
            self.shared.mark(CoveragePoint::WithdrawalAwaitedReload);
        }
        Ok(())
    }

    /// Repeats the request as `ca withdraw` does, and returns the last response.
    async fn poll_withdrawal(&mut self, issuer: KeyId) -> Outcome<IssuerWithdrawalResponse> {
        self.note(format!("withdraws issuer {issuer}"));
        let deadline = Instant::now() + WITHDRAWAL_MAX;

        loop {
            let request = json!({"IssuerID": issuer.to_string()});
            let body = self.request(PRIMARY, "PUT", "/v1/carrack/issuer-withdrawal", Some(request)).await?;
            let response: IssuerWithdrawalResponse =
                serde_json::from_value(body).expect("failed to parse the response to a withdrawal");

            if response.withdrawn || Instant::now() > deadline {
                self.note(format!("stops waiting for the withdrawal: {response:?}"));
                return Ok(response);
            }
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Returns whether an absence may delay a withdrawal beyond its deadline, and the response names the absent party.
    fn holds_withdrawal(&self, absence: &Absence, response: &IssuerWithdrawalResponse) -> bool {
        // A failing hook delays only a new issuer, whose CRL the program must load.
        let enforces_crls = self.shared.workload_record().programs.program(&absence.agent.host).enforces_crls;
        if response.withdrawn || !(absence.is_disconnected() || enforces_crls) {
            return false;
        }

        let party = format!("agent/{}", absence.agent.name);
        response.waits.iter().any(|wait| wait.contains(&party))
    }
}
