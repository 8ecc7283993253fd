//! A simulated external CA provider, like Vault or an HSM. It never exports its root keys, responds with a delay and
//! sometimes fails.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use carrack_authority::{
    id::{KeyId, Serial},
    key::Signer,
    root::{CrossCert, NewRoot, Root},
    x509::{
        authority::{CertificateAuthority, SignedCertificate},
        certificate::{
            CrossCertProfile, IssuerProfile, RootProfile, create_root, sign_cross_cert, sign_issuer_with_key_id,
        },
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

/// Its name in root records.
pub const OUTSIDE: &str = "outside";
/// The longest that it takes for one thing.
const MILLISECONDS_MAX: u64 = 900;
/// Of so many things it does not do one.
const FAILS_ONE_IN: u32 = 6;
/// Of so many things it never says anything of one.
const HANGS_ONE_IN: u32 = 40;

/// A simulated external CA provider.
pub struct SimulatedExternalProvider {
    maker: SeededKeyFactory,
    inside: Mutex<ExternalProviderState>,
    shared: Arc<RunContext>,
}

struct ExternalProviderState {
    keys: BTreeMap<KeyId, SecretKey>,
    roots: BTreeMap<KeyId, NewRoot>,
    random: Stream,
}

impl SimulatedExternalProvider {
    /// The one of a world. Its keys are noted: none of them is found anywhere.
    pub fn new(seed: Seed, registry: KeyRegistry, shared: Arc<RunContext>) -> Self {
        let inside = ExternalProviderState {
            keys: BTreeMap::new(),
            roots: BTreeMap::new(),
            random: seed.stream("the outside provider"),
        };
        Self {
            maker: SeededKeyFactory::new(seed, &ProcessIncarnation::new(OUTSIDE, 0), registry),
            inside: Mutex::new(inside),
            shared,
        }
    }

    fn inside(&self) -> MutexGuard<'_, ExternalProviderState> {
        self.inside.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes its time, and says whether it does it.
    async fn answer(&self) -> Result<(), ProviderError> {
        let (takes, fails, hangs) = {
            let random = &mut self.inside().random;
            let takes = random.random_range(1..=MILLISECONDS_MAX);
            (takes, random.random_ratio(1, FAILS_ONE_IN), random.random_ratio(1, HANGS_ONE_IN))
        };
        if hangs {
            return std::future::pending().await;
        }
        sleep(Duration::from_millis(takes)).await;
        let refused = || ProviderError::Refused { provider: OUTSIDE.into(), reason: "it is busy".into() };
        if fails { Err(refused()) } else { Ok(()) }
    }

    fn open(&self, root: &Root) -> Result<CertificateAuthority, ProviderError> {
        let signer = {
            let inside = self.inside();
            let key = inside.keys.get(&root.made.id).ok_or(ProviderError::NoSealedKey(root.made.id))?;
            self.maker.signer(key)?
        };
        CertificateAuthority::new(root.made.certificate.clone(), signer).map_err(certificate_error)
    }
}

impl CaProvider for SimulatedExternalProvider {
    fn name(&self) -> &str {
        OUTSIDE
    }

    fn create_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
        async move {
            self.answer().await?;
            // Like a Vault mount that still has the root, it offers a revoked root once more.
            let revoked = std::mem::take(&mut self.shared.book().revoked_roots);
            if let Some(root) = revoked.iter().find_map(|id| self.inside().roots.get(id).cloned()) {
                return Ok(root);
            }
            let key = self.maker.generate(request.key_kind)?;
            let signer: Arc<dyn Signer> = self.maker.signer(&key)?;
            let mut serial = [0; 20];
            self.inside().random.fill(&mut serial);
            let (trust_domain, (now, ttl)) = (&request.trust_domain, request.validity());
            let profile = RootProfile { trust_domain, serial: Serial::from_random(serial), now, ttl };
            let signed = create_root(&*signer, &profile).map_err(certificate_error)?;
            let id = signer.public_key().id;
            self.inside().keys.insert(id, key);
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
            self.inside().roots.insert(id, root.clone());
            Ok(root)
        }
        .boxed()
    }

    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        wanted: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
        async move {
            self.answer().await?;
            let authority = self.open(root)?;
            let profile = IssuerProfile {
                csr: &wanted.csr,
                trust_domain: wanted.csr.trust_domain(),
                datacenter: &wanted.datacenter,
                server: &wanted.server,
                serial: wanted.serial,
                now: wanted.now,
                ttl: wanted.ttl,
            };
            // Others compute it in a way of their own: nothing may take it for the name of the key.
            let mut key_id = wanted.csr.public_key().id;
            key_id.0.reverse();
            sign_issuer_with_key_id(&authority, &profile, key_id).map_err(certificate_error)
        }
        .boxed()
    }

    fn can_cross_sign(&self) -> bool {
        true
    }

    fn cross_sign<'a>(
        &'a self,
        root: &'a Root,
        wanted: CrossCertToSign,
    ) -> BoxFuture<'a, Result<CrossCert, ProviderError>> {
        async move {
            self.answer().await?;
            let new_root = CertificateFacts::read(wanted.next_root.as_bytes()).map_err(certificate_error)?;
            let authority = self.open(root)?;
            let CrossCertToSign { trust_domain, now, serial, .. } = &wanted;
            let profile = CrossCertProfile { new_root: &new_root, trust_domain, serial: *serial, now: *now };
            let signed = sign_cross_cert(&authority, &profile).map_err(certificate_error)?;
            let SignedCertificate { der: certificate, facts: CertificateFacts { not_before, not_after, .. } } = signed;
            Ok(CrossCert { certificate, signed_by: root.made.id, not_before, not_after })
        }
        .boxed()
    }
}

fn certificate_error(error: impl std::error::Error + Send + Sync + 'static) -> ProviderError {
    ProviderError::Certificate(Box::new(error))
}
