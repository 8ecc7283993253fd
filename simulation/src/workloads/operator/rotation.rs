//! The simulated operator's requests that start, force and roll back root rotations.

use carrack_integrations::provider::builtin::BUILTIN;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Operator, REFUSAL_STATUSES};
use crate::{
    client::ApiResponse,
    crypto::external_provider::OUTSIDE,
    faults::RotationKeyType,
    world::{PRIMARY, datacenter_name},
};

impl Operator {
    /// Starts a rotation. Does not retry if the server refuses because a rotation is in progress or issuance is halted.
    pub(super) async fn rotate(
        &mut self,
        datacenter: usize,
        key: RotationKeyType,
        deadline: Instant,
    ) -> Result<(), String> {
        if self.random.random_ratio(1, 3) {
            return self.rotate_by_configuration(datacenter, key, deadline).await;
        }
        self.begin_rotation(datacenter, json!({"KeyType": key.as_str()}), deadline).await
    }

    pub(super) async fn rotate_without_cross_signing(
        &mut self,
        datacenter: usize,
        key: RotationKeyType,
        deadline: Instant,
    ) -> Result<(), String> {
        let body = json!({"KeyType": key.as_str(), "ForceWithoutCrossSigning": true});
        self.begin_rotation(datacenter, body, deadline).await
    }

    pub(super) async fn rotate_to_other_provider(
        &mut self,
        datacenter: usize,
        key: RotationKeyType,
        deadline: Instant,
    ) -> Result<(), String> {
        let status = self.retry_until_success(datacenter, deadline, "GET", "/v1/carrack/ca", None).await?.json();
        let roots = status["Roots"].as_array().ok_or("the CA status lists no roots")?;
        let active = roots.iter().find(|root| root["Phase"] == "active").ok_or("no root is active")?;

        let provider = if active["Provider"] == OUTSIDE { BUILTIN } else { OUTSIDE };
        self.begin_rotation(datacenter, json!({"KeyType": key.as_str(), "Provider": provider}), deadline).await
    }

    pub(super) async fn begin_rotation(
        &mut self,
        datacenter: usize,
        body: Value,
        deadline: Instant,
    ) -> Result<(), String> {
        let is_decided = |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
        let path = "/v1/carrack/ca/rotation?allow-post-quantum=true";
        let response = self.retry_until(datacenter, deadline, "PUT", path, Some(body), is_decided).await?;
        if response.is_success() { Ok(()) } else { Err(response.text()) }
    }

    /// Starts a rotation as Consul's clients do, by changing the key type in the CA configuration. No rotation starts
    /// if the key type is unchanged.
    async fn rotate_by_configuration(
        &mut self,
        datacenter: usize,
        key: RotationKeyType,
        deadline: Instant,
    ) -> Result<(), String> {
        let path = &format!("/v1/connect/ca/configuration?dc={}&allow-post-quantum=true", datacenter_name(PRIMARY));
        let mut configuration = self.retry_until_success(datacenter, deadline, "GET", path, None).await?.json();
        let (kind, bits) = key.consul_type_and_bits();
        configuration["Config"]["PrivateKeyType"] = json!(kind);
        configuration["Config"]["PrivateKeyBits"] = json!(bits);

        let is_decided = |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
        let response = self.retry_until(datacenter, deadline, "PUT", path, Some(configuration), is_decided).await?;
        if response.is_success() { Ok(()) } else { Err(response.text()) }
    }

    pub(super) async fn roll_back(&mut self, datacenter: usize, deadline: Instant) -> Result<(), String> {
        let status = self.retry_until_success(datacenter, deadline, "GET", "/v1/carrack/ca", None).await?.json();
        let known = [&status["Rotation"]["ID"], &status["LastRotation"]["ID"]];
        let id = known.into_iter().find(|id| !id.is_null()).ok_or("there is no root rotation to roll back")?.clone();

        let is_decided = |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
        let path = "/v1/carrack/ca/rollback";
        let body = Some(json!({ "ID": id, "GiveUp": true }));
        let response = self.retry_until(datacenter, deadline, "PUT", path, body.clone(), is_decided).await?;

        // Simulate a second operator who has read the same status and sends the same rollback.
        if response.is_success() && self.random.random_ratio(1, 2) {
            self.retry_until(datacenter, deadline, "PUT", path, body, is_decided).await?;
        }
        if response.is_success() { Ok(()) } else { Err(response.text()) }
    }

    pub(super) async fn force_rotation(&mut self, datacenter: usize, deadline: Instant) -> Result<(), String> {
        let status = self.retry_until_success(datacenter, deadline, "GET", "/v1/carrack/ca", None).await?.json();
        let id = status["Rotation"]["ID"].as_u64().ok_or("no rotation is in progress")?;
        if status["Rotation"]["CutOffIfForced"].as_array().is_some_and(|verifiers| !verifiers.is_empty()) {
            return Err("forcing the rotation would cut off verifiers".into());
        }

        let is_decided = |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
        let path = format!("/v1/carrack/ca/rotation/{id}");
        let body = json!({"Action": "force"});
        let response = self.retry_until(datacenter, deadline, "PUT", &path, Some(body), is_decided).await?;
        if response.is_success() { Ok(()) } else { Err(response.text()) }
    }
}
