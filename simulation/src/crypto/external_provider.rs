//! A simulated external CA provider, like Vault or an HSM. It never exports its root keys, responds with a delay and
//! sometimes fails.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use carrack_authority::{
    id::{KeyId, Serial},
    key::{Der, Signer},
    roots::root::{CrossCert, NewRoot, Root},
    x509::{
        authority::{CertificateAuthority, SignedCertificate},
        certificate::{
            CrossCertProfile, IssuerProfile, RootProfile, create_root, sign_cross_cert, sign_issuer_with_key_id,
        },
        crl::CrlContents,
        facts::CertificateFacts,
    },
};
use carrack_base::keys::secret::{KeyFactory, SecretKey};
use carrack_integrations::provider::{CaProvider, CrossCertToSign, IssuerToSign, ProviderError, RootRequest};
use futures::future::{BoxFuture, FutureExt};
use rand::RngExt;
use tokio::time::sleep;

use super::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry};
use crate::{
    random::{Seed, Stream},
    world::shared::RunContext,
};

/// The provider's name in root records.
pub const OUTSIDE: &str = "outside";
/// The maximum latency of a request, in milliseconds.
const LATENCY_MAX_MILLIS: u64 = 900;
/// The simulated CA provider fails one request in this many.
const FAILS_ONE_IN: u32 = 6;
/// The simulated CA provider never responds to one request in this many.
const HANGS_ONE_IN: u32 = 40;

/// A simulated external CA provider.
pub struct SimulatedExternalProvider {
    key_factory: SeededKeyFactory,
    state: Mutex<ExternalProviderState>,
    shared: Arc<RunContext>,
}

struct ExternalProviderState {
    keys: BTreeMap<KeyId, SecretKey>,
    roots: BTreeMap<KeyId, NewRoot>,
    random: Stream,
}

impl SimulatedExternalProvider {
    /// Creates the provider for a simulation run. Its keys are recorded in `registry`, so that any leak is detected.
    pub fn new(seed: Seed, registry: KeyRegistry, shared: Arc<RunContext>) -> Self {
        let state = ExternalProviderState {
            keys: BTreeMap::new(),
            roots: BTreeMap::new(),
            random: seed.stream("the outside provider"),
        };
        Self {
            key_factory: SeededKeyFactory::new(seed, &ProcessIncarnation::new(OUTSIDE, 0), registry),
            state: Mutex::new(state),
            shared,
        }
    }

    fn state(&self) -> MutexGuard<'_, ExternalProviderState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a random latency and then succeeds or fails. Occasionally, it never returns.
    async fn simulate_request(&self) -> Result<(), ProviderError> {
        let (latency, fails, hangs) = {
            let random = &mut self.state().random;
            let latency = random.random_range(1..=LATENCY_MAX_MILLIS);
            (latency, random.random_ratio(1, FAILS_ONE_IN), random.random_ratio(1, HANGS_ONE_IN))
        };

        if hangs {
            return std::future::pending().await;
        }

        sleep(Duration::from_millis(latency)).await;
        let refused = || ProviderError::Refused { provider: OUTSIDE.into(), reason: "the provider is busy".into() };
        if fails { Err(refused()) } else { Ok(()) }
    }

    fn open(&self, root: &Root) -> Result<CertificateAuthority, ProviderError> {
        let signer = {
            let state = self.state();
            let key = state.keys.get(&root.material.id).ok_or(ProviderError::NoSealedKey(root.material.id))?;
            self.key_factory.signer(key)?
        };
        CertificateAuthority::new(root.material.certificate.clone(), signer).map_err(certificate_error)
    }
}

impl CaProvider for SimulatedExternalProvider {
    fn name(&self) -> &str {
        OUTSIDE
    }

    fn create_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
        async move {
            self.simulate_request().await?;

            // Offer a revoked root again, like a Vault mount that still holds it.
            let revoked = std::mem::take(&mut self.shared.workload_record().revoked_roots);
            if let Some(root) = revoked.iter().find_map(|id| self.state().roots.get(id).cloned()) {
                return Ok(root);
            }

            let key = self.key_factory.generate(request.key_kind)?;
            let signer: Arc<dyn Signer> = self.key_factory.signer(&key)?;

            let mut serial = [0; 20];
            self.state().random.fill(&mut serial);
            let trust_domain = &request.trust_domain;
            let (now, ttl) = request.validity();
            let profile = RootProfile { trust_domain, serial: Serial::from_random(serial), now, ttl };
            let signed = create_root(&*signer, &profile).map_err(certificate_error)?;

            let id = signer.public_key().id;
            self.state().keys.insert(id, key);
            let root = NewRoot {
                id,
                provider: OUTSIDE.into(),
                certificate: signed.der,
                chain: Vec::new(),
                key_kind: request.key_kind,
                not_before: signed.facts.not_before,
                not_after: signed.facts.not_after,
                sealed_key: None,
            };
            self.state().roots.insert(id, root.clone());
            Ok(root)
        }
        .boxed()
    }

    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        request: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
        async move {
            self.simulate_request().await?;

            let authority = self.open(root)?;
            let profile = IssuerProfile {
                csr: &request.csr,
                trust_domain: request.csr.trust_domain(),
                datacenter: &request.datacenter,
                server: &request.server,
                serial: request.serial,
                now: request.now,
                ttl: request.ttl,
            };

            // External CAs compute the subject key identifier in their own way. Reverse it here, to check that carrack
            // never uses it as its own key ID.
            let mut key_id = request.csr.public_key().id;
            key_id.0.reverse();
            sign_issuer_with_key_id(&authority, &profile, key_id).map_err(certificate_error)
        }
        .boxed()
    }

    fn sign_crl<'a>(&'a self, root: &'a Root, contents: CrlContents) -> BoxFuture<'a, Result<Der, ProviderError>> {
        async move {
            self.simulate_request().await?;
            Ok(self.open(root)?.sign_crl(&contents)?)
        }
        .boxed()
    }

    fn can_cross_sign(&self) -> bool {
        true
    }

    fn cross_sign<'a>(
        &'a self,
        root: &'a Root,
        request: CrossCertToSign,
    ) -> BoxFuture<'a, Result<CrossCert, ProviderError>> {
        async move {
            self.simulate_request().await?;

            let new_root = CertificateFacts::read(request.next_root.as_bytes()).map_err(certificate_error)?;
            let authority = self.open(root)?;
            let CrossCertToSign { trust_domain, now, serial, .. } = &request;
            let profile = CrossCertProfile { new_root: &new_root, trust_domain, serial: *serial, now: *now };
            let signed = sign_cross_cert(&authority, &profile).map_err(certificate_error)?;

            let SignedCertificate { der: certificate, facts: CertificateFacts { not_before, not_after, .. } } = signed;
            Ok(CrossCert { certificate, signed_by: root.material.id, not_before, not_after })
        }
        .boxed()
    }
}

fn certificate_error(error: impl std::error::Error + Send + Sync + 'static) -> ProviderError {
    ProviderError::Certificate(Box::new(error))
}
