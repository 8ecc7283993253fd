//! Roots in Vault or OpenBao. A PKI mount holds the root keys and signs issuers and cross-signed certificates. It never
//! signs leaves.
//!
//! Start at the `CaProvider` implementation of [`VaultProvider`]. `next_root` decides whether to adopt or generate a
//! root, `session` keeps the Vault token valid, and `connection` sends the HTTP requests.

mod connection;
mod lockout;
mod next_root;
mod permissions;
mod session;
pub mod settings;
mod tls;
pub(crate) mod transit;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    id::{KeyId, Serial},
    key::Der,
    roots::{
        root::{CrossCert, NewRoot, Root},
        rotation::CLOCK_SKEW,
    },
    x509::{
        CertificateFacts,
        authority::SignedCertificate,
        ca_common_name,
        certificate::CrossCertProfile,
        chain::{check_cross_cert, check_issuer},
        crl::{CrlContents, check_crl_signer},
        name_text, pem,
        supplied::{SuppliedCertificates, SuppliedError, SuppliedRootRequirements, check_supplied},
        template::{anchor_template, cross_cert_template},
    },
};
use carrack_base::telemetry::{expiry::WatchedCertificate, labels::CertificateKind};
use carrack_keys::serial::random_serial;
use carrack_ports::{Entropy, error_chain::format_chain};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::{
    connection::{Connection, VaultError, VaultRequest},
    next_root::{NextRoot, backdating},
    permissions::RequiredPermissions,
    session::Session,
    settings::VaultSettings,
};
use crate::provider::{
    CaProvider, CrossCertToSign, IssuerToSign, ProviderCheck, ProviderError, RootRequest, certificate_error,
    external::ExternalProviderPorts, history::root_id, signing::name_constraints,
};

/// Margin before the root's expiry. A certificate must not outlive its root, and Vault checks that in whole seconds
/// against its own clock.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
/// The name prefix of the roots that carrack generates.
const GENERATED_NAME_PREFIX: &str = "carrack-";
/// Vault's error text for a path where no secrets engine is mounted.
const NO_MOUNT: &str = "no handler for route";
/// Interval between checks of the token's permissions. Reading a certificate does not test them, because Vault serves
/// certificates without authentication.
const PERMISSION_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of a mount's issuers that are searched for a root.
const ISSUERS_MAX: usize = 200;

/// A CA provider for the roots in one Vault PKI mount.
pub struct VaultProvider {
    id: String,
    settings: Arc<VaultSettings>,
    connection: Arc<Connection>,
    session: Session,
    entropy: Arc<dyn Entropy>,
    /// Cached Vault issuer references, by root ID.
    references: Mutex<BTreeMap<KeyId, String>>,
    /// The time of the last successful permission check.
    permissions_checked_at: Mutex<Option<Instant>>,
}

/// An issuer in a Vault PKI mount. Vault also calls a root an issuer.
struct VaultIssuer {
    reference: String,
    /// The `issuer_name`, which may be empty.
    name: String,
    /// The issuer's certificate in PEM, followed by its chain toward the root.
    chain: String,
    facts: CertificateFacts,
}

impl VaultIssuer {
    /// Returns whether carrack generated this issuer. Only the rotation that generated it may use it.
    fn is_generated(&self) -> bool {
        self.name.starts_with(GENERATED_NAME_PREFIX)
    }
}

