//! CA providers: whoever keeps a root's key. A provider does what a root does and never signs leaves, so issuing waits for nobody outside.

pub mod aws;
pub mod builtin;
pub mod external;
mod history;
pub mod pkcs11;
mod registry;
pub mod secret;
pub mod signing;
pub mod supplied;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod vault;

use std::{fmt, time::Duration};

use carrack_authority::{
    State,
    external_ca::RequestedRoot,
    id::{KeyId, NodeId, Serial},
    key::{Der, KeyKind},
    leaf::NamesInUse,
    root::{Bridge, Ca, NewRoot, Root},
    spiffe::{Name, TrustDomain},
    state::Cluster,
    time::Timestamp,
    x509::{CertificateError, CertificateFacts, authority::SignedCertificate, csr::VerifiedIssuerCsr},
};
use carrack_base::keys::{sealing::SealError, secret::KeyError, server_keys::ServerKeysError};
use futures::future::{BoxFuture, FutureExt};

pub use self::{
    builtin::BuiltinProvider,
    history::{Adoption, RootHistory},
    registry::Providers,
    supplied::{SuppliedRoot, SuppliedRootError},
};

/// What a new root shall be.
#[derive(Clone, Debug)]
pub struct RootRequest {
    /// The name space that it vouches for.
    pub trust_domain: TrustDomain,
    /// The kind of its key.
    pub key_kind: KeyKind,
    /// The time now.
    pub now: Timestamp,
    /// How long it lives.
    pub ttl: Duration,
    /// By how much the log's time, which is `now`, is ahead of the servers' clocks.
    pub ahead: Duration,
    /// Who shall be able to open its key, where the provider keeps that in the state.
    pub seal_to: SealTo,
    /// What a provider outside of the servers calls it there: asked again after a crash, the provider finds what it has made.
    pub name: String,
    /// How long leaves live, and issuers: the root outlives both.
    pub lives_below: (Duration, Duration),
    /// The certificates of the bundle's roots: it is none of them.
    pub bundle: Vec<Der>,
    /// Whether its subject key identifier is SHA-1 over the key (RFC 5280 section 4.2.1.2, method 1): the active root's provider gives a
    /// bridge no other one.
    pub is_named_by_sha1: bool,
    /// Which existing CAs the provider may adopt.
    pub history: RootHistory,
    /// The DNS names that the name constraints of the root must permit.
    pub dns_names: NamesInUse,
}

impl RootRequest {
    /// The next root of a datacenter, as it is configured. `what` tells apart the requests of one datacenter.
    pub fn new(state: &State, cluster: &Cluster, now: Timestamp, what: impl fmt::Display) -> Self {
        let config = &state.ca_config().config;
        let (clocks, _) = state.clock().life_of_ca(now, config.root_ttl);
        Self {
            trust_domain: cluster.trust_domain.clone(),
            key_kind: config.key_kind,
            now,
            ttl: config.root_ttl,
            ahead: now.since(clocks),
            seal_to: SealTo { slots: state.sealing_slots(), recovery: cluster.recovery.clone() },
            name: format!("carrack-{}-{what}", cluster.id.simple()),
            lives_below: (config.leaf_ttl, config.intermediate_ttl),
            bundle: state.roots(Ca::Mesh).bundle().iter().map(|root| root.made.certificate.clone()).collect(),
            is_named_by_sha1: false,
            history: RootHistory::new(state),
            dns_names: NamesInUse::of(state),
        }
    }

    /// From when, and for how long, it is signed: like every CA certificate it begins by the clocks.
    pub fn life(&self) -> (Timestamp, Duration) {
        (self.now.minus(self.ahead), self.ttl.saturating_add(self.ahead))
    }

    /// What the bundle's certificates say.
    pub fn bundle_facts(&self) -> Result<Vec<CertificateFacts>, CertificateError> {
        self.bundle.iter().map(|der| CertificateFacts::read(der.as_bytes())).collect()
    }
}

/// What a provider knows of its roots without making anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outlook {
    /// A root there that is newer than the active one, and that nobody asked for here.
    pub newer_root: Option<KeyId>,
    /// A problem that does not stop the provider yet, such as a token that will expire.
    pub warning: Option<String>,
}

/// The recipients of a sealed key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealTo {
    /// The servers, with their recipients, in ascending order of the ids.
    pub slots: Vec<(NodeId, String)>,
    /// The operator's recovery recipient.
    pub recovery: Option<String>,
}

/// An issuer to sign.
#[derive(Clone, Debug)]
pub struct IssuerToSign {
    /// The request, checked.
    pub csr: VerifiedIssuerCsr,
    /// The server's datacenter, which the subject shows.
    pub datacenter: Name,
    /// The server's name, which the subject shows.
    pub server: Name,
    /// The time now.
    pub now: Timestamp,
    /// How long it may live; its root's end cuts it.
    pub ttl: Duration,
    /// Its serial.
    pub serial: Serial,
}

/// A root to cross-sign by the one before it.
#[derive(Clone, Debug)]
pub struct BridgeToSign {
    /// The next root's certificate, of whichever provider: self-signed, or an intermediate of the operator's own root.
    pub next_root: Der,
    /// The next root's own request, where the former one's provider signs nothing else.
    pub request: Option<Der>,
    /// The trust domain of both.
    pub trust_domain: TrustDomain,
    /// The time now.
    pub now: Timestamp,
    /// Its serial.
    pub serial: Serial,
}

