//! The attacker's collection: every root, cross-signed certificate and issuer of the run, and the private key of each
//! one that an operator has revoked. The attacker forges leaves with those keys and builds every chain that it can.
//! The collection is derived from accepted commands, and never from carrack's own computation of exposure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    Command, Outcome, State, WatchKey,
    id::{KeyId, NodeId, Serial},
    issuance::leaf::{LeafIssuer, LeafProfile},
    key::Der,
    roots::root::Ca,
    spiffe::{Identity, Name, SpiffeId},
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::{INTERMEDIATES_MAX, Usage, verify_path},
        csr::VerifiedCsr,
    },
};

use crate::{
    crypto::registry::KeyRegistry, invariants::observations::AppliedEntry, workloads::WorkloadRecord, world::PRIMARY,
};

/// The TTL of a forged leaf. The attacker forges a new one after it expires.
const FORGED_TTL: Duration = Duration::from_secs(30 * 86_400);

/// A credential that the attacker has stolen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Credential {
    /// The private key of a root.
    Root(KeyId),
    /// The private key of an issuer.
    Issuer(KeyId),
    /// A leaf certificate with its private key.
    Leaf(Serial),
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(id) => write!(f, "the key of root {id}"),
            Self::Issuer(id) => write!(f, "the key of issuer {id}"),
            Self::Leaf(serial) => write!(f, "the certificate {serial}"),
        }
    }
}

/// A leaf that the attacker can present, with every chain that it can build for that leaf.
#[derive(Clone, Debug)]
pub(crate) struct Presentation {
    pub(crate) leaf: Der,
    /// The root under which the stolen credential was issued.
    pub(crate) root: KeyId,
    pub(crate) chains: Vec<Vec<Der>>,
}

impl Presentation {
    /// Returns whether webpki finds a path from the leaf to one of the trust anchors.
    pub(crate) fn verifies(&self, anchors: &[&Der], now: Timestamp) -> bool {
        let anchors = Vec::from_iter(anchors.iter().map(|der| der.as_bytes()));
        self.chains.iter().any(|chain| {
            let chain = Vec::from_iter(chain.iter().map(Der::as_bytes));
            verify_path(self.leaf.as_bytes(), &chain, &anchors, now, Usage::Client).is_ok()
        })
    }
}

struct SeenIssuer {
    datacenter: Name,
    node: NodeId,
    root: KeyId,
    certificate: Der,
}

/// The certificates that the attacker has seen, and the credentials that it has stolen.
#[derive(Default)]
pub(crate) struct StolenMaterial {
    keys: KeyRegistry,
    roots: BTreeMap<KeyId, Der>,
    /// The signer and the certificate of each cross-signature of a root.
    cross_certs: BTreeMap<KeyId, Vec<(KeyId, Der)>>,
    /// The time from which all CA certificates are valid. It is in the future if a clock was ahead.
    valid_from: Timestamp,
    issuers: BTreeMap<KeyId, SeenIssuer>,
    /// The roots that were in the primary's trust bundle while each of its servers was a member.
    roots_of_servers: BTreeMap<NodeId, BTreeSet<KeyId>>,
    revoked_servers: BTreeSet<(Name, NodeId)>,
    /// Each revoked credential, with the index of the log entry that revoked it.
    revoked: BTreeMap<Credential, u64>,
    /// The log index of each `ca revoke --root`. The roots of a revoked server stay trusted until they are drained.
    revoked_roots: BTreeMap<KeyId, u64>,
    /// The last leaf that was forged with each key, and its expiry.
    forged: BTreeMap<Credential, (Der, Timestamp)>,
}

impl StolenMaterial {
    pub(crate) fn new(keys: KeyRegistry) -> Self {
        Self { keys, ..Self::default() }
    }

