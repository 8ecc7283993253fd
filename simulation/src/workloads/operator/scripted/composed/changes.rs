//! Writes global data, and reads which changes are in effect in each datacenter.

use std::{ops::Not, time::Duration};

use carrack_client::{backup::LostChanges, federation::FederationResponse};
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::Instant;
use uuid::Uuid;

use super::ComposedOperator;
use crate::{
    client::{ApiRequest, ApiResponse},
    coverage::CoveragePoint,
    invariants::federation::{
        change_model::{Change, Effects},
        withdrawal_survives,
    },
    workloads::{
        RESPONSE_TIMEOUT,
        operator::scripted::{Outcome, STEP_TIMEOUT},
    },
    world::PRIMARY,
};

pub(super) const LOST_CHANGES: &str = "/v1/carrack/lost-changes";

/// The number of tokens, and of leaves, that the operator can withdraw.
const CREDENTIALS: usize = 4;
/// No leaf of a run is valid for longer.
const LEAF_TTL_MAX: Duration = Duration::from_secs(24 * 3600);

impl ComposedOperator<'_> {
    /// Creates the credentials before any backup. A datacenter that rejects one has therefore received its withdrawal.
    pub(super) async fn create_credentials(&mut self) -> Outcome {
        let mut last_accessor = String::new();
        for _ in 0..CREDENTIALS {
            let token = self.script.request(PRIMARY, "PUT", "/v1/acl/token", Some(json!({}))).await?;
            let field = |name: &str| token[name].as_str().expect("the token lacks a field").to_owned();
            last_accessor = field("AccessorID");
            self.unused_withdrawals
                .push(Change::TokenDeletion { accessor: field("AccessorID"), secret: field("SecretID") });

            let leaf = self.script.issue_leaf_to_revoke(PRIMARY).await?;
            self.unused_withdrawals.push(Change::LeafRevocation { serial: leaf.serial.to_string() });
        }

        for datacenter in self.datacenters() {
            let has_tokens = |response: &ApiResponse| response.is_success() && contains(response, &last_accessor);
            let deadline = Instant::now() + STEP_TIMEOUT;
            self.script.operator.retry_until(datacenter, deadline, "GET", "/v1/acl/tokens", None, has_tokens).await?;
        }
        Ok(())
    }

    /// Sends a withdrawal or an ordinary write to some running datacenters, including stale primaries.
    pub(super) async fn change_global_data(&mut self) -> Outcome {
        for datacenter in self.running() {
            let one_in = if datacenter == self.script.primary { 2 } else { 5 };
            if self.script.chance(one_in) {
                self.create_policy(datacenter).await;
            }
            if self.script.chance(one_in * 2) {
                let mut random_id = || Uuid::from_u128(self.script.operator.random.random()).to_string();
                let token = Change::TokenCreation { accessor: random_id(), secret: random_id() };
                self.write(datacenter, token).await;
            }

            let Some(withdrawal) = self.choose(&self.unused_withdrawals.clone()) else { continue };
            if self.script.chance(one_in) {
                self.unused_withdrawals.retain(|unused| *unused != withdrawal);
                self.sent_withdrawals.push(withdrawal.clone());
                self.write(datacenter, withdrawal).await;
            }
        }

        self.script.pause(1).await;
        for datacenter in self.running() {
            self.observe(datacenter).await?;
        }
        Ok(())
    }

    /// Returns the write if the datacenter has acknowledged it.
    pub(super) async fn create_policy(&mut self, datacenter: usize) -> Option<Change> {
        self.policies += 1;
        let write = Change::PolicyCreation { name: format!("policy-{:03}", self.policies) };

        self.write(datacenter, write.clone()).await.then_some(write)
    }

    /// Sends a change once, and returns whether the datacenter has acknowledged it.
    pub(super) async fn write(&mut self, datacenter: usize, change: Change) -> bool {
        let (method, path, body) = match &change {
            Change::TokenDeletion { accessor, .. } => ("DELETE", format!("/v1/acl/token/{accessor}"), None),
            Change::PolicyCreation { name } => ("PUT", "/v1/acl/policy".to_owned(), Some(json!({"Name": name}))),
            Change::TokenCreation { accessor, secret } => {
                ("PUT", "/v1/acl/token".to_owned(), Some(json!({"AccessorID": accessor, "SecretID": secret})))
            }
            Change::PromotionBan { datacenter } => {
                ("PUT", format!("/v1/carrack/promotion-policy/{datacenter}"), Some(json!({"NoPromotion": true})))
            }
            Change::LeafRevocation { serial } => {
                let not_after = self.shared.clock.now().plus(LEAF_TTL_MAX);
                let body = json!({"SerialNumber": serial, "NotAfter": not_after.to_string()});
                ("PUT", "/v1/carrack/revocation".to_owned(), Some(body))
            }
        };

        let Some(leader) = self.shared.oldest_leader(datacenter) else { return false };
        let result = self.call(&leader, method, &path, body).await;
        let is_acknowledged = result.as_ref().is_ok_and(ApiResponse::is_success);

        let outcome = match result {
            Ok(_) if is_acknowledged => "acknowledged".to_owned(),
            Ok(response) => format!("{} {}", response.status, response.text()),
            Err(failure) => failure,
        };
        self.script.note(format!("sends {change:?} to {leader}: {outcome}"));

        if is_acknowledged {
            self.changes.acknowledge(change);
        }
        is_acknowledged
    }

    /// Reads the committed changes of a datacenter, and checks that it has undone no withdrawal.
    pub(super) async fn observe(&mut self, datacenter: usize) -> Outcome<Effects> {
        let Some(leader) = self.shared.oldest_leader(datacenter) else { return Ok(Effects::new()) };
        let effects = self.read_effects(&leader, "").await;

        withdrawal_survives::check_kept(&self.changes, datacenter, &effects)?;
        self.changes.observe(datacenter, &effects);

        // A rollback of this datacenter may erase its list before the operator acts on the status.
        if effects.values().any(|is_in_effect| !is_in_effect) {
            self.read_lost_changes(&leader).await;
        }
        Ok(effects)
    }

    /// Exempts the writes that a server lists as lost, and returns whether its list has any entry.
    pub(super) async fn read_lost_changes(&mut self, host: &str) -> bool {
        let Some(response) = self.read(host, LOST_CHANGES).await else { return false };

        self.exempt_lost_changes(host, &response)
    }

    /// Like [`Self::read_lost_changes`], for the list in a `response` of `host`.
    pub(super) fn exempt_lost_changes(&mut self, host: &str, response: &ApiResponse) -> bool {
        let listed: LostChanges = serde_json::from_slice(&response.body).expect("failed to parse the lost changes");
        if listed.changes.is_empty() {
            return false;
        }

        if self.changes.forget_reported(&listed.changes) {
            self.script.note(format!("reads from {host} that it has lost {}", listed.changes.join(", ")));
            self.shared.mark(CoveragePoint::LostChangeReported);
        }
        true
    }

    /// Reads which changes are in effect on a server. `query` selects the consistency of the reads.
    pub(super) async fn read_effects(&mut self, host: &str, query: &str) -> Effects {
        let mut effects = Effects::new();

        // The policies come first, so that a server that does not respond costs only one timeout.
        let Some(policies) = self.read(host, &format!("/v1/acl/policies{query}")).await else { return effects };
        let Some(revocations) = self.read(host, &format!("/v1/carrack/revocations{query}")).await else {
            return effects;
        };

        for change in self.changes.changes() {
            let is_in_effect = match &change {
                Change::PolicyCreation { name } => Some(contains(&policies, name)),
                Change::LeafRevocation { serial } => Some(contains(&revocations, serial)),
                Change::PromotionBan { datacenter } => self.forbids_promotion(host, query, datacenter).await,
                Change::TokenCreation { secret, .. } => self.rejects_token(host, query, secret).await.map(Not::not),
                Change::TokenDeletion { secret, .. } => self.rejects_token(host, query, secret).await,
            };
            effects.extend(is_in_effect.map(|is_in_effect| (change, is_in_effect)));
        }
        effects
    }

    async fn read(&mut self, host: &str, path: &str) -> Option<ApiResponse> {
        let failure = match self.call(host, "GET", path, None).await {
            Ok(response) if response.is_success() => return Some(response),
            Ok(response) => format!("{} {}", response.status, response.text()),
            Err(failure) => failure,
        };

        self.script.note(format!("cannot read {path} from {host}: {failure}"));
        None
    }

    /// Returns `None` if the server does not respond, or does not know the datacenter.
    pub(super) async fn forbids_promotion(&mut self, host: &str, query: &str, name: &str) -> Option<bool> {
        let response = self.read(host, &format!("/v1/carrack/federation{query}")).await?;
        let federation: FederationResponse = serde_json::from_slice(&response.body).expect("the response is invalid");
        if federation.datacenter == name {
            return Some(federation.promotion.no_promotion);
        }

        federation.datacenters.iter().find(|other| other.name == name).map(|other| other.no_promotion)
    }

    /// Presents a token to a server. Returns `None` if the server neither accepts nor rejects it.
    async fn rejects_token(&mut self, host: &str, query: &str, secret: &str) -> Option<bool> {
        let datacenter = self.shared.servers[host].datacenter;

        self.script.operator.clients[datacenter].set_token(Some(secret.to_owned()));
        let result = self.call(host, "GET", &format!("/v1/acl/token/self{query}"), None).await;
        self.script.operator.clients[datacenter].set_token(self.shared.operator_token());

        match result.map(|response| response.status) {
            Ok(200) => Some(false),
            Ok(403) => Some(true),
            _ => None,
        }
    }

    async fn call(&mut self, host: &str, method: &str, path: &str, body: Option<Value>) -> Result<ApiResponse, String> {
        let client = &mut self.script.operator.clients[self.shared.servers[host].datacenter];
        let request = ApiRequest { method, path, body, within: RESPONSE_TIMEOUT };

        client.call(host, request).await.map_err(|failure| failure.to_string())
    }
}

fn contains(response: &ApiResponse, text: &str) -> bool {
    String::from_utf8_lossy(&response.body).contains(text)
}
