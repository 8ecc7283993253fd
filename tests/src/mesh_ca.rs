//! Creates roots, issuers and leaves with the built-in CA provider in this process. Writes the resulting chains as PEM
//! files for third-party verifiers.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    id::{NodeId, Revision, Serial},
    issuance::leaf::{LeafIssuer, LeafProfile, NamesInUse},
    key::{Der, KeyKind, Signer},
    roots::root::{CrossCert, NewRoot, Root, RootPhase},
    spiffe::{Identity, Name, SpiffeId, TrustDomain},
    x509::{
        CertificateFacts, CsrLimits, RequestedName, SignedCertificate, VerifiedCsr, VerifiedIssuerCsr, build_csr, pem,
        served_chain::ParentCertificates,
    },
};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory as _, store::MemoryKeyStore},
    system::{SystemClock, SystemEntropy},
};
use carrack_integrations::provider::{
    BuiltinProvider, CaProvider as _, CrossCertToSign, IssuerToSign, RootHistory, RootRequest, SealRecipients,
    SuppliedRoot,
};
use carrack_keys::{sealing::AgeSealer, server_keys::ServerKeys};
use carrack_ports::{Entropy as _, WallClock as _};
use tokio::runtime::Runtime;

const DAY: Duration = Duration::from_secs(86_400);

/// The built-in CA provider of one server, with the key that unseals its root keys.
pub struct MeshCa {
    provider: BuiltinProvider,
    seal_to: SealRecipients,
    runtime: Runtime,
}

/// A certificate hierarchy: a root, an issuer and a leaf.
pub struct Mesh {
    /// The root.
    pub root: Root,
    issuer: SignedCertificate,
    leaf: SignedCertificate,
}

/// The identity of a leaf certificate, and the paths of the files with the leaf and its chain.
#[derive(Clone, Debug)]
pub struct ServedFiles {
    /// Path of the leaf certificate.
    pub leaf: String,
    /// Path of the chain that is served with the leaf.
    pub chain: String,
    /// Path of the leaf, followed by its chain.
    pub full: String,
    /// The leaf's SPIFFE ID.
    pub identity: String,
}

impl Default for MeshCa {
    /// # Panics
    /// Panics if the sealing key cannot be generated.
    fn default() -> Self {
        let key_factory = Arc::new(AwsLcKeyFactory);
        let sealer = Arc::new(AgeSealer);
        let keys = ServerKeys::new(Arc::new(MemoryKeyStore::default()), key_factory.clone(), sealer.clone());
        let recipient = keys.sealing().expect("failed to generate a sealing key").recipient().to_string();

        let provider = BuiltinProvider::new(key_factory, sealer, Arc::new(keys), Arc::new(SystemEntropy));
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("failed to create a runtime");
        let seal_to = SealRecipients { slots: vec![(NodeId(1), recipient)], recovery: None };
        Self { provider, seal_to, runtime }
    }
}

impl MeshCa {
    fn request(&self, key_kind: KeyKind) -> RootRequest {
        let trust_domain = trust_domain();
        let seal_to = self.seal_to.clone();
        RootRequest {
            trust_domain,
            key_kind,
            now: SystemClock.now(),
            ttl: DAY * 3650,
            ahead: Duration::ZERO,
            seal_to,
            name: "carrack-test".into(),
            subordinate_ttls: (DAY * 3, DAY * 365),
            bundle: Vec::new(),
            needs_crl: false,
            is_named_by_sha1: false,
            history: RootHistory::default(),
            dns_names: NamesInUse::default(),
        }
    }

    /// Creates a root with the given key type, and an issuer and a leaf under it.
    ///
    /// # Panics
    /// Panics if a certificate cannot be created.
    pub fn mesh(&self, kind: KeyKind) -> Mesh {
        let material =
            self.runtime.block_on(self.provider.create_root(self.request(kind))).expect("failed to create the root");
        self.mesh_under(material)
    }

    /// Imports an operator-supplied root, and creates an issuer and a leaf under it.
    ///
    /// # Panics
    /// Panics if the provider rejects the root.
    pub fn import(&self, private_key: &str, root_cert: &str) -> Mesh {
        let supplied = SuppliedRoot {
            private_key: private_key.to_owned().into(),
            root_cert: root_cert.to_owned(),
            leaf_ttl: DAY * 3,
            intermediate_ttl: DAY * 365,
            force_without_cross_signing: false,
        };
        let material = self.provider.import_root(&supplied, &self.request(KeyKind::default()));
        self.mesh_under(material.unwrap_or_else(|error| panic!("{error}")))
    }

