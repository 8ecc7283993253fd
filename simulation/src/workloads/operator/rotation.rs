//! The simulated operator's requests that start, force and roll back root rotations.

use carrack_integrations::provider::builtin::BUILTIN;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{IS_REFUSED, Operator};
use crate::{
    client::ApiResponse,
    crypto::outside::OUTSIDE,
    faults::RotationKeyType,
    world::{PRIMARY, datacenter_name},
};

impl Operator {
    /// Begins a rotation, unless one is under way or nothing may be issued now: those are answers, too.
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

    pub(super) async fn rotate_without_bridge(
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
        let status = self.until_done(datacenter, deadline, "GET", "/v1/carrack/ca", None).await?.json();
        let roots = status["Roots"].as_array().ok_or("there are no roots")?;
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
        let is_decided = |answer: &ApiResponse| answer.is_success() || IS_REFUSED.contains(&answer.status);
        let path = "/v1/carrack/ca/rotation?allow-post-quantum=true";
        let answer = self.until_answered(datacenter, deadline, "PUT", path, Some(body), is_decided).await?;
        if answer.is_success() { Ok(()) } else { Err(answer.text()) }
    }

    /// The same by Consul's way: another kind of key is another root. Where it is of that kind already, nothing begins.
    async fn rotate_by_configuration(
        &mut self,
        datacenter: usize,
        key: RotationKeyType,
        deadline: Instant,
    ) -> Result<(), String> {
        let path = &format!("/v1/connect/ca/configuration?dc={}&allow-post-quantum=true", datacenter_name(PRIMARY));
        let mut configuration = self.until_done(datacenter, deadline, "GET", path, None).await?.json();
        let (kind, bits) = key.in_consuls_words();
        configuration["Config"]["PrivateKeyType"] = json!(kind);
        configuration["Config"]["PrivateKeyBits"] = json!(bits);
        let is_decided = |answer: &ApiResponse| answer.is_success() || IS_REFUSED.contains(&answer.status);
        let answer = self.until_answered(datacenter, deadline, "PUT", path, Some(configuration), is_decided).await?;
        if answer.is_success() { Ok(()) } else { Err(answer.text()) }
    }

    pub(super) async fn roll_back(&mut self, datacenter: usize, deadline: Instant) -> Result<(), String> {
        let status = self.until_done(datacenter, deadline, "GET", "/v1/carrack/ca", None).await?.json();
        let known = [&status["Rotation"]["ID"], &status["LastRotation"]["ID"]];
        let id = known.into_iter().find(|id| !id.is_null()).ok_or("there was no rotation")?.clone();
        let is_decided = |answer: &ApiResponse| answer.is_success() || IS_REFUSED.contains(&answer.status);
        let (path, body) = ("/v1/carrack/ca/rollback", Some(json!({ "ID": id, "GiveUp": true })));
        let answer = self.until_answered(datacenter, deadline, "PUT", path, body.clone(), is_decided).await?;
        // Another operator has seen the same, and says the same.
        if answer.is_success() && self.random.random_ratio(1, 2) {
            self.until_answered(datacenter, deadline, "PUT", path, body, is_decided).await?;
        }
        if answer.is_success() { Ok(()) } else { Err(answer.text()) }
    }

    pub(super) async fn force_rotation(&mut self, datacenter: usize, deadline: Instant) -> Result<(), String> {
        let status = self.until_done(datacenter, deadline, "GET", "/v1/carrack/ca", None).await?.json();
        let id = status["Rotation"]["ID"].as_u64().ok_or("no rotation is in progress")?;
        if status["Rotation"]["CutOffIfForced"].as_array().is_some_and(|verifiers| !verifiers.is_empty()) {
            return Err("forcing the rotation would cut off verifiers".into());
        }
        let is_decided = |answer: &ApiResponse| answer.is_success() || IS_REFUSED.contains(&answer.status);
        let (path, body) = (format!("/v1/carrack/ca/rotation/{id}"), json!({"Action": "force"}));
        let answer = self.until_answered(datacenter, deadline, "PUT", &path, Some(body), is_decided).await?;
        if answer.is_success() { Ok(()) } else { Err(answer.text()) }
    }
}