impl VaultProvider {
    pub(crate) fn new(id: &str, settings: VaultSettings, ports: &ExternalProviderPorts) -> Self {
        let settings = Arc::new(settings);
        let connection = Arc::new(Connection::new(settings.clone()));
        let session = Session::new(settings.clone(), connection.clone(), Arc::default());
        Self {
            id: id.into(),
            settings,
            connection,
            session,
            entropy: ports.entropy.clone(),
            references: Mutex::default(),
            permissions_checked_at: Mutex::default(),
        }
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, VaultError> {
        let namespace = self.settings.root_namespace();
        let mut is_first_attempt = true;
        loop {
            let token = self.session.token().await?;
            let request = VaultRequest { method: method.clone(), path, namespace, token: Some(token.expose()), body };
            match self.connection.request(&request).await {
                // Vault rejects an expired token in the same way as a token that lacks the permission.
                Err(VaultError::Unauthenticated { .. } | VaultError::Forbidden { .. })
                    if is_first_attempt && self.session.invalidate(&token).await =>
                {
                    is_first_attempt = false;
                }
                response => return response,
            }
        }
    }

    fn mount(&self, path: &str) -> String {
        format!("{}/{path}", self.settings.root_path)
    }

    /// Converts a Vault error to a provider error. A suggested policy comes last, on separate lines, so that it can be
    /// copied.
    fn failed(&self, error: &VaultError) -> ProviderError {
        let location = self.settings.location();
        let VaultError::Forbidden { needs_mount, .. } = error else {
            return self.refused(format!("{error} (Vault mount: {location})"));
        };

        // Until a root is known in this mount, carrack may need to generate one.
        let generates_root = self.references.lock().is_empty();
        let required = RequiredPermissions {
            mount: &self.settings.root_path,
            generates_root,
            creates_mount: *needs_mount,
            signs_crl: false,
        };
        self.refused(format!(
            "{error} (Vault mount: {location}); the following Vault policy grants the required permissions:\n{}\n",
            required.policy()
        ))
    }

    fn refused(&self, reason: String) -> ProviderError {
        ProviderError::Refused { provider: self.id.clone(), reason }
    }

    /// Fetches an issuer by ID, by name, or as `default`. Returns `None` if it does not exist.
    async fn issuer(&self, reference: &str) -> Result<Option<VaultIssuer>, ProviderError> {
        self.fetch_issuer(reference).await?.map(|data| self.parse_issuer(reference, &data)).transpose()
    }

    async fn fetch_issuer(&self, reference: &str) -> Result<Option<Value>, ProviderError> {
        match self.request(Method::GET, &self.mount(&format!("issuer/{reference}/json")), None).await {
            Ok(response) => Ok(Some(response["data"].clone())),
            Err(VaultError::Refused { reason, .. }) if is_absent(&reason) => Ok(None),
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn parse_issuer(&self, reference: &str, data: &Value) -> Result<VaultIssuer, ProviderError> {
        let chain = data["ca_chain"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let chain: Vec<&str> = chain.collect();
        let certificate = data["certificate"].as_str().unwrap_or_default();
        let chain = if chain.is_empty() { certificate.to_owned() } else { chain.join("\n") };

        let reference = data["issuer_id"].as_str().unwrap_or(reference).to_owned();
        let name = data["issuer_name"].as_str().unwrap_or_default().to_owned();
        let facts = self.read(certificate)?;
        Ok(VaultIssuer { reference, name, chain, facts })
    }

    fn read(&self, text: &str) -> Result<CertificateFacts, ProviderError> {
        let unusable =
            |reason: String| self.refused(format!("Vault returned a certificate that cannot be used: {reason}"));

        let certificates = pem::decode_certificates(text).map_err(|error| unusable(error.to_string()))?;
        let first = certificates.first().ok_or_else(|| unusable("the response contains no certificate".into()))?;
        CertificateFacts::read(first.as_bytes()).map_err(|error| unusable(error.to_string()))
    }

    /// Lists the IDs of the mount's issuers, and whether the mount has the key of each.
    async fn issuers(&self) -> Result<Vec<(String, bool)>, VaultError> {
        // Many load balancers reject the `LIST` method.
        let listed = match self.request(Method::GET, &self.mount("issuers?list=true"), None).await {
            Err(VaultError::Refused { reason, is_empty_list, .. }) if is_empty_list || is_absent(&reason) => {
                return Ok(Vec::new());
            }
            listed => listed?,
        };

        let ids = listed["data"]["keys"].as_array();
        let key_info = &listed["data"]["key_info"];
        let ids = ids.into_iter().flatten().filter_map(Value::as_str);
        Ok(ids.map(|id| (id.to_owned(), key_info[id]["key_id"] != "")).collect())
    }

    /// Returns whether the mount has an issuer's key. A certificate can be imported without its key.
    async fn has_key(&self, issuer: &VaultIssuer) -> Result<bool, ProviderError> {
        match self.issuers().await {
            Ok(issuers) => Ok(issuers.iter().all(|(id, has_key)| *id != issuer.reference || *has_key)),
            // The permission check reports all missing permissions together.
            Err(VaultError::Forbidden { .. }) => Ok(true),
            Err(error) => Err(self.failed(&error)),
        }
    }

    async fn new_root(&self, issuer: &VaultIssuer, request: &RootRequest) -> Result<NewRoot, ProviderError> {
        let SuppliedCertificates { root, chain } = self.check_root(issuer, request)?;
        let (root, chain) = if root.facts.is_self_issued() {
            (root, chain)
        } else {
            let full_chain = std::iter::once(root.der.clone()).chain(chain).collect();
            (self.anchor(issuer, &root, request).await?, full_chain)
        };

        let id = root_id(&root.facts);
        self.references.lock().insert(id, issuer.reference.clone());
        Ok(NewRoot {
            id,
            provider: self.id.clone(),
            certificate: root.der,
            chain,
            key_kind: root.facts.public_key.kind,
            not_before: root.facts.not_before,
            not_after: root.facts.not_after,
            sealed_key: None,
        })
    }

    fn check_root(&self, issuer: &VaultIssuer, request: &RootRequest) -> Result<SuppliedCertificates, ProviderError> {
        let bundle = request.bundle_facts().map_err(certificate_error)?;
        let (leaf_ttl, intermediate_ttl) = request.subordinate_ttls;
        let requirements = SuppliedRootRequirements {
            key: &issuer.facts.public_key,
            trust_domain: &request.trust_domain,
            leaf_ttl,
            intermediate_ttl,
            now: request.now,
            bundle: &bundle,
            without_cross_signing: true,
        };

        let checked = check_supplied(&issuer.chain, &requirements);
        checked.and_then(|supplied| request.dns_names.check(&supplied).map(|()| supplied)).map_err(|error| {
            let subject = name_text(&issuer.facts.subject);
            let location = self.settings.location();
            let reason = match error {
                SuppliedError::ConflictsWithBundle { what: "subject", other } => format!(
                    "root {other} in the trust bundle has the same subject, and verifiers cannot build a path \
                     between two roots with one name; create an issuer with a different common name and make it the \
                     mount's default, or restore the previous default and run `carrack ca rotate`"
                ),
                error => describe_mount_error(&error),
            };
            self.refused(format!("the root `{subject}` at {location} cannot be used: {reason}"))
        })
    }

    /// Creates a self-signed certificate for a root that another CA has signed, because verifiers need a self-signed
    /// trust anchor.
    async fn anchor(
        &self,
        issuer: &VaultIssuer,
        ca: &SignedCertificate,
        request: &RootRequest,
    ) -> Result<SignedCertificate, ProviderError> {
        let constraints = name_constraints(&ca.der);
        let template = anchor_template(&ca.facts, &request.trust_domain, self.serial(), constraints);
        let der = self.sign_template(&issuer.reference, &template.map_err(certificate_error)?).await?;

        let facts =
            CertificateFacts::read_signed_by(der.as_bytes(), &ca.facts.public_key).map_err(certificate_error)?;
        if facts.subject != ca.facts.subject || !facts.is_self_issued() || facts.key_id != ca.facts.key_id {
            return Err(self.refused("the certificate that Vault signed does not match the request".into()));
        }
        Ok(SignedCertificate { der, facts })
    }

    async fn sign_template(&self, reference: &str, template: &Der) -> Result<Der, ProviderError> {
        let body = json!({ "certificate": pem::encode(pem::CERTIFICATE, template) });
        let path = self.mount(&format!("issuer/{reference}/sign-self-issued"));
        let response = self.request(Method::POST, &path, Some(&body)).await.map_err(|error| self.failed(&error))?;
        self.certificate_from_response(&response)
    }

    fn certificate_from_response(&self, response: &Value) -> Result<Der, ProviderError> {
        let text = response["data"]["certificate"].as_str().unwrap_or_default();
        let found = pem::decode_certificates(text).ok().and_then(|certificates| certificates.into_iter().next());
        found.ok_or_else(|| self.refused("Vault's signing response does not contain a certificate".into()))
    }

    /// Returns the Vault issuer reference of a root. Fails if the mount no longer has the root.
    async fn reference(&self, root: &Root) -> Result<String, ProviderError> {
        let found = self.find(root).await?;
        found.ok_or_else(|| {
            let id = root.material.id;
            let location = self.settings.location();
            self.refused(format!(
                "the key of root {id} is no longer at {location}; restore the mount, or rotate with `carrack ca rotate \
                 --without-cross-signing`"
            ))
        })
    }

    /// Looks up the Vault issuer reference of a root. Returns `None` if the mount does not have the root and its key.
    async fn find(&self, root: &Root) -> Result<Option<String>, ProviderError> {
        if let Some(cached) = self.references.lock().get(&root.material.id) {
            return Ok(Some(cached.clone()));
        }

        let key = CertificateFacts::read(root.material.certificate.as_bytes()).map_err(certificate_error)?.public_key;
        let mut found = self.issuer("default").await?.filter(|issuer| issuer.facts.public_key == key);
        if let Some(default) = &found
            && !self.has_key(default).await?
        {
            found = None;
        }

        if found.is_none() {
            let issuers = self.issuers().await.map_err(|error| self.failed(&error))?;
            for (id, _) in issuers.iter().filter(|(_, has_key)| *has_key).take(ISSUERS_MAX) {
                found = self.issuer(id).await?.filter(|issuer| issuer.facts.public_key == key);
                if found.is_some() {
                    break;
                }
            }
        }

        let Some(VaultIssuer { reference, .. }) = found else { return Ok(None) };
        self.references.lock().insert(root.material.id, reference.clone());
        Ok(Some(reference))
    }

    fn serial(&self) -> Serial {
        random_serial(&*self.entropy)
    }

    /// Checks that the token has every permission that a rotation needs, without changing anything in Vault.
    async fn check_permissions(
        &self,
        generates_root: bool,
        creates_mount: bool,
        signs_crl: bool,
    ) -> Result<(), ProviderError> {
        let required =
            RequiredPermissions { mount: &self.settings.root_path, generates_root, creates_mount, signs_crl };
        let body = json!({ "paths": required.paths() });
        let response = match self.request(Method::POST, "sys/capabilities-self", Some(&body)).await {
            Err(VaultError::Forbidden { operation, reason, .. }) if !self.session.can_look_up_self().await => {
                Err(VaultError::Unauthenticated { operation, reason })
            }
            response => response,
        };

        let missing = required.missing(&response.map_err(|error| self.failed(&error))?);
        if missing.is_empty() {
            return Ok(());
        }

        Err(self.refused(format!(
            "the Vault token for {} may not {}; the following Vault policy grants the required permissions and \
             nothing more:\n{}\n",
            self.settings.location(),
            missing.join(", "),
            required.policy()
        )))
    }

    /// Checks the permissions that an existing root needs, unless a check succeeded recently.
    async fn recheck_permissions(&self) -> Result<(), ProviderError> {
        let permissions_checked_at = || self.permissions_checked_at.lock();
        if permissions_checked_at().is_some_and(|at| at.elapsed() < PERMISSION_CHECK_INTERVAL) {
            return Ok(());
        }

        self.check_permissions(false, false, false).await?;
        *permissions_checked_at() = Some(Instant::now());
        Ok(())
    }

    /// Returns whether a secrets engine is mounted at `RootPKIPath`.
    async fn is_mounted(&self) -> bool {
        let response = self.request(Method::GET, &self.mount("issuer/default/json"), None).await;
        !matches!(response, Err(VaultError::Refused { reason, .. }) if reason.contains(NO_MOUNT))
    }
}

/// Formats a validation error for a mount's certificates. They are validated like `RootCert`, so the message must not
/// name that setting.
fn describe_mount_error(error: &SuppliedError) -> String {
    error.to_string().replace("RootCert", "its chain")
}

/// Returns whether a Vault error message means that the issuer does not exist. The status does not show it: Vault
/// responds with 500.
fn is_absent(message: &str) -> bool {
    ["unable to find PKI issuer", "no default issuer", NO_MOUNT].iter().any(|text| message.contains(text))
}

impl CaProvider for VaultProvider {
    fn name(&self) -> &str {
        &self.id
    }

    fn create_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
        async move {
            let issuer = match self.select_next_root(&request).await? {
                NextRoot::Existing(issuer) => *issuer,
                NextRoot::Generate { name, after } => self.generate(&request, &name, after).await?,
            };
            self.new_root(&issuer, &request).await
        }
        .boxed()
    }

    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
        async move {
            let reference = self.reference(root).await?;
            let key = issuer.csr.public_key();
            let trust_domain = issuer.csr.trust_domain();
            let root_remaining = root.material.not_after.since(issuer.now).saturating_sub(EXPIRY_MARGIN);
            let location = format!("{}/{}", issuer.datacenter, issuer.server);
            let body = json!({
                "csr": pem::encode(pem::CERTIFICATE_REQUEST, issuer.csr.der()),
                "common_name": ca_common_name("carrack issuer", &location, &key.id),
                "organization": trust_domain.as_str(),
                "uri_sans": format!("spiffe://{trust_domain}"),
                "exclude_cn_from_sans": true,
                "max_path_length": 0,
                "skid": key.id.to_string(),
                "not_before_duration": backdating(root.material.not_before, issuer.now),
                "ttl": format!("{}s", issuer.ttl.min(root_remaining).as_secs()),
            });

            let path = self.mount(&format!("issuer/{reference}/sign-intermediate"));
            let response = self.request(Method::POST, &path, Some(&body)).await.map_err(|error| self.failed(&error))?;
            let der = self.certificate_from_response(&response)?;

            let root_facts = CertificateFacts::read(root.material.certificate.as_bytes()).map_err(certificate_error)?;
            // Vault's clock may be ahead of ours. The server that gets the issuer waits until the certificate is valid.
            let now =
                CertificateFacts::read(der.as_bytes()).map_or(issuer.now, |facts| facts.not_before.max(issuer.now));
            let facts = check_issuer(der.as_bytes(), key, &root_facts, trust_domain, now);
            let facts = facts.map_err(|error| {
                self.refused(format!(
                    "the issuer certificate that Vault signed cannot be used: {}",
                    format_chain(&error)
                ))
            })?;
            Ok(SignedCertificate { der, facts })
        }
        .boxed()
    }

    fn sign_crl<'a>(&'a self, root: &'a Root, contents: CrlContents) -> BoxFuture<'a, Result<Der, ProviderError>> {
        async move {
            // Without `extensions`, Vault appends an empty SEQUENCE to the entry, which RFC 5280 does not allow.
            let entries = contents.entries.iter().map(|(serial, revoked_at)| {
                let revoked_at = revoked_at.floor_to_second().to_string();
                json!({ "serial_number": serial.to_string(), "revocation_time": revoked_at, "extensions": [] })
            });

            // Vault sets `thisUpdate` to its own time, and accepts `nextUpdate` only as a duration.
            let lifetime = root.material.not_after.since(contents.this_update) + CLOCK_SKEW;
            let body = json!({
                "crl_number": contents.number,
                "next_update": format!("{}s", lifetime.as_secs()),
                "revoked_certs": Vec::from_iter(entries),
            });

            let path = self.mount(&format!("issuer/{}/sign-revocation-list", self.reference(root).await?));
            let response = self.request(Method::POST, &path, Some(&body)).await;
            let response = response.map_err(|error| self.refused(format!("{error} (Vault path: {path})")))?;
            pem::decode_one(response["data"]["crl"].as_str().unwrap_or_default(), pem::CRL, pem::PEM_BYTES_MAX)
                .map_err(|error| self.refused(format!("Vault returned a CRL that cannot be used: {error}")))
        }
        .boxed()
    }

    fn can_cross_sign(&self) -> bool {
        true
    }

    fn cross_sign<'a>(
        &'a self,
        root: &'a Root,
        cross_cert: CrossCertToSign,
    ) -> BoxFuture<'a, Result<CrossCert, ProviderError>> {
        async move {
            let read = |der: &Der| CertificateFacts::read(der.as_bytes()).map_err(certificate_error);
            let old_root = read(&root.material.certificate)?;
            let new_root = read(&cross_cert.next_root)?;
            let CrossCertToSign { trust_domain, now, serial, .. } = &cross_cert;
            let profile = CrossCertProfile { new_root: &new_root, trust_domain, serial: *serial, now: *now };
            let template = cross_cert_template(&old_root, &profile).map_err(certificate_error)?;

            let certificate = self.sign_template(&self.reference(root).await?, &template).await?;
            let facts = check_cross_cert(certificate.as_bytes(), &old_root, &new_root).map_err(|error| {
                self.refused(format!(
                    "the cross-signed certificate from Vault cannot be used: {}",
                    format_chain(&error)
                ))
            })?;
            Ok(CrossCert {
                certificate,
                signed_by: root.material.id,
                not_before: facts.not_before,
                not_after: facts.not_after,
            })
        }
        .boxed()
    }

