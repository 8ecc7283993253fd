//! The registry of a server's CA providers. Each root names its provider. During a migration between providers, both
//! stay in use until the previous root is pruned.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    State,
    key::Der,
    roots::{
        external_ca::RequestedRoot,
        root::{CrossCert, NewRoot, Root},
    },
    spiffe::TrustDomain,
    x509::{authority::SignedCertificate, crl::CrlContents},
};
use carrack_base::telemetry::expiry::WatchedCertificate;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    BuiltinProvider, CaProvider, CrossCertToSign, IssuerToSign, ProviderCheck, ProviderError, RootRequest,
    builtin::BUILTIN,
    external::{ExternalProviderPorts, ExternalProviders, Settings},
};

/// Timeout for one operation of an external provider. The task that waits for it also has other signing requests to
/// serve.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(15);

/// The CA providers, keyed by the names that root records use.
#[derive(Clone)]
pub struct Providers {
    /// The providers that the server always has, regardless of the CA configuration.
    permanent: Arc<BTreeMap<String, Arc<dyn CaProvider>>>,
    external: Arc<ExternalProviders>,
    /// The credentials from this server's last health check of the active provider.
    pub credentials: Arc<Mutex<Vec<WatchedCertificate>>>,
}

impl Providers {
    /// Creates the registry. Every provider except `builtin` is wrapped with a timeout.
    pub fn new(builtin: Arc<BuiltinProvider>, others: &[Arc<dyn CaProvider>], ports: ExternalProviderPorts) -> Self {
        let with_timeout =
            |provider: &Arc<dyn CaProvider>| Arc::new(TimeoutProvider(provider.clone())) as Arc<dyn CaProvider>;
        let permanent = others.iter().map(|provider| (provider.name().to_owned(), with_timeout(provider)));
        let permanent = permanent.chain([(BUILTIN.to_owned(), builtin.clone() as Arc<dyn CaProvider>)]).collect();

        Self {
            credentials: Arc::default(),
            permanent: Arc::new(permanent),
            external: Arc::new(ExternalProviders::new(builtin, ports)),
        }
    }

    /// Returns the provider with this name.
    pub fn by_name(&self, state: &State, name: &str) -> Result<Arc<dyn CaProvider>, ProviderError> {
        if let Some(permanent) = self.permanent.get(name) {
            return Ok(permanent.clone());
        }
        if let Some(record) = state.roots().external_provider(name) {
            return Ok(Arc::new(TimeoutProvider(self.external.open(record)?)));
        }

        let external = state.roots().external_providers().map(|record| &record.id);
        let known: Vec<String> = self.permanent.keys().chain(external).map(|name| format!("`{name}`")).collect();
        Err(ProviderError::Unknown { provider: name.to_owned(), known: known.join(", ") })
    }

    /// Returns the provider that holds the key of a root.
    pub fn for_root(&self, state: &State, root: &Root) -> Result<Arc<dyn CaProvider>, ProviderError> {
        if root.material.is_key_lost() {
            return Err(ProviderError::KeyLost(root.material.id));
        }
        self.by_name(state, &root.material.provider)
    }

    /// Returns the reason why the active root's provider cannot perform scheduled rotations. Returns `None` if it can,
    /// or if no rotation is scheduled.
    pub fn schedule_blocker(&self, state: &State) -> Option<&'static str> {
        state.roots().rotation_period()?;
        // The provider health task reports a provider that cannot be opened.
        let provider = self.for_root(state, state.roots().mesh().active()?).ok()?;
        (provider.needs_cross_sign_csr() && !provider.supports_cross_sign_csr()).then_some(
            "AWS Private CA cannot cross-sign its own next root; run `carrack ca rotate --without-cross-signing`, \
             or move the root to another provider",
        )
    }

    /// Returns this server's cache of external CA providers, which is needed to configure one.
    pub fn external(&self) -> &ExternalProviders {
        &self.external
    }

    /// Creates a provider from settings that are not stored yet.
    pub fn with_settings(&self, id: &str, settings: &Settings) -> Arc<dyn CaProvider> {
        Arc::new(TimeoutProvider(self.external.connect(id, settings)))
    }
}

/// A wrapper that fails any provider operation that takes longer than [`OPERATION_TIMEOUT`].
struct TimeoutProvider(Arc<dyn CaProvider>);

impl TimeoutProvider {
    async fn with_timeout<T>(&self, operation: BoxFuture<'_, Result<T, ProviderError>>) -> Result<T, ProviderError> {
        let reason = || format!("the operation timed out after {} s", OPERATION_TIMEOUT.as_secs());
        let refused = |_| ProviderError::Refused { provider: self.0.name().to_owned(), reason: reason() };
        timeout(OPERATION_TIMEOUT, operation).await.map_err(refused)?
    }
}

impl CaProvider for TimeoutProvider {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn create_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
        self.with_timeout(self.0.create_root(request)).boxed()
    }

    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
        self.with_timeout(self.0.sign_issuer(root, issuer)).boxed()
    }

    fn sign_crl<'a>(&'a self, root: &'a Root, contents: CrlContents) -> BoxFuture<'a, Result<Der, ProviderError>> {
        self.with_timeout(self.0.sign_crl(root, contents)).boxed()
    }

    fn can_cross_sign(&self) -> bool {
        self.0.can_cross_sign()
    }

    fn cross_sign<'a>(
        &'a self,
        root: &'a Root,
        cross_cert: CrossCertToSign,
    ) -> BoxFuture<'a, Result<CrossCert, ProviderError>> {
        self.with_timeout(self.0.cross_sign(root, cross_cert)).boxed()
    }

    fn check_next_root<'a>(&'a self, request: &'a RootRequest) -> BoxFuture<'a, Result<String, ProviderError>> {
        self.with_timeout(self.0.check_next_root(request)).boxed()
    }

    fn holds_key<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<bool, ProviderError>> {
        self.with_timeout(self.0.holds_key(root)).boxed()
    }

    fn check_cross_signing<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        self.with_timeout(self.0.check_cross_signing(root)).boxed()
    }

    fn check_health<'a>(&'a self, active: Option<&'a Root>) -> BoxFuture<'a, Result<ProviderCheck, ProviderError>> {
        self.with_timeout(self.0.check_health(active)).boxed()
    }

    fn request_root(&self, request: RootRequest) -> BoxFuture<'_, Result<RequestedRoot, ProviderError>> {
        self.with_timeout(self.0.request_root(request)).boxed()
    }

    fn certify_root<'a>(
        &'a self,
        requested: &'a RequestedRoot,
        pem: &'a str,
        request: RootRequest,
        without_cross_signing: bool,
    ) -> BoxFuture<'a, Result<NewRoot, ProviderError>> {
        self.with_timeout(self.0.certify_root(requested, pem, request, without_cross_signing)).boxed()
    }

    fn needs_cross_sign_csr(&self) -> bool {
        self.0.needs_cross_sign_csr()
    }

    fn supports_cross_sign_csr(&self) -> bool {
        self.0.supports_cross_sign_csr()
    }

    fn create_cross_sign_csr<'a>(
        &'a self,
        root: &'a Root,
        trust_domain: &'a TrustDomain,
    ) -> BoxFuture<'a, Result<Option<Der>, ProviderError>> {
        self.with_timeout(self.0.create_cross_sign_csr(root, trust_domain)).boxed()
    }

    fn release_root<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        self.with_timeout(self.0.release_root(root)).boxed()
    }
}
