//! CA providers, which hold the private keys of roots. A provider signs issuers and cross-signed certificates but never
//! leaves, so leaf issuance does not depend on an external system.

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
    id::{KeyId, NodeId, Serial},
    issuance::leaf::NamesInUse,
    key::{Der, KeyKind},
    roots::{
        external_ca::RequestedRoot,
        root::{CrossCert, NewRoot, Root},
    },
    spiffe::{Name, TrustDomain},
    state::Cluster,
    time::Timestamp,
    x509::{
        CertificateError, CertificateFacts,
        authority::SignedCertificate,
        crl::{CrlContents, CrlError},
        csr::VerifiedIssuerCsr,
    },
};
use carrack_base::{keys::secret::KeyError, telemetry::expiry::WatchedCertificate};
use carrack_keys::{sealing::SealError, server_keys::ServerKeysError};
use futures::future::{BoxFuture, FutureExt};

pub use self::{
    builtin::BuiltinProvider,
    history::{Adoption, RootHistory},
    registry::Providers,
    supplied::{SuppliedRoot, SuppliedRootError},
};

/// The parameters of a new root.
#[derive(Clone, Debug)]
pub struct RootRequest {
    /// The trust domain that the root issues certificates for.
    pub trust_domain: TrustDomain,
    pub key_kind: KeyKind,
    /// The current cluster time.
    pub now: Timestamp,
    pub ttl: Duration,
    /// How far cluster time (`now`) is ahead of the servers' clocks.
    pub ahead: Duration,
    /// The recipients that the key is sealed to, if the provider stores the key in the replicated state.
    pub seal_to: SealRecipients,
    /// The root's name in an external provider. A retry after a crash uses it to find the root that was already
    /// created.
    pub name: String,
    /// The leaf TTL and the issuer TTL. The root must outlive both.
    pub subordinate_ttls: (Duration, Duration),
    /// The certificates of the roots in the trust bundle. The new root must differ from all of them.
    pub bundle: Vec<Der>,
    /// Whether the subject key identifier must be the SHA-1 hash of the key (RFC 5280 section 4.2.1.2, method 1). Set
    /// if the active root's provider cannot put any other identifier in a cross-signed certificate.
    pub is_named_by_sha1: bool,
    /// The root history, which determines the existing CAs that the provider may adopt.
    pub history: RootHistory,
    /// The DNS names that the name constraints of the root must permit.
    pub dns_names: NamesInUse,
    /// Whether the root must be able to sign a CRL, because verifiers enforce CRLs.
    pub needs_crl: bool,
}

impl RootRequest {
    /// Builds the request for a datacenter's next root from its CA configuration. `name_suffix` makes the root's name
    /// unique within the datacenter.
    pub fn new(state: &State, cluster: &Cluster, now: Timestamp, name_suffix: impl fmt::Display) -> Self {
        let config = &state.roots().ca_config().config;
        let (wall_time, _) = state.cluster().clock().ca_validity(now, config.root_ttl);

        Self {
            trust_domain: cluster.trust_domain.clone(),
            key_kind: config.key_kind,
            now,
            ttl: config.root_ttl,
            ahead: now.since(wall_time),
            seal_to: SealRecipients { slots: state.cluster().sealing_slots(), recovery: cluster.recovery.clone() },
            name: format!("carrack-{}-{name_suffix}", cluster.id.simple()),
            subordinate_ttls: (config.leaf_ttl, config.intermediate_ttl),
            bundle: state.roots().mesh().bundle().iter().map(|root| root.material.certificate.clone()).collect(),
            is_named_by_sha1: false,
            history: RootHistory::new(state),
            dns_names: NamesInUse::from_state(state),
            needs_crl: state.next_root_needs_crl(),
        }
    }

    /// Returns the start time and the TTL of the new root certificate. Like every CA certificate, the root is valid
    /// from wall-clock time rather than cluster time.
    pub fn validity(&self) -> (Timestamp, Duration) {
        (self.now.minus(self.ahead), self.ttl.saturating_add(self.ahead))
    }

