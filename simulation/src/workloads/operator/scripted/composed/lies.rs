//! An attacker who has the credentials of a secondary's server, and sends false messages to the primary's WAN port.

use carrack_authority::{federation::Page, id::Revision, levels::TAKEOVER, recovery::takeover::HandbackPart};
use carrack_proto::{
    server::{DatacenterReport, HandbackRequest, SupersedeRequest, reports_client::ReportsClient},
    stored::{self, Kind, Schema},
};
use serde_json::json;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::ComposedOperator;
use crate::{
    coverage::CoveragePoint,
    invariants::{
        federation::claims_gain_nothing::violation, revocation::revoked_server_cannot_fence::StolenConnection,
    },
    workloads::{RESPONSE_TIMEOUT, operator::scripted::Outcome},
    world::{PRIMARY, datacenter_name},
};

impl ComposedOperator<'_> {
    /// In half of the runs, forbids the liar's promotion before the first backup.
    pub(super) async fn limit_liar(&mut self) -> Outcome {
        let Some(liar) = self.composition.liar.filter(|_| self.is_liar_forbidden()) else { return Ok(()) };

        let path = format!("/v1/carrack/promotion-policy/{}", datacenter_name(liar));
        self.script.request(PRIMARY, "PUT", &path, Some(json!({"NoPromotion": true}))).await?;
        self.settle().await
    }

    fn is_liar_forbidden(&self) -> bool {
        self.shared.scenario.seed.is_multiple_of(2)
    }

    pub(super) async fn lie(&mut self) -> Outcome {
        // A primary that awaits a handback must trust it, so the lies start from a federation at rest.
        if !self.is_settled || self.calm_from() > tokio::time::Instant::now() {
            self.settle().await?;
        }

        let liar = self.composition.liar.expect("the run has no liar");
        let primary = self.script.primary;
        let credentials = self.shared.members(liar)[0].context().ok_or("the liar is not running".to_owned())?;
        let mut client = ReportsClient::new(StolenConnection::open(&self.shared, credentials, primary).await?.0);

        self.send_false_report(&mut client).await?;
        self.send_false_handback(&mut client).await?;

        let claim = timeout(RESPONSE_TIMEOUT, client.supersede(SupersedeRequest::default())).await;
        self.script.note(format!("the liar claims a promotion: {:?}", claim.map(|result| result.map(drop))));
        self.script.pause(15).await;

        let statuses = self.statuses().await?;
        if !statuses[primary].is_primary() {
            if self.is_liar_forbidden() {
                return Err(violation("a secondary whose promotion is forbidden has fenced the primary".into()));
            }
            self.shared.mark(CoveragePoint::ForgedClaimFenced);
        }

        self.send_false_handback(&mut client).await?;
        if self.try_request(liar, "GET", "/v1/carrack/ca/sealed-root", None).await.is_some() {
            return Err(violation("the liar has the root key".into()));
        }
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
        let part =
            stored::encode(Kind::Handback, Schema::for_level(TAKEOVER), &part).map_err(|error| error.to_string())?;

        let response = timeout(RESPONSE_TIMEOUT, client.hand_back(HandbackRequest { part: part.into() })).await;
        if matches!(response, Ok(Ok(_))) {
            return Err(violation("the primary has merged a handback that no operator had caused".into()));
        }
        Ok(())
    }
}
