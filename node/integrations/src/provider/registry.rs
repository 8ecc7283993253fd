//! The registry of a server's CA providers. Each root names its provider. During a migration between providers, both
//! stay in use until the previous root is pruned.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    State,
    external_ca::RequestedRoot,
    key::Der,
    root::{Bridge, Ca, NewRoot, Root},
    spiffe::TrustDomain,
    x509::authority::SignedCertificate,
};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::timeout;

use super::{
    BridgeToSign, BuiltinProvider, CaProvider, IssuerToSign, Outlook, ProviderError, RootRequest,
    builtin::BUILTIN,
    external::{Opener, OutsidePorts, Settings},
};

/// Timeout for one operation of an external provider. The task that waits for it also has other signing requests to
/// serve.
const ANSWERS_WITHIN: Duration = Duration::from_secs(15);

/// The CA providers, keyed by the names that root records use.
#[derive(Clone)]
pub struct Providers {
    /// The providers that the server always has, regardless of the CA configuration.
    own: Arc<BTreeMap<String, Arc<dyn CaProvider>>>,
    outside: Arc<Opener>,
}

impl Providers {
    /// Creates the registry. Every provider except `builtin` is wrapped with a timeout.
    pub fn new(builtin: Arc<BuiltinProvider>, others: &[Arc<dyn CaProvider>], ports: OutsidePorts) -> Self {
        let bounded = |provider: &Arc<dyn CaProvider>| Arc::new(Bounded(provider.clone())) as Arc<dyn CaProvider>;
        let own = others.iter().map(|provider| (provider.name().to_owned(), bounded(provider)));
        let own = own.chain([(BUILTIN.to_owned(), builtin.clone() as Arc<dyn CaProvider>)]).collect();
        Self { own: Arc::new(own), outside: Arc::new(Opener::new(builtin, ports)) }
    }

    /// Returns the provider with this name.
    pub fn named(&self, state: &State, name: &str) -> Result<Arc<dyn CaProvider>, ProviderError> {
        if let Some(own) = self.own.get(name) {
            return Ok(own.clone());
        }
        if let Some(record) = state.outside_provider(name) {
            return Ok(Arc::new(Bounded(self.outside.open(record)?)));
        }
        let outside = state.outside_providers().map(|record| &record.id);
        let known: Vec<String> = self.own.keys().chain(outside).map(|name| format!("`{name}`")).collect();
        Err(ProviderError::Unknown { provider: name.to_owned(), known: known.join(", ") })
    }

    /// Returns the provider that holds the key of a root.
    pub fn of(&self, state: &State, root: &Root) -> Result<Arc<dyn CaProvider>, ProviderError> {
        self.named(state, &root.made.provider)
    }

    /// Returns the reason why the active root's provider cannot perform scheduled rotations. Returns `None` if it can,
    /// or if no rotation is scheduled.
    pub fn schedule_obstacle(&self, state: &State) -> Option<&'static str> {
        state.rotation_period()?;
        // The provider health task reports a provider that cannot be opened.
        let provider = self.of(state, state.roots(Ca::Mesh).active()?).ok()?;
        (provider.bridges_by_request() && !provider.requests_bridges()).then_some(
            "AWS Private CA cannot cross-sign its own next root; run `carrack ca rotate --without-cross-signing`, or move the root to \
             another provider",
        )
    }

    /// Returns the external providers, for configuring one.
    pub fn outside(&self) -> &Opener {
        &self.outside
    }

    /// Creates a provider from settings that are not stored yet.
    pub fn with_settings(&self, id: &str, settings: &Settings) -> Arc<dyn CaProvider> {
        Arc::new(Bounded(self.outside.connect(id, settings)))
    }
}

/// A wrapper that fails any provider operation that takes longer than [`ANSWERS_WITHIN`].
struct Bounded(Arc<dyn CaProvider>);

impl Bounded {
    async fn answer<T>(&self, doing: BoxFuture<'_, Result<T, ProviderError>>) -> Result<T, ProviderError> {
        let reason = || format!("the operation timed out after {} s", ANSWERS_WITHIN.as_secs());
        let refused = |_| ProviderError::Refused { provider: self.0.name().to_owned(), reason: reason() };
        timeout(ANSWERS_WITHIN, doing).await.map_err(refused)?
    }
}

impl CaProvider for Bounded {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn make_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
        self.answer(self.0.make_root(request)).boxed()
    }

    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
        self.answer(self.0.sign_issuer(root, issuer)).boxed()
    }

    fn can_cross_sign(&self) -> bool {
        self.0.can_cross_sign()
    }

    fn cross_sign<'a>(&'a self, root: &'a Root, bridge: BridgeToSign) -> BoxFuture<'a, Result<Bridge, ProviderError>> {
        self.answer(self.0.cross_sign(root, bridge)).boxed()
    }

    fn try_next<'a>(&'a self, request: &'a RootRequest) -> BoxFuture<'a, Result<String, ProviderError>> {
        self.answer(self.0.try_next(request)).boxed()
    }

    fn holds<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<bool, ProviderError>> {
        self.answer(self.0.holds(root)).boxed()
    }

    fn try_bridge<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        self.answer(self.0.try_bridge(root)).boxed()
    }

    fn watch<'a>(&'a self, active: Option<&'a Root>) -> BoxFuture<'a, Result<Outlook, ProviderError>> {
        self.answer(self.0.watch(active)).boxed()
    }

    fn request_root(&self, request: RootRequest) -> BoxFuture<'_, Result<RequestedRoot, ProviderError>> {
        self.answer(self.0.request_root(request)).boxed()
    }

    fn certify_root<'a>(
        &'a self,
        requested: &'a RequestedRoot,
        pem: &'a str,
        request: RootRequest,
        without_cross_signing: bool,
    ) -> BoxFuture<'a, Result<NewRoot, ProviderError>> {
        self.answer(self.0.certify_root(requested, pem, request, without_cross_signing)).boxed()
    }

    fn bridges_by_request(&self) -> bool {
        self.0.bridges_by_request()
    }

    fn requests_bridges(&self) -> bool {
        self.0.requests_bridges()
    }

    fn request_bridge<'a>(
        &'a self,
        root: &'a Root,
        trust_domain: &'a TrustDomain,
    ) -> BoxFuture<'a, Result<Option<Der>, ProviderError>> {
        self.answer(self.0.request_bridge(root, trust_domain)).boxed()
    }

    fn leave<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        self.answer(self.0.leave(root)).boxed()
    }
}