    /// Parses the certificates of the trust bundle.
    pub fn bundle_facts(&self) -> Result<Vec<CertificateFacts>, CertificateError> {
        self.bundle.iter().map(|der| CertificateFacts::read(der.as_bytes())).collect()
    }
}

/// The result of a provider's read-only health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderCheck {
    /// A root in the provider that is newer than the active root and that carrack did not request.
    pub newer_root: Option<KeyId>,
    /// A problem that does not stop the provider yet, such as a token that will expire.
    pub warning: Option<String>,
    /// The expiring credentials of the connection to the provider.
    pub credentials: Vec<WatchedCertificate>,
}

/// The recipients of a sealed key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealRecipients {
    /// The node ID and encryption recipient of each server, sorted by ID.
    pub slots: Vec<(NodeId, String)>,
    /// The operator's recovery recipient.
    pub recovery: Option<String>,
}

/// A request to sign a server's issuer certificate.
#[derive(Clone, Debug)]
pub struct IssuerToSign {
    pub csr: VerifiedIssuerCsr,
    /// The server's datacenter, which appears in the subject.
    pub datacenter: Name,
    /// The server's name, which appears in the subject.
    pub server: Name,
    pub now: Timestamp,
    /// The maximum lifetime. The certificate never outlives its root.
    pub ttl: Duration,
    pub serial: Serial,
}

/// A request to cross-sign the next root with the previous root.
#[derive(Clone, Debug)]
pub struct CrossCertToSign {
    /// The next root's certificate, from any provider. It is self-signed, or an intermediate under the operator's own
    /// root.
    pub next_root: Der,
    /// A CSR from the next root, for providers that can only cross-sign a CSR.
    pub request: Option<Der>,
    /// The trust domain of both roots.
    pub trust_domain: TrustDomain,
    pub now: Timestamp,
    pub serial: Serial,
}

/// A backend that holds the private keys of roots and signs with them.
pub trait CaProvider: Send + Sync {
    /// Returns the name that identifies this provider in root records.
    fn name(&self) -> &str;

    /// Creates a root.
    fn create_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>>;

    /// Signs an issuer under a root of this provider.
    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>>;

    /// Signs the empty CRL of a root of this provider.
    fn sign_crl<'a>(&'a self, _root: &'a Root, _contents: CrlContents) -> BoxFuture<'a, Result<Der, ProviderError>> {
        let provider = self.name().to_owned();
        async move { Err(ProviderError::Refused { provider, reason: "this provider cannot sign CRLs".into() }) }.boxed()
    }

    /// Returns whether this provider can cross-sign. If it cannot, rotating away from it requires
    /// `ForceWithoutCrossSigning`.
    fn can_cross_sign(&self) -> bool;

    /// Checks the prerequisites for a rotation to this provider, and for a later rotation away from it, without
    /// creating anything. Returns a human-readable description of the next root.
    fn check_next_root<'a>(&'a self, request: &'a RootRequest) -> BoxFuture<'a, Result<String, ProviderError>> {
        let description = format!("a new root with an {} key", request.key_kind);
        async move { Ok(description) }.boxed()
    }

    /// Returns whether this provider has the key of a root that a provider of the same kind created, possibly at
    /// another location.
    fn holds_key<'a>(&'a self, _root: &'a Root) -> BoxFuture<'a, Result<bool, ProviderError>> {
        async { Ok(false) }.boxed()
    }

