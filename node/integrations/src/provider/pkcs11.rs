//! Roots in an HSM, accessed through PKCS#11. carrack builds the certificates from its own profiles, and the HSM signs
//! them. Every server that can become leader must have access to the same HSM.

use std::{io, sync::Arc};

use carrack_authority::{
    id::Revision,
    key::{Der, PublicKey, Signer},
    roots::{
        external_ca::RequestedRoot,
        root::{CrossCert, NewRoot, Root},
    },
    spiffe::TrustDomain,
    x509::{CertificateFacts, RequestedName, SignedCertificate, build_csr, chain_file, crl::CrlContents},
};
use carrack_base::input_file::{read_text, trim_trailing_blank_lines};
use carrack_keys::serial::random_serial;
use carrack_pkcs11::{Hsm, HsmError, HsmKey, HsmTokenConfig};
use carrack_ports::{Entropy, Workers, error_chain::format_chain};
use futures::future::{BoxFuture, FutureExt};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, oneshot};
use zeroize::Zeroizing;

use super::{external::ExternalProviderPorts, secret::Secret};
use crate::provider::{
    CaProvider, CrossCertToSign, IssuerToSign, ProviderError, RootRequest, SuppliedRootError, certificate_error,
    signing,
};

/// Maximum number of HSM calls in flight. Each call to a hung HSM blocks a thread.
const CALLS_MAX: usize = 4;
/// Size limit of a PIN. PKCS#11 tokens accept only shorter PINs.
pub(crate) const PIN_BYTES_MAX: usize = 1024;

/// The location of the keys in an HSM, and the PIN that unlocks them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HsmSettings {
    /// `Module`: the path of the HSM vendor's shared library on each server.
    pub module: String,
    /// `TokenLabel`: the label of the PKCS#11 token that holds the keys.
    pub token: String,
    /// The source of the token's PIN.
    pub pin: Pin,
    /// `KeyLabel`: the key for the next root, unless a root in the trust bundle already uses it. If `None`, a key is
    /// generated.
    pub key: Option<String>,
}

/// The source of the PKCS#11 token's user PIN.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pin {
    /// No PIN was provided.
    #[default]
    Unset,
    /// `Pin`: sealed in the state with the other settings.
    Text(Secret),
    /// `PinFile`: the path of a file on each server.
    File(String),
    /// `PinVariable`: the name of an environment variable on each server.
    Variable(String),
}

/// The reason why the HSM settings are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HsmSettingsError {
    #[error(
        "Module must be the absolute path of the HSM's PKCS#11 library on each server, such as \
         /usr/lib/softhsm/libsofthsm2.so"
    )]
    RelativeModulePath,
    #[error("TokenLabel is missing; run `pkcs11-tool --list-slots` to list the token labels")]
    MissingTokenLabel,
    #[error("the PIN is missing; set PinFile, PinVariable or Pin")]
    MissingPin,
    #[error(
        "PinVariable must begin with CARRACK_, because a server does not read a PIN from other environment variables"
    )]
    ForbiddenPinVariable,
}

impl HsmSettings {
    /// Returns the human-readable location of the root keys: the PKCS#11 module's path and the token label.
    pub fn location(&self) -> String {
        format!("{} {}", self.module, self.token)
    }

    pub(crate) fn with_secrets_of(self, stored: &Self) -> Self {
        let is_same_but_for_pin = Self { pin: stored.pin.clone(), ..self.clone() } == *stored;
        if is_same_but_for_pin && self.pin == Pin::Unset { stored.clone() } else { self }
    }

    pub(crate) fn check(&self) -> Result<(), HsmSettingsError> {
        if !self.module.starts_with('/') {
            return Err(HsmSettingsError::RelativeModulePath);
        }
        if self.token.is_empty() {
            return Err(HsmSettingsError::MissingTokenLabel);
        }

        match &self.pin {
            Pin::Unset => Err(HsmSettingsError::MissingPin),
            Pin::Variable(name) if !name.starts_with("CARRACK_") => Err(HsmSettingsError::ForbiddenPinVariable),
            _ => Ok(()),
        }
    }
}

/// The reason why a call to an HSM returned no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HsmCallError {
    #[error("too many earlier calls to the HSM are still pending")]
    TooManyPending,
    #[error("cannot start a thread for the HSM call: {error}")]
    Spawn { error: io::Error },
    #[error("the thread that called the HSM's library exited unexpectedly")]
    ThreadExited,
    #[error("the HSM does not respond")]
    Timeout,
}

