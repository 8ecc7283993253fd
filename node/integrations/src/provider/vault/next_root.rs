//! Selects the next root in a Vault mount. If an operator has installed a new default issuer, carrack adopts it.
//! Otherwise, carrack generates a key. An issuer counts as new only if its `notBefore` is later than that of every root
//! that carrack is known to have used in the mount.

use std::time::Duration;

use carrack_authority::{
    id::KeyId,
    key::KeyKind,
    time::Timestamp,
    x509::{CertificateFacts, ca_common_name, name_text, supplied::has_parent_ca},
};
use futures::future::try_join_all;
use reqwest::Method;
use serde_json::json;
use tokio::time::sleep;

use super::{GENERATED_NAME_PREFIX, ISSUERS_MAX, NO_MOUNT, VaultIssuer, VaultProvider, connection::VaultError};
use crate::provider::{Adoption, ProviderError, RootRequest, certificate_error};

/// Vault's default `not_before_duration`.
const BACKDATING_MAX: Duration = Duration::from_secs(30);
/// Minimum `not_before_duration`, because Vault replaces zero with its default.
const BACKDATING_MIN: Duration = Duration::from_secs(1);
/// The number of issuers that are fetched concurrently.
const CONCURRENT_READS: usize = 8;
/// Maximum number of issuer names that one rotation tries. Names derive from rotation IDs, which repeat after a backup
/// is restored.
const NAMES_MAX: usize = 8;

/// The source of the next root.
pub(super) enum NextRoot {
    /// An issuer that already exists in the mount.
    Existing(Box<VaultIssuer>),
    /// A new key with this issuer name. Its certificate must not be valid before `after`.
    Generate { name: String, after: Timestamp },
}

/// A summary of carrack's earlier use of a mount.
struct MountUse {
    /// The latest `notBefore` of the roots that carrack has used in the mount.
    newest: Option<Timestamp>,
    has_active_root: bool,
    has_generated_root: bool,
}

/// Returns the `not_before_duration` for a certificate that must not be valid before `earliest`.
pub(super) fn backdating(earliest: Timestamp, now: Timestamp) -> String {
    let duration = now.since(earliest).saturating_sub(BACKDATING_MIN).clamp(BACKDATING_MIN, BACKDATING_MAX);
    format!("{}s", duration.as_secs())
}

impl VaultProvider {
    /// Selects the next root without changing anything in Vault. Dry runs and real rotations both call this, so a dry
    /// run predicts the rotation.
    pub(super) async fn select_next_root(&self, request: &RootRequest) -> Result<NextRoot, ProviderError> {
        let history = &request.history;
        let location = self.settings.location();
        let bundle = request.bundle_facts().map_err(certificate_error)?;
        let was_used = |ca: &CertificateFacts| {
            history.is_former_root(ca) || bundle.iter().any(|root| root.public_key == ca.public_key)
        };

        let usage = self.mount_use(request, &was_used).await?;
        let after = usage.newest.unwrap_or(Timestamp::EPOCH);
        let own = self.own_issuer(request, after, &was_used).await?;
        if matches!(own, NextRoot::Existing(_)) {
            return Ok(own);
        }

        let default = self.issuer("default").await?.filter(|issuer| !issuer.is_generated());
        let is_new = |issuer: &VaultIssuer| {
            !was_used(&issuer.facts) && usage.newest.is_none_or(|newest| issuer.facts.not_before > newest)
        };
        let is_default_company_signed = default.as_ref().is_some_and(|issuer| !issuer.facts.is_self_issued());

        let next = match default {
            Some(issuer) if is_new(&issuer) => match self.check_adoptable(&issuer, request).await {
                Ok(()) => NextRoot::Existing(Box::new(issuer)),
                // The provider health task reports the unusable issuer.
                Err(_) if history.adoption == Adoption::Optional => own,
                Err(error) => return Err(error),
            },
            default if history.adoption == Adoption::Required => {
                let reason = if default.is_some_and(|issuer| history.is_banned(&issuer.facts)) {
                    "has a key that was revoked or tainted"
                } else {
                    "is not a new CA"
                };
                return Err(self.refused(format!(
                    "the default issuer at {location} {reason}; set the mount's default to an issuer with a new key, \
                     or run `carrack ca rotate`"
                )));
            }
            _ => own,
        };

        if history.allows_self_signed || matches!(&next, NextRoot::Existing(issuer) if !issuer.facts.is_self_issued()) {
            return Ok(next);
        }
        if usage.has_active_root && history.active.as_ref().is_some_and(has_parent_ca) {
            return Err(self.refused(format!(
                "the active root at {location} is signed by your company's CA, but the next root would be \
                 self-signed; to keep chaining to that CA, have it sign a new intermediate and set that as the \
                 mount's default issuer; to switch to a self-signed root, run `carrack ca rotate \
                 --allow-self-signed` (API: AllowSelfSigned)"
            )));
        }
        if is_default_company_signed && !usage.has_active_root && !usage.has_generated_root {
            return Err(self.refused(format!(
                "the default issuer at {location}, which your company's CA signed, cannot become the next root, \
                 because carrack has already used it or a newer issuer in that mount; have a new intermediate \
                 signed and make it the default, or use an empty mount for a self-signed root"
            )));
        }

        Ok(next)
    }