    /// Checks that this root can cross-sign the next root, without signing anything.
    fn check_cross_signing<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        async move { self.check_health(Some(root)).await.map(drop) }.boxed()
    }

    /// Keeps the session with the provider alive, and checks that the active root can still sign. Without an active
    /// root, checks only the connection.
    fn check_health<'a>(&'a self, _active: Option<&'a Root>) -> BoxFuture<'a, Result<ProviderCheck, ProviderError>> {
        async { Ok(ProviderCheck::default()) }.boxed()
    }

    /// Generates a key and a CSR for a root that an external CA will sign.
    fn request_root(&self, _request: RootRequest) -> BoxFuture<'_, Result<RequestedRoot, ProviderError>> {
        let provider = self.name().to_owned();
        let reason = "this provider does not support CSRs for an externally signed root".into();
        async move { Err(ProviderError::Refused { provider, reason }) }.boxed()
    }

    /// Builds the root for a key from [`Self::request_root`]. `pem` contains the signed certificate, followed by its
    /// chain.
    fn certify_root<'a>(
        &'a self,
        _requested: &'a RequestedRoot,
        _pem: &'a str,
        _request: RootRequest,
        _without_cross_signing: bool,
    ) -> BoxFuture<'a, Result<NewRoot, ProviderError>> {
        let provider = self.name().to_owned();
        let reason = "this provider does not support importing an externally signed root certificate".into();
        async move { Err(ProviderError::Refused { provider, reason }) }.boxed()
    }

    /// Returns whether this provider needs a CSR from the next root in order to cross-sign it.
    fn needs_cross_sign_csr(&self) -> bool {
        false
    }

    /// Returns whether this provider's roots can create a CSR for cross-signing.
    fn supports_cross_sign_csr(&self) -> bool {
        false
    }

    /// Creates the CSR for cross-signing a root of this provider. Returns `None` if the provider cannot create one.
    fn create_cross_sign_csr<'a>(
        &'a self,
        _root: &'a Root,
        _trust_domain: &'a TrustDomain,
    ) -> BoxFuture<'a, Result<Option<Der>, ProviderError>> {
        async { Ok(None) }.boxed()
    }

    /// Releases the provider's resources for a root that is being removed from the trust bundle.
    fn release_root<'a>(&'a self, _root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        async { Ok(()) }.boxed()
    }

    /// Cross-signs the next root with a root of this provider. The cross-signed certificate has path length 1. It is
    /// not valid before `root` is, and expires when the first of the two roots does.
    fn cross_sign<'a>(
        &'a self,
        root: &'a Root,
        cross_cert: CrossCertToSign,
    ) -> BoxFuture<'a, Result<CrossCert, ProviderError>>;
}

/// A failed CA provider operation.
#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    /// A root refers to a provider that this server does not have.
    #[error("this server has no CA provider `{provider}`; the available providers are {known}")]
    Unknown {
        provider: String,
        /// The names of the available providers.
        known: String,
    },
    #[error("the key of root {0} was lost with the primary's servers")]
    KeyLost(KeyId),
    /// The provider rejected the operation or could not complete it.
    #[error("the CA provider `{provider}` failed: {reason}")]
    Refused { provider: String, reason: String },
    /// The root has no sealed key, so the built-in provider did not create it.
    #[error("root {0} has no sealed key in the replicated state, because another provider holds its key")]
    NoSealedKey(KeyId),
    #[error("this server cannot decrypt the key of root {root}")]
    Unseal {
        root: KeyId,
        #[source]
        source: SealError,
    },
    #[error("this server cannot decrypt data that was encrypted to the servers' keys")]
    Open(#[source] SealError),
    /// A recipient is invalid, or encryption failed.
    #[error("cannot encrypt a root key")]
    Seal(#[source] SealError),
    #[error("this server's keys cannot be used")]
    Keys(#[from] ServerKeysError),
    #[error("cannot generate or parse a root key")]
    Key(#[from] KeyError),
    #[error("cannot create a certificate")]
    Certificate(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Crl(#[from] CrlError),
    /// The key or certificates that the operator supplied were rejected. Nothing was changed.
    #[error(transparent)]
    Supplied(#[from] SuppliedRootError),
}

/// Wraps an error from parsing or creating a certificate.
pub fn certificate_error(error: impl std::error::Error + Send + Sync + 'static) -> ProviderError {
    ProviderError::Certificate(Box::new(error))
}
