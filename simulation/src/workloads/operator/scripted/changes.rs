//! The operator's backups, root rotations and revocations before and after a takeover (a recovery from a backup, or the
//! promotion of a secondary).

use std::sync::Arc;

use carrack_authority::{
    access::acl::AccessorId,
    id::KeyId,
    roots::root::RootPhase,
    x509::{CertificateFacts, pem},
};
use carrack_base::keys::aws_lc::AwsLcKeyFactory;
use carrack_keys::sealing::AgeSealer;
use carrack_server::backup::{file::Backup, recover::UnlockedBackup, secrets};
use rand::{RngExt, seq::IteratorRandom};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{COMPLETES, Outcome, STEP_TIMEOUT, ScriptedOperator, state_of};
use crate::{
    client::ApiResponse,
    invariants::{revocation::agents_list_revoked_leaves, takeover::Subject, waits::program_model::CertificateChain},
    workloads::PendingLeafRequest,
    world::datacenter_name,
};

const PARTNER: &str = "partner.example";
/// The number of consecutive revocations. All but the first are deltas even for an agent that has just connected.
const NEW_LEAVES_REVOKED: usize = 3;

impl ScriptedOperator {
    /// Makes one random change in the primary datacenter, such as a root rotation or a revocation.
    pub(super) async fn change(&mut self) -> Outcome {
        let primary = self.primary;
        let state = state_of(&self.shared, self.primary)?;
        let is_cross_signed = self.chance(2);

        match self.operator.random.random_range(0..9) {
            0 | 1 => {
                self.create_token(primary).await?;
                self.back_up(primary).await?;
            }
            2 => {
                let Some(token) = self.tokens.iter().choose(&mut self.operator.random).cloned() else { return Ok(()) };
                self.withdraw(primary, token).await?;
            }
            3 => {
                let chain =
                    self.shared.workload_record().takeover.certificates.values().next().cloned().unwrap_or_default();
                let Some(leaf) = chain.first().and_then(|der| CertificateFacts::read(der.as_bytes()).ok()) else {
                    return Ok(());
                };
                self.withdraw(primary, Subject::Leaf(leaf.serial, leaf.not_after)).await?;
            }
            4 => {
                let Some(key) = state.issuance().jwt_keys().choose(&mut self.operator.random) else { return Ok(()) };
                self.withdraw(primary, Subject::JwtKey(key.public_key.id)).await?;
            }
            5 => {
                self.withdraw(
                    primary,
                    Subject::Partner(PARTNER.parse().expect("the federated trust domain is invalid")),
                )
                .await?
            }
            6 => self.rotate(is_cross_signed).await.map(drop)?,
            7 => {
                let Some(issuer) = state.issuance().issuers().choose(&mut self.operator.random) else { return Ok(()) };
                self.withdraw(primary, Subject::Issuer { id: issuer.id, root: issuer.root }).await?;
            }
            _ => {
                let former = self.rotate(is_cross_signed).await?;
                self.withdraw(primary, Subject::Root(former)).await?;
            }
        }

        self.pause(3).await;
        Ok(())
    }

    /// Issues and revokes leaves in the primary, and waits until the connected agents list each of them.
    pub(super) async fn revoke_new_leaves(&mut self) -> Outcome {
        for _ in 0..NEW_LEAVES_REVOKED {
            let leaf = self.issue_leaf_to_revoke(self.primary).await?;
            self.withdraw(self.primary, Subject::Leaf(leaf.serial, leaf.not_after)).await?;
            self.wait(agents_list_revoked_leaves::NAME, agents_list_revoked_leaves::check).await?;
            self.pause(2).await;
        }
        Ok(())
    }

    pub(super) async fn issue_leaf_to_revoke(&mut self, datacenter: usize) -> Outcome<CertificateChain> {
        let csr = PendingLeafRequest::with_numbered_key(&self.shared, datacenter, "stolen", 0).csr();
        let body = json!({"Csr": pem::encode(pem::CERTIFICATE_REQUEST, &csr)});
        let response = self.request(datacenter, "PUT", "/v1/carrack/sign", Some(body)).await?;

        let decode = |field: &str| {
            pem::decode_certificates(response[field].as_str().unwrap_or_default()).expect("the response is not PEM")
        };
        Ok(CertificateChain::new(decode("CertPEM").remove(0), decode("ChainPEM")))
    }

    pub(super) async fn create_token(&mut self, primary: usize) -> Outcome<Subject> {
        let body = json!({"ServiceIdentities": [{"ServiceName": "web"}]});
        let created = self.request(primary, "PUT", "/v1/acl/token", Some(body)).await?;

        let accessor = created["AccessorID"].as_str().and_then(|id| id.parse().ok());
        let token = Subject::Token(AccessorId(accessor.ok_or_else(|| format!("a token has no accessor: {created}"))?));
        self.tokens.push(token.clone());
        Ok(token)
    }