    fn holds_key<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<bool, ProviderError>> {
        async move { Ok(self.find(root).await?.is_some()) }.boxed()
    }

    fn check_cross_signing<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        async move {
            self.reference(root).await?;
            self.check_permissions(false, false, false).await
        }
        .boxed()
    }

    fn check_next_root<'a>(&'a self, request: &'a RootRequest) -> BoxFuture<'a, Result<String, ProviderError>> {
        async move {
            let location = self.settings.location();
            let existing = match self.select_next_root(request).await? {
                NextRoot::Existing(existing) => Some(existing),
                NextRoot::Generate { .. } => None,
            };

            let creates_mount = existing.is_none() && !self.is_mounted().await;
            self.check_permissions(existing.is_none(), creates_mount, request.needs_crl).await?;

            let Some(existing) = existing else {
                self.check_mount(request).await?;
                return Ok(format!(
                    "a new root that is generated at {location}, self-signed, with an {} key",
                    request.key_kind
                ));
            };

            let checked = self.check_root(&existing, request)?;
            if request.needs_crl {
                check_crl_signer(&checked.root.facts)?;
            }
            Ok(format!("the root `{}` that already exists at {location}", name_text(&checked.root.facts.subject)))
        }
        .boxed()
    }

    fn check_health<'a>(&'a self, active: Option<&'a Root>) -> BoxFuture<'a, Result<ProviderCheck, ProviderError>> {
        async move {
            self.session.renew_if_due().await.map_err(|error| self.failed(&error))?;
            let warning = self.session.expiry_warning().await;
            let mut credentials = self.connection.certificates().await;
            let token_expiry = self.session.final_expiry().await;
            credentials.extend(
                token_expiry.map(|at| WatchedCertificate::for_token(CertificateKind::ProviderToken, "Token", at)),
            );

            let Some(active) = active else { return Ok(ProviderCheck { newer_root: None, warning, credentials }) };
            self.reference(active).await?;
            self.recheck_permissions().await?;

            let default = self.issuer("default").await?;
            let active_key =
                CertificateFacts::read(active.material.certificate.as_bytes()).map_err(certificate_error)?.public_key;
            let newer = default.filter(|default| {
                !default.is_generated()
                    && default.facts.not_before > active.material.not_before
                    && default.facts.public_key != active_key
            });
            Ok(ProviderCheck { newer_root: newer.map(|default| root_id(&default.facts)), warning, credentials })
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests;