/// Runs each call to an HSM on a dedicated thread, because PKCS#11 calls block and cannot be interrupted.
pub(crate) struct HsmThreads {
    workers: Arc<dyn Workers>,
    calls: Arc<Semaphore>,
}

impl HsmThreads {
    pub(crate) fn new(workers: Arc<dyn Workers>) -> Self {
        Self { workers, calls: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HsmCallError> {
        let permit = self.calls.clone().try_acquire_owned();
        let permit = permit.map_err(|_| HsmCallError::TooManyPending)?;

        let (sender, receiver) = oneshot::channel();
        let work = async move {
            let result = work();
            drop(permit);
            // The caller may have timed out.
            drop(sender.send(result));
        };

        let started = self.workers.run("hsm", work.boxed());
        started.map_err(|error| HsmCallError::Spawn { error })?;
        receiver.await.map_err(|_| HsmCallError::ThreadExited)
    }
}

/// A CA provider whose root keys are in a PKCS#11 HSM.
pub struct HsmProvider {
    id: String,
    settings: Arc<HsmSettings>,
    entropy: Arc<dyn Entropy>,
    threads: HsmThreads,
}

impl HsmProvider {
    pub(crate) fn new(id: &str, settings: HsmSettings, ports: &ExternalProviderPorts) -> Self {
        let entropy = ports.entropy.clone();
        let threads = HsmThreads::new(ports.workers.clone());
        Self { id: id.into(), settings: Arc::new(settings), entropy, threads }
    }

    fn refused(&self, reason: String) -> ProviderError {
        ProviderError::Refused { provider: self.id.clone(), reason }
    }

    async fn pin(&self) -> Result<Zeroizing<String>, ProviderError> {
        let text = match &self.settings.pin {
            Pin::Unset => Err(self.refused("no PIN is configured".into())),
            Pin::Text(pin) => Ok(Zeroizing::new(pin.expose().to_owned())),
            Pin::File(path) => {
                let text = read_text(path.as_ref(), PIN_BYTES_MAX).await;
                text.map_err(|error| self.refused(format!("PinFile {path} cannot be read: {error}")))
            }
            Pin::Variable(name) => std::env::var(name).map(Zeroizing::new).map_err(|_| {
                self.refused(format!(
                    "the PIN variable {name} is not in this server's environment; set it on every server of the \
                     primary datacenter, because any of them can become leader"
                ))
            }),
        }?;

        // A variable that is filled from a Kubernetes Secret often ends with a newline too.
        Ok(Zeroizing::new(trim_trailing_blank_lines(&text).to_owned()))
    }

    /// Logs in to the HSM, and runs `work`.
    async fn with_hsm<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Hsm) -> Result<T, ProviderError> + Send + 'static,
    ) -> Result<T, ProviderError> {
        let config = HsmTokenConfig {
            module: self.settings.module.clone().into(),
            token: self.settings.token.clone(),
            pin: self.pin().await?,
        };

        let id = self.id.clone();
        let refused = |error: HsmError| ProviderError::Refused { provider: id, reason: format_chain(&error) };
        let call = self.threads.run(move || work(&Hsm::open(&config).map_err(refused)?));
        call.await.map_err(|error| self.refused(error.to_string()))?
    }

    /// Returns the key for the next root. That is the key that `KeyLabel` selects, unless a root in the trust bundle
    /// already uses it. Otherwise, a key is generated.
    async fn next_key(&self, request: &RootRequest) -> Result<Arc<dyn Signer>, ProviderError> {
        let named_key = self.named_key(request)?;
        let label = request.name.clone();
        let kind = request.key_kind;
        self.with_hsm(move |hsm| {
            if let Some(key) = named_key.find(hsm)? {
                return Ok(Arc::new(key) as Arc<dyn Signer>);
            }

            let refused = |error| named_key.refused(&error);
            let existing = hsm.find(&label).map_err(refused)?;
            let key = existing.map_or_else(|| hsm.generate(&label, kind), Ok).map_err(refused)?;
            Ok(Arc::new(key) as Arc<dyn Signer>)
        })
        .await
    }