    /// Collects the certificates that a committed entry publishes, and steals the credentials that it revokes.
    pub(crate) fn observe(&mut self, datacenter: usize, applied: &AppliedEntry) {
        let state = &applied.after;
        let index = applied.index;
        let is_changed = |key| applied.before.modified(&key) != state.modified(&key);
        if is_changed(WatchKey::Revocations) {
            for revocation in state.revocation().revoked_leaves().all() {
                self.steal(Credential::Leaf(revocation.serial), index);
            }
        }

        let Some(own) =
            state.cluster().identity().filter(|_| datacenter == PRIMARY).map(|cluster| cluster.datacenter.clone())
        else {
            return;
        };
        let tables = [WatchKey::Roots(Ca::Mesh), WatchKey::Members, WatchKey::Issuers, WatchKey::RemoteIssuers];
        if tables.into_iter().any(is_changed) {
            self.collect_certificates(state, &own);
        }

        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            match (&proposal.command, outcome) {
                (Command::RevokeRoot { root, .. }, Outcome::Done) => {
                    self.steal(Credential::Root(*root), index);
                    self.revoked_roots.entry(*root).or_insert(index);
                }
                (Command::RevokeIssuer { issuer, .. }, Outcome::Done) => self.steal(Credential::Issuer(*issuer), index),
                (Command::ReportCompromise { datacenter, node, .. }, Outcome::Done) => {
                    self.revoked_servers.insert((datacenter.clone(), *node));
                }
                (Command::RevokeDatacenter { name, .. }, Outcome::Done) => {
                    let issuers = self.issuers.values().filter(|issuer| issuer.datacenter == *name);
                    self.revoked_servers.extend(issuers.map(|issuer| (name.clone(), issuer.node)));
                }
                _ => {}
            }
        }

        // A revoked server has access to new keys until it is removed, so this runs after every entry.
        for (datacenter, node) in self.revoked_servers.clone() {
            let issuers =
                self.issuers.iter().filter(|(_, issuer)| issuer.datacenter == datacenter && issuer.node == node);
            let roots = self.roots_of_servers.get(&node).into_iter().flatten().filter(|_| datacenter == own);
            let keys = issuers.map(|(id, _)| Credential::Issuer(*id)).chain(roots.copied().map(Credential::Root));
            for key in Vec::from_iter(keys) {
                self.steal(key, index);
            }
        }
    }

    fn steal(&mut self, credential: Credential, index: u64) {
        self.revoked.entry(credential).or_insert(index);
    }

    fn collect_certificates(&mut self, state: &State, own: &Name) {
        for root in state.roots().mesh().bundle() {
            let id = root.material.id;
            self.roots.insert(id, root.material.certificate.clone());
            self.valid_from = self.valid_from.max(root.material.not_before);

            if let Some(cross_cert) = &root.cross_cert {
                let known = self.cross_certs.entry(id).or_default();
                let signed = &cross_cert.certificate;
                if known.iter().all(|(_, certificate)| certificate != signed) {
                    known.push((cross_cert.signed_by, signed.clone()));
                }
                self.valid_from = self.valid_from.max(cross_cert.not_before);
            }

            for member in state.cluster().members() {
                self.roots_of_servers.entry(member.node).or_default().insert(id);
            }
        }

        let local =
            state.issuance().issuers().map(|issuer| (issuer.id, own, issuer.node, issuer.root, &issuer.certificate));
        let remote = state
            .issuance()
            .remote_issuers()
            .map(|issuer| (issuer.id, &issuer.datacenter, issuer.node, issuer.root, &issuer.certificate));
        for (id, datacenter, node, root, certificate) in local.chain(remote) {
            let datacenter = datacenter.clone();
            let certificate = certificate.clone();
            self.issuers.insert(id, SeenIssuer { datacenter, node, root, certificate });
        }
    }

    pub(crate) fn root_revoked_at(&self, root: &KeyId) -> Option<u64> {
        self.revoked_roots.get(root).copied()
    }

    /// Returns the stolen credentials.
    pub(crate) fn credentials(&self) -> Vec<Credential> {
        self.revoked.keys().copied().collect()
    }

    /// Returns the root and issuer keys that the primary had revoked at a log index.
    pub(crate) fn keys_revoked_at(&self, index: u64) -> Vec<Credential> {
        let keys =
            self.revoked.iter().filter(|(credential, at)| !matches!(credential, Credential::Leaf(_)) && **at <= index);
        keys.map(|(credential, _)| *credential).collect()
    }

    /// Returns a leaf that is signed with the key of a CA certificate, or `None` if that certificate has expired.
    fn forge(&mut self, credential: Credential, certificate: &Der, id: &SpiffeId, now: Timestamp) -> Option<Der> {
        if let Some((leaf, _)) = self.forged.get(&credential).filter(|(_, not_after)| now < *not_after) {
            return Some(leaf.clone());
        }

        let facts = CertificateFacts::read(certificate.as_bytes()).expect("failed to parse a CA certificate");
        let signer = self.keys.signer(&facts.public_key.id).expect("failed to find the stolen CA key");
        let datacenter = id.datacenter().expect("the service's SPIFFE ID has no datacenter").clone();
        let disguised = with_false_key_identifier(certificate, &facts.key_identifier);
        let issuer = LeafIssuer::new(disguised, &facts, Arc::clone(&signer), id.trust_domain.clone(), datacenter);

        let csr = VerifiedCsr::for_local_key(&*signer, Identity::Spiffe(id.clone()));
        let serial = Serial::from_random(facts.public_key.id.0);
        let profile = LeafProfile { csr: &csr, serial, now, clocks: now, ttl: FORGED_TTL };
        let leaf = issuer.expect("failed to load the stolen CA key with its certificate").sign(&profile).ok()?;

        self.forged.insert(credential, (leaf.der.clone(), leaf.facts.not_after));
        Some(leaf.der)
    }

    /// Extends `chain`, which ends below `root`, with every sequence of cross-signed certificates.
    fn extend_chain(&self, chain: Vec<Der>, root: &KeyId) -> Vec<Vec<Der>> {
        let unused =
            self.cross_certs.get(root).into_iter().flatten().filter(|(_, certificate)| !chain.contains(certificate));
        let longer = unused.filter(|_| chain.len() < INTERMEDIATES_MAX).flat_map(|(signer, certificate)| {
            self.extend_chain([chain.as_slice(), std::slice::from_ref(certificate)].concat(), signer)
        });
        let longer = Vec::from_iter(longer);
        if longer.is_empty() { vec![chain] } else { longer }
    }
}