    /// Adds a federated trust domain. Its bundle is a copy of the primary's own.
    pub(super) async fn add_partner(&mut self) -> Outcome {
        let bundle = self.request(self.primary, "GET", "/v1/carrack/bundle", None).await?;
        let path = format!("/v1/carrack/bundles/{PARTNER}");
        self.request(self.primary, "PUT", &path, Some(json!({"Bundle": bundle}))).await.map(drop)
    }

    /// Revokes or deletes `subject`. The server may refuse, because the subject may already have been removed.
    pub(super) async fn withdraw(&mut self, datacenter: usize, subject: Subject) -> Outcome {
        let revoke = |route: &str, body| ("PUT", format!("/v1/carrack/{route}"), Some(body));
        let (method, path, body) = match &subject {
            Subject::Token(accessor) => ("DELETE", format!("/v1/acl/token/{accessor}"), None),
            Subject::JwtKey(id) => ("DELETE", format!("/v1/carrack/jwt-keys/{id}"), None),
            Subject::Partner(name) => ("DELETE", format!("/v1/carrack/bundles/{name}"), None),
            Subject::Leaf(serial, until) => {
                revoke("revocation", json!({"SerialNumber": serial.to_string(), "NotAfter": until.to_string()}))
            }
            Subject::Issuer { id, .. } => {
                revoke("issuer-revocation", json!({"IssuerID": id.to_string(), "Force": true}))
            }
            Subject::Root(id) => revoke("ca/root-revocation", json!({"RootID": id.to_string(), "Force": true})),
        };

        self.tokens.retain(|token| *token != subject);
        self.shared.workload_record().takeover.withdrawals.entry(subject.clone()).or_default();
        let response = self.attempt(datacenter, method, &path, body).await?;
        self.note(format!("withdraws {subject:?}: {} {}", response.status, response.text()));
        Ok(())
    }

    /// Rotates the root, and returns the root that was active before.
    pub(super) async fn rotate(&mut self, is_cross_signed: bool) -> Outcome<KeyId> {
        let former = self.settled_root().await?;
        let body = json!({"ForceWithoutCrossSigning": !is_cross_signed});
        let response = self.attempt(self.primary, "PUT", "/v1/carrack/ca/rotation", Some(body)).await?;

        let active = self.settled_root().await?;
        self.note(format!("rotates from {former} to {active}: {} {}", response.status, response.text()));
        Ok(former)
    }

    /// Replaces the active root and revokes all other roots, which is the last step of the manual's procedure.
    pub(super) async fn replace_all_roots(&mut self) -> Outcome {
        self.rotate(false).await?;
        let roots = state_of(&self.shared, self.primary)?.roots().mesh().bundle();
        for root in roots.iter().filter(|root| root.phase == RootPhase::Retired) {
            self.withdraw(self.primary, Subject::Root(root.material.id)).await?;
        }
        Ok(())
    }

    /// Waits until no rotation is running, and returns the active root.
    pub(super) async fn settled_root(&mut self) -> Outcome<KeyId> {
        let is_settled = |response: &ApiResponse| response.is_success() && response.json()["Rotation"].is_null();
        let primary = self.primary;
        let deadline = Instant::now() + STEP_TIMEOUT;
        let status = self.operator.retry_until(primary, deadline, "GET", "/v1/carrack/ca", None, is_settled).await?;

        let roots = status.json()["Roots"].as_array().cloned().unwrap_or_default();
        let id = |root: &Value| root["ID"].as_str()?.parse().ok();
        Ok(roots.iter().find(|root| root["Phase"] == "active").and_then(id).ok_or("no root is active".to_owned())?)
    }

    pub(super) async fn back_up(&mut self, datacenter: usize) -> Outcome {
        let has_succession_key = |shared: &_| {
            let name = datacenter_name(datacenter);
            state_of(shared, datacenter)?
                .roots()
                .succession_key()
                .map(drop)
                .ok_or(format!("{name} has no succession key"))
        };
        self.wait(COMPLETES, has_succession_key).await?;

        let deadline = Instant::now() + STEP_TIMEOUT;
        let archive = self.operator.retry_until_success(datacenter, deadline, "GET", "/v1/snapshot", None).await?.body;
        self.store_backup(datacenter, &archive).map(drop)
    }

    /// Unlocks a datacenter's backup with the recovery key, and adds it to `backups`.
    pub(super) fn store_backup(&mut self, datacenter: usize, archive: &[u8]) -> Outcome<Arc<UnlockedBackup>> {
        let unlock = || {
            let backup = Backup::verify(archive)?;
            let key = self.shared.scenario.recovery_key();
            let state = backup.state()?;
            let secrets = secrets::recover((&backup, &state), &[key], &AgeSealer, &AwsLcKeyFactory);
            secrets.map(|secrets| UnlockedBackup { head: backup.head, state, secrets })
        };
        let backup = Arc::new(unlock().map_err(|error| format!("a backup cannot be opened: {error}"))?);

        self.note(format!("backs up {} at index {}", datacenter_name(datacenter), backup.head.index));
        self.backups.entry(datacenter).or_default().push(backup.clone());
        Ok(backup)
    }
}