    fn named_key(&self, request: &RootRequest) -> Result<NamedKey, ProviderError> {
        let bundle = request.bundle_facts().map_err(certificate_error)?.into_iter().map(|root| root.public_key);
        Ok(NamedKey { provider: self.id.clone(), label: self.settings.key.clone(), bundle: bundle.collect() })
    }

    /// Runs `work` with the HSM key of a root.
    async fn with_key<T: Send + 'static>(
        &self,
        key: PublicKey,
        work: impl FnOnce(Arc<dyn Signer>) -> Result<T, ProviderError> + Send + 'static,
    ) -> Result<T, ProviderError> {
        let id = self.id.clone();
        self.with_hsm(move |hsm| {
            let key = hsm.find_by_public_key(&key);
            let key = key.map_err(|error| ProviderError::Refused { provider: id, reason: format_chain(&error) })?;
            work(Arc::new(key))
        })
        .await
    }

    fn new_root(&self, root: SignedCertificate, chain: Vec<Der>) -> NewRoot {
        let CertificateFacts { not_before, not_after, ref public_key, key_id, .. } = root.facts;
        NewRoot {
            id: key_id.unwrap_or(public_key.id),
            provider: self.id.clone(),
            certificate: root.der,
            chain,
            key_kind: public_key.kind,
            not_before,
            not_after,
            sealed_key: None,
        }
    }
}

/// The key that `KeyLabel` selects for the next root.
struct NamedKey {
    provider: String,
    label: Option<String>,
    /// The public keys of the roots in the trust bundle.
    bundle: Vec<PublicKey>,
}

impl NamedKey {
    fn refused(&self, error: &HsmError) -> ProviderError {
        ProviderError::Refused { provider: self.provider.clone(), reason: format_chain(error) }
    }

    /// Looks up the key without generating one. Returns `None` if no label is set, or if a root in the trust bundle
    /// already uses the key.
    fn find(&self, hsm: &Hsm) -> Result<Option<HsmKey>, ProviderError> {
        let Some(label) = &self.label else { return Ok(None) };
        let found = hsm.find(label).map_err(|error| self.refused(&error))?;
        let found = found.ok_or_else(|| ProviderError::Refused {
            provider: self.provider.clone(),
            reason: format!(
                "the HSM has no key with the KeyLabel `{label}`; correct the label, or omit KeyLabel to generate a key"
            ),
        })?;
        Ok(Some(found).filter(|key| !self.bundle.contains(key.public_key())))
    }
}

fn certificate_public_key(certificate: &Der) -> Result<PublicKey, ProviderError> {
    CertificateFacts::read(certificate.as_bytes()).map(|facts| facts.public_key).map_err(certificate_error)
}

impl CaProvider for HsmProvider {
    fn name(&self) -> &str {
        &self.id
    }