    fn mesh_under(&self, material: NewRoot) -> Mesh {
        let created = Revision::default();
        let modified = Revision::default();
        let phase_since = SystemClock.now();
        let root = Root {
            material,
            phase: RootPhase::Active,
            activation: 1,
            cross_cert: None,
            phase_since,
            created,
            modified,
        };

        let key = new_key();
        let csr = build_csr(&*key, &RequestedName::Issuer(&trust_domain())).expect("failed to build the CSR");
        let to_sign = IssuerToSign {
            csr: VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default()).expect("invalid CSR"),
            datacenter: name("dc1"),
            server: name("a"),
            now: SystemClock.now(),
            ttl: DAY * 365,
            serial: serial(),
        };
        let issuer =
            self.runtime.block_on(self.provider.sign_issuer(&root, to_sign)).expect("failed to sign the issuer");

        let facts = CertificateFacts::read(root.material.certificate.as_bytes()).expect("failed to parse the root");
        let leaf_issuer = LeafIssuer::new(issuer.der.clone(), &facts, key, trust_domain(), name("dc1"));
        let csr = build_csr(&*new_key(), &RequestedName::Leaf(&identity())).expect("failed to build the CSR");
        let csr = VerifiedCsr::verify(csr.as_bytes(), &CsrLimits::default()).expect("invalid CSR");
        let now = SystemClock.now();
        let profile = LeafProfile { csr: &csr, serial: serial(), now, clocks: now, ttl: DAY * 3 };
        let leaf = leaf_issuer.expect("invalid issuer").sign(&profile).expect("failed to sign the leaf");

        Mesh { root, issuer, leaf }
    }

    fn cross_sign(&self, old: &Root, new: &Root) -> CrossCert {
        let next_root = new.material.certificate.clone();
        let to_sign = CrossCertToSign {
            next_root,
            request: None,
            trust_domain: trust_domain(),
            now: SystemClock.now(),
            serial: serial(),
        };
        self.runtime.block_on(self.provider.cross_sign(old, to_sign)).expect("failed to cross-sign the root")
    }

    /// Writes the leaf of `new` and its served chain to `directory`. If `old` is given, the chain includes a
    /// certificate cross-signed by the old root. While the old root is in the trust bundle, the chain also includes
    /// that root's parent CA certificates.
    ///
    /// # Panics
    /// Panics if the files cannot be written.
    pub fn write_served(&self, old: Option<(&Mesh, IsInBundle)>, new: &Mesh, directory: &Path) -> ServedFiles {
        let mut root = new.root.clone();
        root.cross_cert = old.map(|(old, _)| self.cross_sign(&old.root, &new.root));

        let former = old.filter(|(_, in_bundle)| in_bundle.0).map(|(old, _)| &old.root);
        let parents = ParentCertificates::new(&root, former).expect("failed to parse the roots");
        let chain = parents.chain_for_leaf(&new.issuer.der, new.leaf.facts.not_after);

        let leaf = [&new.leaf.der];
        ServedFiles {
            leaf: write(directory, "leaf.pem", leaf),
            chain: write(directory, "chain.pem", &chain),
            full: write(directory, "full.pem", leaf.into_iter().chain(&chain)),
            identity: identity().to_string(),
        }
    }
}

/// Whether the previous root is still in the trust bundle.
#[derive(Clone, Copy, Debug)]
pub struct IsInBundle(pub bool);

/// Writes the root certificates to one PEM file, and returns its path.
///
/// # Panics
/// Panics if the file cannot be written.
pub fn write_roots(roots: &[&Root], directory: &Path, file: &str) -> String {
    write(directory, file, roots.iter().map(|root| &root.material.certificate))
}

fn write<'a>(directory: &Path, file: &str, certificates: impl IntoIterator<Item = &'a Der>) -> String {
    let path: PathBuf = directory.join(file);
    fs::create_dir_all(directory).expect("failed to create the directory");
    fs::write(&path, pem::encode_certificates(certificates)).expect("failed to write the file");
    path.display().to_string()
}

fn new_key() -> Arc<dyn Signer> {
    AwsLcKeyFactory
        .signer(&AwsLcKeyFactory.generate(KeyKind::EcP256).expect("failed to generate a key"))
        .expect("failed to create a signer")
}

fn trust_domain() -> TrustDomain {
    "example.org".parse().expect("invalid trust domain")
}

fn name(text: &str) -> Name {
    Name::parse("name", text).expect("invalid name")
}

fn identity() -> Identity {
    Identity::Spiffe(SpiffeId::service(trust_domain(), name("dc1"), name("web")))
}

fn serial() -> Serial {
    let mut bytes = [0; 20];
    SystemEntropy.fill(&mut bytes);
    Serial::from_random(bytes)
}