/// Changes a CA certificate's key identifier, which forged leaves copy. The true identifier would reveal the revoked
/// key, so `authorize` would reject those leaves without checking their chains.
fn with_false_key_identifier(certificate: &Der, identifier: &[u8]) -> Der {
    let original = certificate.as_bytes();
    let mut changed = original.to_vec();

    for (offset, window) in original.windows(identifier.len()).enumerate() {
        if window == identifier {
            changed[offset] ^= 1;
        }
    }

    Der::from(changed.as_slice())
}

impl WorkloadRecord {
    /// Returns the leaf and chains that the attacker can present for a stolen credential. Returns `None` while a
    /// required certificate is outside its validity period, because a rejection would then not test the revocation.
    pub(crate) fn presentation(&mut self, credential: Credential, now: Timestamp) -> Option<Presentation> {
        let name = |text| Name::parse("name", text).expect("a name in the forged SPIFFE ID is invalid");
        let id = SpiffeId::service(self.trust_domain.clone()?, name("dc1"), name("service-0"));
        let stolen = &mut self.stolen;

        let (root, certificate) = match credential {
            Credential::Root(root) => (root, stolen.roots.get(&root)?.clone()),
            Credential::Issuer(issuer) => {
                stolen.issuers.get(&issuer).map(|seen| (seen.root, seen.certificate.clone()))?
            }
            Credential::Leaf(serial) => {
                let issuer = self.leaves.get(&serial)?.chain.first()?;
                stolen
                    .issuers
                    .values()
                    .find(|seen| seen.certificate == *issuer)
                    .map(|seen| (seen.root, issuer.clone()))?
            }
        };
        let leaf = match credential {
            Credential::Leaf(serial) => self.leaves.get(&serial)?.certificate.clone(),
            _ => stolen.forge(credential, &certificate, &id, now)?,
        };

        let presentation = Presentation { leaf, root, chains: stolen.extend_chain(vec![certificate], &root) };
        let is_valid = stolen.valid_from <= now && presentation.verifies(&[stolen.roots.get(&root)?], now);
        is_valid.then_some(presentation)
    }
}