    /// Returns the issuer that this rotation generated before it was interrupted, or else an unused name for a new one.
    async fn own_issuer(
        &self,
        request: &RootRequest,
        after: Timestamp,
        was_used: &(dyn Fn(&CertificateFacts) -> bool + Sync),
    ) -> Result<NextRoot, ProviderError> {
        for attempt in 0..NAMES_MAX {
            let name = if attempt == 0 { request.name.clone() } else { format!("{}-{attempt}", request.name) };
            match self.issuer(&name).await? {
                None => return Ok(NextRoot::Generate { name, after }),
                Some(issuer) if was_used(&issuer.facts) || issuer.facts.not_before < after => {}
                Some(issuer) => return Ok(NextRoot::Existing(Box::new(issuer))),
            }
        }

        Err(self.refused(format!(
            "cannot name the new root: {NAMES_MAX} outdated Vault issuers at {} already use the name {} and its \
             numbered variants; run `carrack ca rollback` and rotate again",
            self.settings.location(),
            request.name
        )))
    }

    async fn mount_use(
        &self,
        request: &RootRequest,
        was_used: &(dyn Fn(&CertificateFacts) -> bool + Sync),
    ) -> Result<MountUse, ProviderError> {
        let active = request.history.active.as_ref();
        if let Some(active) = active.filter(|active| active.provider == self.id) {
            return Ok(MountUse { newest: Some(active.not_before), has_active_root: true, has_generated_root: false });
        }

        let mut usage = MountUse { newest: None, has_active_root: false, has_generated_root: false };
        // A mount without a default issuer has no CA to adopt.
        if self.fetch_issuer("default").await?.is_none() {
            return Ok(usage);
        }

        let issuers = match self.issuers().await {
            Ok(issuers) => issuers,
            Err(error) => {
                // Prefer the permission check's error, which lists all missing permissions together.
                self.check_permissions(false, false, false).await?;
                return Err(self.failed(&error));
            }
        };

        let active = active.map(|active| CertificateFacts::read(active.certificate.as_bytes()));
        let active_key = active.transpose().map_err(certificate_error)?.map(|active| active.public_key);
        // Issuer names have the form `carrack-CLUSTER-ROTATION`.
        let cluster = |name: &str| Some(name.strip_prefix(GENERATED_NAME_PREFIX)?.split('-').next()?.to_owned());

        let with_key = issuers.into_iter().filter_map(|(id, has_key)| has_key.then_some(id));
        let ids: Vec<String> = with_key.take(ISSUERS_MAX).collect();
        for ids in ids.chunks(CONCURRENT_READS) {
            let reads: Vec<_> = ids.iter().map(|id| self.fetch_issuer(id)).collect();
            for (id, data) in ids.iter().zip(try_join_all(reads).await?) {
                // A certificate that carrack cannot parse has never been its root.
                let Some(issuer) = data.and_then(|data| self.parse_issuer(id, &data).ok()) else { continue };
                let is_own = issuer.is_generated() && cluster(&issuer.name) == cluster(&request.name);
                usage.has_generated_root |= is_own;
                usage.has_active_root |= active_key.as_ref() == Some(&issuer.facts.public_key);
                if is_own || was_used(&issuer.facts) {
                    usage.newest = usage.newest.max(Some(issuer.facts.not_before));
                }
            }
        }

        Ok(usage)
    }

