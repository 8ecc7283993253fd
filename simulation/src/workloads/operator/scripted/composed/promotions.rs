//! Promotes a secondary as `carrack federation promote` does, with or without a backup of the lost primary.

use std::time::Duration;

use carrack_client::backup::PromotionResponse;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::ComposedOperator;
use crate::{
    coverage::CoveragePoint,
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
    invariants::federation::{
        advice_converges::{self, FOLLOWS_WITHIN, common_primary},
        role_model::describe,
    },
    workloads::operator::{
        OPERATOR,
        scripted::{Outcome, disasters::PROMOTION},
    },
    world::datacenter_name,
};

impl ComposedOperator<'_> {
    /// Follows docs/runbooks/lost-primary.md. The lost primary keeps its disks, and returns later.
    pub(super) async fn replace_primary(&mut self) -> Outcome {
        // A secondary that has missed an epoch or a revocation needs a token.
        let are_secondaries_current = self.is_settled && self.is_calm();

        let successor = self.draw_successor();
        self.stop_datacenter(self.script.primary).await;
        self.start_datacenter(successor);
        self.statuses().await?;

        let has_backup = !self.script.chance(3);
        let is_certified = self.promote(successor, has_backup).await?;
        if is_certified && are_secondaries_current && self.running().len() > 1 {
            self.wait_for_followers(successor).await?;
        }
        Ok(())
    }

    /// Returns whether the promotion has a certificate.
    pub(super) async fn promote(&mut self, successor: usize, has_backup: bool) -> Outcome<bool> {
        let Some(plan) = self.send_promotion(successor, json!({"Plan": true})).await else { return Ok(false) };
        if plan.promoted {
            return Ok(false);
        }

        let key = if has_backup { self.find_root_key(&plan.root_id) } else { None };
        self.script.note(format!("promotes {}, with the root key: {}", datacenter_name(successor), key.is_some()));
        self.history.extend(successor);

        let Some(promotion) = self.send_promotion(successor, json!({"PrivateKey": key})).await else {
            return Ok(false);
        };
        self.script.set_primary(successor);

        if !has_backup {
            return Ok(false);
        }
        self.certify(successor, &promotion).await
    }

    fn find_root_key(&self, id: &str) -> Option<String> {
        self.script.backups.values().flatten().find_map(|backup| {
            let roots = backup.state.roots().mesh().bundle();
            let root = roots.iter().find(|root| root.material.id.to_string() == id)?;
            backup.root_key(&root.material).map(|key| String::from_utf8_lossy(key).into_owned())
        })
    }

    /// Signs the promotion, if a backup has the lost primary's succession key. Returns whether that has succeeded.
    async fn certify(&mut self, successor: usize, promotion: &PromotionResponse) -> Outcome<bool> {
        let backup = self.script.backups.values().flatten().find(|backup| {
            let key = backup.state.roots().succession_key();
            key.is_some_and(|key| promotion.succession_key_sha256 == Some(key.certificate.digest().to_string()))
        });
        let (Some(backup), Some(epoch)) = (backup, &promotion.epoch) else { return Ok(false) };

        let operator = ProcessIncarnation::new(OPERATOR, 0);
        let keys = SeededKeyFactory::new(self.shared.seed, &operator, KeyRegistry::default());
        let certificate = backup.certify_promotion(epoch, self.shared.clock.now(), &keys);
        let certificate = certificate.map_err(|error| format!("a backup cannot certify the promotion: {error}"))?;

        self.script.note("certifies the promotion".into());
        Ok(self.send_promotion(successor, json!({"Certificate": certificate})).await.is_some())
    }

    async fn send_promotion(&mut self, successor: usize, body: Value) -> Option<PromotionResponse> {
        let response = self.try_request(successor, "PUT", PROMOTION, Some(body)).await?;

        Some(serde_json::from_slice(&response.body).expect("failed to parse the promotion"))
    }

    async fn wait_for_followers(&mut self, successor: usize) -> Outcome {
        let deadline = Instant::now() + FOLLOWS_WITHIN;

        loop {
            let statuses = self.statuses().await?;
            if common_primary(&statuses) == Some(successor) {
                self.shared.mark(CoveragePoint::FollowedCertifiedPromotion);
                return Ok(());
            }
            if Instant::now() > deadline {
                let text = format!("a secondary ignores a certified promotion: {}", describe(&statuses));
                return Err(advice_converges::violation(text));
            }
            sleep(Duration::from_secs(2)).await;
        }
    }
}
