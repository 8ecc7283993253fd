//! An attacker who has the credentials of a secondary's server, and sends false messages to the primary's WAN port.

use std::time::Duration;

use carrack_authority::{
    federation::Page,
    id::{FeatureLevel, Revision},
    recovery::{history::PrimaryHistory, takeover::HandbackPart},
};
use carrack_proto::{
    server::{DatacenterReport, HandbackRequest, SupersedeRequest, reports_client::ReportsClient},
    stored::{self, Kind, Schema},
};
use carrack_server::federation::roles::seal_envelope;
use futures::FutureExt;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::{ComposedOperator, forgeries::Forgery, impostor::Impostor};
use crate::{
    coverage::CoveragePoint,
    invariants::{
        federation::{
            change_model::Change,
            claims_gain_nothing::{self, violation},
        },
        revocation::revoked_server_cannot_fence::StolenConnection,
    },
    workloads::{RESPONSE_TIMEOUT, operator::scripted::Outcome},
    world::{PRIMARY, datacenter_name, server::Server, shared::DriverRequest},
};

/// Covers the time until the primary misses the liar's reports, and until the other secondary notices the fencing.
const IMPOSTOR_RUNS_FOR: Duration = Duration::from_secs(90);

impl ComposedOperator<'_> {
    /// In half of the runs, forbids the liar's promotion. The first backups predate that.
    pub(super) async fn limit_liar(&mut self) -> Outcome {
        let Some(liar) = self.composition.liar.filter(|_| self.script.chance(2)) else { return Ok(()) };

        self.write(PRIMARY, Change::PromotionBan { datacenter: datacenter_name(liar) }).await;
        self.settle().await
    }

    pub(super) async fn lie(&mut self) -> Outcome {
        // A primary that awaits a handback must trust it, so the lies start from a federation at rest.
        if !self.is_settled || !self.is_calm() {
            self.settle().await?;
        }

        let liar = self.composition.liar.expect("the run has no liar");
        let primary = self.script.primary;

        // The operator may have just stopped the leader.
        if self.shared.oldest_leader(primary).is_none() {
            self.statuses().await?;
        }
        let leader = self.shared.oldest_leader(primary).ok_or("the primary has no leader".to_owned())?;
        let is_forbidden = self.forbids_promotion(&leader, "", &datacenter_name(liar)).await == Some(true);

        let server = self.shared.members(liar).remove(0);
        let context = server.context().ok_or("the liar is not running".to_owned())?;
        let state = context.replica.state().state.clone();
        let forgery = self.choose(&Forgery::possible(&state)).expect("there is no forgery");
        let report = forgery.report(&state);
        let keys = server.steal_keys().expect("a running server has keys");
        let impostor = Impostor::new(&self.shared, &context, &keys.tls, &report);
        let mut client = ReportsClient::new(StolenConnection::open(&self.shared, context, primary).await?.0);
        self.script.note(format!("lets {} forge the statement {forgery:?}", server.host));

        self.send_false_report(&mut client).await?;
        self.send_false_handback(&mut client).await?;
        if report.is_claim() && self.script.chance(2) {
            // Only a promotion can fence with a history that is not later, so an outdated claim states one.
            let needs_later_history = self.script.chance(2) && forgery != Forgery::Outdated;
            self.send_claim(&mut client, &report.history, needs_later_history).await?;
        }

        self.run_impostor(&server, impostor).await;
        let statuses = self.statuses().await?;
        let is_fenced = statuses.iter().any(|status| status.datacenter == primary && !status.is_primary());
        claims_gain_nothing::check_fencing(is_fenced, forgery.is_credible_claim(), is_forbidden)?;
        if is_fenced {
            self.shared.mark(CoveragePoint::ForgedClaimFenced);
        }

        self.send_false_handback(&mut client).await?;
        self.script.stop(&[server]).await;
        self.start_datacenter(liar);
        self.statuses().await?;

        if self.try_request(liar, "GET", "/v1/carrack/ca/sealed-root", None).await.is_some() {
            return Err(violation("the liar has the root key".into()));
        }
        Ok(())
    }

    /// Replaces the liar's only server, until every other datacenter has had a reason to query its role.
    async fn run_impostor(&mut self, server: &Server, impostor: Impostor) {
        self.stop_datacenter(server.datacenter).await;

        server.will_run(|config| impostor.run(config).boxed_local());
        self.shared.order(DriverRequest::Start(server.host.clone()));
        sleep(IMPOSTOR_RUNS_FOR).await;
    }

    async fn send_claim(
        &self,
        client: &mut ReportsClient<Channel>,
        history: &PrimaryHistory,
        needs_later_history: bool,
    ) -> Outcome {
        let history = seal_envelope(Kind::PrimaryHistory, Some(history)).map_err(|error| error.to_string())?;
        let request = SupersedeRequest { history, needs_later_history };

        let result = timeout(RESPONSE_TIMEOUT, client.supersede(request)).await;
        self.script.note(format!("sends the liar's claim: {:?}", result.map(|result| result.map(drop))));
        Ok(())
    }

    /// Reports revisions that the primary has never reached, as if the primary had been rolled back.
    async fn send_false_report(&self, client: &mut ReportsClient<Channel>) -> Outcome {
        let report = DatacenterReport {
            ca_revision: u64::MAX,
            revocations_revision: u64::MAX,
            revoked_issuers_revision: u64::MAX,
            awaits_handback: true,
            ..DatacenterReport::default()
        };

        let response = timeout(RESPONSE_TIMEOUT, client.exchange(report)).await;
        if matches!(&response, Ok(Ok(response)) if response.get_ref().awaits_handback) {
            return Err(violation("a false report has opened a handback".into()));
        }
        Ok(())
    }

    /// Hands back a newer table without tokens, which would delete every token of the primary.
    async fn send_false_handback(&self, client: &mut ReportsClient<Channel>) -> Outcome {
        let page = Page { after: None, upto: None };
        let part = HandbackPart::Tokens { position: Revision(u64::MAX), page, tokens: Vec::new() };
        let part = stored::encode(Kind::Handback, Schema::for_level(FeatureLevel::OLDEST), &part)
            .map_err(|error| error.to_string())?;

        let response = timeout(RESPONSE_TIMEOUT, client.hand_back(HandbackRequest { part: part.into() })).await;
        if matches!(response, Ok(Ok(_))) {
            return Err(violation("the primary has merged a handback that no operator had caused".into()));
        }
        Ok(())
    }
}