    async fn check_adoptable(&self, issuer: &VaultIssuer, request: &RootRequest) -> Result<(), ProviderError> {
        if !self.has_key(issuer).await? {
            let subject = name_text(&issuer.facts.subject);
            let location = self.settings.location();
            return Err(self.refused(format!(
                "the default issuer `{subject}` at {location} is a certificate without its key, so it cannot sign; \
                 import the key, or make another issuer the default"
            )));
        }

        self.check_root(issuer, request).map(drop)
    }

    /// Fails if the mount's maximum TTL is too short for a root.
    pub(super) async fn check_mount(&self, request: &RootRequest) -> Result<(), ProviderError> {
        let path = format!("sys/internal/ui/mounts/{}", self.settings.root_path);
        // If the mount does not exist yet or the token cannot read it, validating the generated root catches a short
        // TTL.
        let Ok(mount) = self.request(Method::GET, &path, None).await else { return Ok(()) };

        let max_ttl_seconds = mount["data"]["config"]["max_lease_ttl"].as_u64().filter(|seconds| *seconds > 0);
        let (leaf_ttl, intermediate_ttl) = request.subordinate_ttls;
        let required_ttl = leaf_ttl.saturating_add(intermediate_ttl);
        if max_ttl_seconds.is_none_or(|max_ttl_seconds| Duration::from_secs(max_ttl_seconds) >= required_ttl) {
            return Ok(());
        }

        let location = self.settings.location();
        let hours = max_ttl_seconds.unwrap_or_default() / 3600;
        Err(self.refused(format!(
            "the mount at {location} limits certificates to {hours} h, which is too short for a root that must outlive \
             issuers and leaves; first run `vault secrets tune -max-lease-ttl={}h {}`",
            request.ttl.as_secs() / 3600,
            self.settings.root_path
        )))
    }

    /// Generates a root whose `notBefore` is not earlier than `after`. Otherwise the previous root would count as the
    /// newer one.
    pub(super) async fn generate(
        &self,
        request: &RootRequest,
        name: &str,
        after: Timestamp,
    ) -> Result<VaultIssuer, ProviderError> {
        self.check_mount(request).await?;

        let delay = BACKDATING_MIN.saturating_mul(2).saturating_sub(request.now.since(after));
        sleep(delay).await;

        let (key_type, key_bits) = match request.key_kind {
            KeyKind::EcP256 => ("ec", 256),
            KeyKind::EcP384 => ("ec", 384),
            KeyKind::Ed25519 => ("ed25519", 0),
            KeyKind::Rsa2048 => ("rsa", 2048),
            KeyKind::Rsa3072 => ("rsa", 3072),
            KeyKind::Rsa4096 => ("rsa", 4096),
            KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => {
                return Err(
                    self.refused("the Vault provider does not support ML-DSA keys; set another PrivateKeyType".into())
                );
            }
        };

        let ttl = format!("{}s", request.ttl.as_secs());
        // Give each root a unique subject, because verifiers look up issuers by name.
        let mut random_id = KeyId([0; 20]);
        self.entropy.fill(&mut random_id.0);
        let body = json!({
            "common_name": ca_common_name("carrack root", "", &random_id),
            "organization": request.trust_domain.as_str(),
            "uri_sans": format!("spiffe://{}", request.trust_domain),
            "exclude_cn_from_sans": true,
            "key_type": key_type,
            "key_bits": key_bits,
            "ttl": ttl,
            "issuer_name": name,
            "not_before_duration": backdating(after, request.now.plus(delay)),
        });

        let path = self.mount("root/generate/internal");
        match self.request(Method::POST, &path, Some(&body)).await {
            Err(VaultError::Refused { reason, .. }) if reason.contains(NO_MOUNT) => {
                let mount =
                    json!({ "type": "pki", "description": "roots of carrack", "config": { "max_lease_ttl": ttl } });
                let mount_path = format!("sys/mounts/{}", self.settings.root_path);
                self.request(Method::POST, &mount_path, Some(&mount)).await.map_err(|error| self.failed(&error))?;
                self.request(Method::POST, &path, Some(&body)).await.map_err(|error| self.failed(&error))?;
            }
            result => drop(result.map_err(|error| self.failed(&error))?),
        }

        let generated = self.issuer(name).await?;
        generated.ok_or_else(|| {
            self.refused(
                "Vault generated a root, but looking up the new root by its issuer name returned nothing".into(),
            )
        })
    }
}