    fn create_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
        async move {
            let key = self.next_key(&request).await?;
            let serial = random_serial(&*self.entropy);
            let root = self.with_hsm(move |_| signing::self_signed(&*key, serial, &request)).await?;
            Ok(self.new_root(root, Vec::new()))
        }
        .boxed()
    }

    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
        async move {
            let key = certificate_public_key(&root.material.certificate)?;
            let root = root.clone();
            self.with_key(key, move |signer| signing::issuer(&signing::authority(&root, signer)?, &issuer)).await
        }
        .boxed()
    }

    fn sign_crl<'a>(&'a self, root: &'a Root, contents: CrlContents) -> BoxFuture<'a, Result<Der, ProviderError>> {
        async move {
            let key = certificate_public_key(&root.material.certificate)?;
            let root = root.clone();
            self.with_key(key, move |signer| Ok(signing::authority(&root, signer)?.sign_crl(&contents)?)).await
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
            let key = certificate_public_key(&root.material.certificate)?;
            let root = root.clone();
            self.with_key(key, move |signer| {
                signing::cross_cert(&signing::authority(&root, signer)?, &root, &cross_cert)
            })
            .await
        }
        .boxed()
    }

    fn check_next_root<'a>(&'a self, request: &'a RootRequest) -> BoxFuture<'a, Result<String, ProviderError>> {
        async move {
            let named_key = self.named_key(request)?;
            let label = self.settings.key.as_deref();
            let existing_kind =
                self.with_hsm(move |hsm| Ok(named_key.find(hsm)?.map(|key| key.public_key().kind))).await?;

            let next = match (existing_kind, label) {
                (Some(kind), Some(label)) => format!("a new root with the existing key `{label}` ({kind}) in the HSM"),
                _ => format!("a new root with an {} key that is generated in the HSM", request.key_kind),
            };
            let reason = match (existing_kind, label) {
                (None, Some(label)) => format!(", because a root in the trust bundle already uses the key `{label}`"),
                _ => String::new(),
            };
            let pin_advice = match &self.settings.pin {
                Pin::Variable(name) => {
                    format!(
                        "; every server of the primary datacenter needs the environment variable {name}, because \
                         any of them can become leader"
                    )
                }
                _ => String::new(),
            };
            Ok(format!("{next} {}{reason}{pin_advice}", self.settings.location()))
        }
        .boxed()
    }

    fn holds_key<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<bool, ProviderError>> {
        async move {
            let key = certificate_public_key(&root.material.certificate)?;
            let id = self.id.clone();
            self.with_hsm(move |hsm| match hsm.find_by_public_key(&key) {
                Ok(_) => Ok(true),
                Err(HsmError::NoKey { .. }) => Ok(false),
                Err(error) => Err(ProviderError::Refused { provider: id, reason: format_chain(&error) }),
            })
            .await
        }
        .boxed()
    }

    fn check_health<'a>(
        &'a self,
        active: Option<&'a Root>,
    ) -> BoxFuture<'a, Result<super::ProviderCheck, ProviderError>> {
        async move {
            match active {
                Some(active) => {
                    self.with_key(certificate_public_key(&active.material.certificate)?, |_| Ok(())).await?
                }
                None => self.with_hsm(|_| Ok(())).await?,
            }
            Ok(super::ProviderCheck::default())
        }
        .boxed()
    }

    fn request_root(&self, request: RootRequest) -> BoxFuture<'_, Result<RequestedRoot, ProviderError>> {
        async move {
            let key = self.next_key(&request).await?;
            let public_key = key.public_key().clone();
            let trust_domain = request.trust_domain.clone();
            let csr = self
                .with_hsm(move |_| build_csr(&*key, &RequestedName::Root(&trust_domain)).map_err(certificate_error));

            Ok(RequestedRoot {
                key: public_key.id,
                provider: self.id.clone(),
                key_kind: public_key.kind,
                csr: csr.await?,
                sealed_key: None,
                requested_at: request.now,
                created: Revision::default(),
                modified: Revision::default(),
            })
        }
        .boxed()
    }

    fn certify_root<'a>(
        &'a self,
        requested: &'a RequestedRoot,
        pem: &'a str,
        request: RootRequest,
        without_cross_signing: bool,
    ) -> BoxFuture<'a, Result<NewRoot, ProviderError>> {
        async move {
            let certificates =
                chain_file::decode_text(pem).map_err(|error| SuppliedRootError::Certificates(error.into()))?;

            let keys = certificates.iter().map(certificate_public_key);
            let (keys, unreadable): (Vec<_>, Vec<_>) = keys.partition(Result::is_ok);
            let Some(key) = keys.into_iter().flatten().find(|key| key.id == requested.key) else {
                let missing =
                    "no certificate matches the key of the CSR; include the certificate that was issued for that key";
                return Err(unreadable
                    .into_iter()
                    .find_map(Result::err)
                    .unwrap_or_else(|| self.refused(missing.into())));
            };

            let serial = random_serial(&*self.entropy);
            let pem = pem.to_owned();
            let certified = self.with_key(key, move |signer| {
                signing::import_signed_root(&signer, serial, &pem, &request, without_cross_signing)
            });
            let (root, chain) = certified.await?;
            Ok(self.new_root(root, chain))
        }
        .boxed()
    }

    fn supports_cross_sign_csr(&self) -> bool {
        true
    }

    fn create_cross_sign_csr<'a>(
        &'a self,
        root: &'a Root,
        trust_domain: &'a TrustDomain,
    ) -> BoxFuture<'a, Result<Option<Der>, ProviderError>> {
        async move {
            let key = certificate_public_key(&root.material.certificate)?;
            let root = root.clone();
            let trust_domain = trust_domain.clone();
            let request = self.with_key(key, move |signer| signing::cross_sign_csr(&root, &trust_domain, &*signer));
            request.await.map(Some)
        }
        .boxed()
    }
}