/// Whoever keeps a root's key.
pub trait CaProvider: Send + Sync {
    /// Its name in root records.
    fn name(&self) -> &str;

    /// Makes a root.
    fn make_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>>;

    /// Signs an issuer under a root of this provider.
    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>>;

    /// Whether it can cross-sign: one that cannot is left behind only with `ForceWithoutCrossSigning`.
    fn can_cross_sign(&self) -> bool;

    /// Tries what a rotation to it, and later away from it, needs, and makes nothing. Says in words what the next root is.
    fn try_next<'a>(&'a self, request: &'a RootRequest) -> BoxFuture<'a, Result<String, ProviderError>> {
        let made = format!("a new root with a key of the kind {}", request.key_kind);
        async move { Ok(made) }.boxed()
    }

    /// Whether it has the key of a root that was made by a provider of this kind, wherever that was then.
    fn holds<'a>(&'a self, _root: &'a Root) -> BoxFuture<'a, Result<bool, ProviderError>> {
        async { Ok(false) }.boxed()
    }

    /// Tries what a bridge from this root to the next one needs, and signs nothing.
    fn try_bridge<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        async move { self.watch(Some(root)).await.map(drop) }.boxed()
    }

    /// Keeps the way to the provider open, and looks after its root: whether that can sign there. Without one, the way alone.
    fn watch<'a>(&'a self, _active: Option<&'a Root>) -> BoxFuture<'a, Result<Outlook, ProviderError>> {
        async { Ok(Outlook::default()) }.boxed()
    }

    /// Makes the key of a root whose certificate another CA signs, and the request for that.
    fn request_root(&self, _request: RootRequest) -> BoxFuture<'_, Result<RequestedRoot, ProviderError>> {
        let provider = self.name().to_owned();
        let reason = "its roots are certified where their keys are, and by nobody else".into();
        async move { Err(ProviderError::Refused { provider, reason }) }.boxed()
    }

    /// The root of such a key. `pem`: the certificate that was signed for it, then those above it.
    fn certify_root<'a>(
        &'a self,
        _requested: &'a RequestedRoot,
        _pem: &'a str,
        _request: RootRequest,
        _without_cross_signing: bool,
    ) -> BoxFuture<'a, Result<NewRoot, ProviderError>> {
        let provider = self.name().to_owned();
        let reason = "its roots are certified where their keys are, and by nobody else".into();
        async move { Err(ProviderError::Refused { provider, reason }) }.boxed()
    }

    /// Whether it cross-signs only what a root requests itself.
    fn bridges_by_request(&self) -> bool {
        false
    }

    /// Whether its roots can request a bridge to them.
    fn requests_bridges(&self) -> bool {
        false
    }

    /// The request of a root of this provider for a bridge to it; `None`: it cannot make one.
    fn request_bridge<'a>(
        &'a self,
        _root: &'a Root,
        _trust_domain: &'a TrustDomain,
    ) -> BoxFuture<'a, Result<Option<Der>, ProviderError>> {
        async { Ok(None) }.boxed()
    }

    /// Gives up what it has for a root that leaves the bundle.
    fn leave<'a>(&'a self, _root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        async { Ok(()) }.boxed()
    }

    /// Cross-signs the next root by a root of this provider. The bridge has path length 1, begins no earlier than `root`, and ends with
    /// the first of both.
    fn cross_sign<'a>(&'a self, root: &'a Root, bridge: BridgeToSign) -> BoxFuture<'a, Result<Bridge, ProviderError>>;
}

/// A provider could not do it.
#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    /// A root names a provider that this server does not have.
    #[error("this server has no CA provider `{provider}`, it has {known}")]
    Unknown {
        /// The provider.
        provider: String,
        /// Those that there are.
        known: String,
    },
    /// Whoever keeps the key elsewhere did not do it.
    #[error("the CA provider `{provider}` did not do it: {reason}")]
    Refused {
        /// The provider.
        provider: String,
        /// What it said.
        reason: String,
    },
    /// The root has no sealed key, so this provider did not make it.
    #[error("root {0} has no sealed key in the state: another provider keeps it")]
    NoSealedKey(KeyId),
    /// The root's key cannot be opened.
    #[error("the key of root {root} cannot be opened by this server")]
    Unseal {
        /// The root.
        root: KeyId,
        /// Why.
        #[source]
        source: SealError,
    },
    /// Something that is sealed cannot be opened.
    #[error("what is sealed to the servers cannot be opened by this one")]
    Open(#[source] SealError),
    /// A recipient or the sealing failed.
    #[error("a root key cannot be sealed")]
    Seal(#[source] SealError),
    /// This server's own keys cannot be used.
    #[error("this server's keys cannot be used")]
    Keys(#[from] ServerKeysError),
    /// A key cannot be made or read.
    #[error("a root key cannot be made or read")]
    Key(#[from] KeyError),
    /// A certificate cannot be made.
    #[error("a certificate cannot be made")]
    Certificate(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The operator's key or certificates are refused; nothing was changed.
    #[error(transparent)]
    Supplied(#[from] SuppliedRootError),
}

/// A certificate cannot be read or made.
pub fn certificate_error(error: impl std::error::Error + Send + Sync + 'static) -> ProviderError {
    ProviderError::Certificate(Box::new(error))
}
