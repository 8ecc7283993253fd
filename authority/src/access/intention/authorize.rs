//! Authorizes a connection like Consul's `authorize` endpoint, and adds the certificate checks that Consul omits.
//! Servers and agents use the same pure function.

use std::collections::BTreeMap;

use super::{ClientId, Decider, DefaultPolicy, Intention, Request, Source, Target, decide};
use crate::{
    id::{KeyId, Serial},
    key::Der,
    revocation::{Revocation, RevokedIssuer, RevokedIssuers},
    spiffe::{SpiffeId, SpiffePath, SpiffeUri, TrustDomain},
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::{Usage, certified_root_id, verify_path_with_cache},
        signature_cache::SignatureCache,
        svid::{SvidError, verify_svid_with_cache},
    },
};

/// A connection to authorize.
#[derive(Clone, Copy, Debug)]
pub struct Connection<'a> {
    pub target: Target<'a>,
    /// The identity in the client's certificate.
    pub client: &'a ClientId,
    /// The serial number of the client's certificate.
    pub serial: Option<Serial>,
    /// The client's certificate, if the caller supplied it.
    pub certificate: Option<&'a PresentedCertificate>,
    /// The HTTP request, if the caller supplied one. L7 intentions deny a connection that has no request.
    pub request: Option<&'a Request>,
}

/// A client's certificate chain, as forwarded by the caller.
#[derive(Clone, Debug)]
pub struct PresentedCertificate {
    pub der: Der,
    /// The parsed fields of the certificate.
    pub facts: CertificateFacts,
    /// The intermediate certificates that the client presented.
    pub intermediates: Vec<Der>,
    /// Whether the client is known to have presented no further certificates. If not, an empty list of intermediates
    /// may mean that the proxy omitted the chain.
    pub is_whole_chain: bool,
}

/// The local state that an authorization decision needs.
#[derive(Clone, Copy, Debug)]
pub struct AuthorizationContext<'a> {
    /// The local trust domain.
    pub trust_domain: &'a TrustDomain,
    /// The policy that applies if no intention matches.
    pub default: DefaultPolicy,
    /// The revocation for the client certificate's serial number, if there is one.
    pub revocation: Option<&'a Revocation>,
    /// The revoked issuers whose roots are still trusted.
    pub revoked_issuers: &'a RevokedIssuers,
    /// The revoked roots and the withdrawn issuers, with their expiry times. A path through one of them is rejected.
    pub revoked_keys: &'a BTreeMap<KeyId, Timestamp>,
    /// Whether a local leaf without a chain must verify through `issuers`, because TLS verifiers accept a revoked key.
    pub requires_known_issuer: bool,
    /// The namespace of the client or the target, if that namespace has been deleted.
    pub deleted_namespace: Option<&'a str>,
    /// The roots of the client's trust domain, to which a presented chain must lead. A client from another trust domain
    /// is denied if this is empty.
    pub roots: &'a [Der],
    /// Locally known issuers, used to complete the chain of a client that presents only its leaf.
    pub issuers: &'a [Der],
    pub signatures: &'a SignatureCache,
    pub now: Timestamp,
}

/// The basis of an authorization decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecisionBasis {
    /// The client is from another trust domain that is not federated, or no intention names this foreign client.
    TrustDomain,
    /// The client's leaf is revoked.
    Revoked,
    /// A revoked issuer signed the client's leaf, or that cannot be ruled out.
    RevokedIssuer,
    /// The client's certificate does not match the claimed identity or serial number, or is not currently valid.
    Certificate,
    /// The client's or the target's namespace has been deleted.
    Namespace,
    /// The client's identity is not a service.
    NoService,
    /// An L4 (connection-level) intention matched.
    L4Intention,
    /// An L7 (request-level) intention matched.
    L7Intention,
    /// No intention matched, so the default policy applied.
    Default,
}

impl DecisionBasis {
    /// Returns a stable, machine-readable name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TrustDomain => "trust_domain",
            Self::Revoked => "revoked",
            Self::RevokedIssuer => "revoked_issuer",
            Self::Certificate => "certificate",
            Self::Namespace => "namespace",
            Self::NoService => "no_service",
            Self::L4Intention => "l4_intention",
            Self::L7Intention => "l7_intention",
            Self::Default => "default",
        }
    }
}

/// The result of authorizing a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizationResult {
    pub is_allowed: bool,
    pub basis: DecisionBasis,
    /// A human-readable reason, in Consul's wording where Consul has one.
    pub reason: String,
}

/// Decides whether a connection is allowed. `intentions` must include all intentions that match the client and the
/// target, in any order.
pub fn authorize<'a>(
    intentions: impl IntoIterator<Item = &'a Intention>,
    connection: &Connection<'_>,
    context: &AuthorizationContext<'_>,
) -> AuthorizationResult {
    if let Some((basis, reason)) = denial_before_intentions(connection, context) {
        return AuthorizationResult { is_allowed: false, basis, reason };
    }

    let Some(source) = connection.client.source() else { return unnamed_client(connection.client) };
    let decision = decide(intentions, &source, connection.target, connection.request, context.default);
    if matches!((&source, &decision.decider), (Source::FullId(_), Decider::Default(_))) {
        return unnamed_client(connection.client);
    }

    let basis = match decision.decider {
        Decider::L4(_) => DecisionBasis::L4Intention,
        Decider::L7(..) => DecisionBasis::L7Intention,
        Decider::Default(_) => DecisionBasis::Default,
    };
    AuthorizationResult { is_allowed: decision.is_allowed, basis, reason: decision.decider.to_string() }
}

/// Denies a client that is not a local service and that no intention names.
fn unnamed_client(client: &ClientId) -> AuthorizationResult {
    let (basis, reason) = match client {
        ClientId::Local(id) => (DecisionBasis::NoService, no_service(id)),
        ClientId::Foreign(id) => (
            DecisionBasis::TrustDomain,
            format!(
                "the client's certificate is from trust domain {}, and no intention has {id} as its source",
                id.trust_domain()
            ),
        ),
    };
    AuthorizationResult { is_allowed: false, basis, reason }
}

/// Returns the reason for denying a client whose trust domain has no trusted roots.
pub fn not_federated(client: &SpiffeUri, ours: &TrustDomain) -> String {
    let theirs = client.trust_domain();
    format!(
        "the client's certificate is from trust domain {theirs}, but the local trust domain is {ours}, and no root \
         of {theirs} is trusted (see `carrack bundle list`)"
    )
}

fn no_service(client: &SpiffeId) -> String {
    let is_account = matches!(client.path, SpiffePath::Account { .. });
    let hint = if is_account {
        "; a service account can connect only if an intention with its full SPIFFE ID allows it"
    } else {
        ""
    };
    format!("the identity in the client's certificate is not a service: {client}{hint}")
}

/// Returns the reason to deny the client regardless of intentions, if there is one.
fn denial_before_intentions(
    connection: &Connection<'_>,
    context: &AuthorizationContext<'_>,
) -> Option<(DecisionBasis, String)> {
    if let ClientId::Foreign(id) = connection.client
        && context.roots.is_empty()
    {
        return Some((DecisionBasis::TrustDomain, not_federated(id, context.trust_domain)));
    }

    if let Some(namespace) = context.deleted_namespace {
        return Some((DecisionBasis::Namespace, format!("the namespace `{namespace}` has been deleted")));
    }

    // Serial numbers are unique only within the local trust domain.
    if let (Some(revocation), ClientId::Local(_)) = (context.revocation, connection.client) {
        let suffix = reason_suffix(&revocation.reason);
        let reason = format!("the client's certificate {} is revoked{suffix}", revocation.serial);
        return Some((DecisionBasis::Revoked, reason));
    }

    // This applies to foreign clients too: the key of a revoked issuer can sign a certificate with any name.
    let Some(presented) = connection.certificate else {
        let detail =
            "without ClientCert, carrack cannot verify that a different issuer signed the client's certificate";
        let issuer = context.revoked_issuers.all().next()?;
        return Some((DecisionBasis::RevokedIssuer, revoked_issuer_message(issuer, detail)));
    };

    if let Some(reason) = certificate_error(connection, &presented.facts, context.now) {
        return Some((DecisionBasis::Certificate, reason));
    }

    withdrawn_issuer_error(connection.client, presented, context)
        .or_else(|| chain_error(connection.client, presented, context))
}

/// The key of a withdrawn issuer is not compromised, so the leaf's authority key identifier is reliable.
fn withdrawn_issuer_error(
    client: &ClientId,
    presented: &PresentedCertificate,
    context: &AuthorizationContext<'_>,
) -> Option<(DecisionBasis, String)> {
    let issuer = presented.facts.authority_key_id?;
    let is_withdrawn = matches!(client, ClientId::Local(_)) && context.revoked_keys.contains_key(&issuer);

    is_withdrawn.then(|| {
        (DecisionBasis::RevokedIssuer, format!("the issuer {issuer} of the client's certificate is withdrawn"))
    })
}

fn reason_suffix(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}

fn revoked_issuer_message(RevokedIssuer { issuer, reason, .. }: &RevokedIssuer, detail: &str) -> String {
    format!("the issuer {issuer} is revoked{}; {detail}", reason_suffix(reason))
}

/// Verifies the presented chain, and returns the reason if it is not acceptable. A leaf without a chain is verified
/// only while TLS verifiers accept a revoked issuer or root.
///
/// Only signatures are trusted. The issuer fields of a certificate prove nothing, because an attacker with a revoked
/// issuer's key can forge them.
fn chain_error(
    client: &ClientId,
    presented: &PresentedCertificate,
    context: &AuthorizationContext<'_>,
) -> Option<(DecisionBasis, String)> {
    let is_local = matches!(client, ClientId::Local(_));
    let first_revoked_issuer = context.revoked_issuers.all().next();

    // A federated trust domain's root may sign leaves directly. Local leaves are always signed by an issuer.
    let has_chain = !presented.intermediates.is_empty() || (presented.is_whole_chain && !is_local);
    let is_checked = has_chain || first_revoked_issuer.is_some() || (is_local && context.requires_known_issuer);
    if !is_checked {
        return None;
    }

    let all: Vec<&Der> = presented.intermediates.iter().chain(context.issuers).collect();
    let unrevoked: Vec<&Der> = all.iter().copied().filter(|ca| revoked_ca_error(ca, context).is_none()).collect();
    let error = verify_client_chain(client, presented, &unrevoked, context).err()?;

    let revoked = all.iter().find_map(|ca| revoked_ca_error(ca, context));
    if revoked.is_some() && verify_client_chain(client, presented, &all, context).is_ok() {
        return revoked;
    }

    if has_chain {
        let reason = format!("ClientCert does not chain to a root of its trust domain: {error}");
        return Some((DecisionBasis::Certificate, reason));
    }

    let advice = "ClientCert contains only the leaf, so carrack cannot verify that a different issuer signed it: pass \
                  the client's full certificate chain";
    Some(match first_revoked_issuer {
        Some(issuer) => (DecisionBasis::RevokedIssuer, revoked_issuer_message(issuer, advice)),
        None => (DecisionBasis::Certificate, format!("a cross-signed root is revoked with all its issuers; {advice}")),
    })
}

/// Returns the reason to reject a path through this CA certificate, if it certifies a revoked issuer or root.
fn revoked_ca_error(ca: &Der, context: &AuthorizationContext<'_>) -> Option<(DecisionBasis, String)> {
    let facts = CertificateFacts::read(ca.as_bytes()).ok()?;

    if let Some(issuer) = context.revoked_issuers.find(&facts.public_key.id) {
        let reason = revoked_issuer_message(issuer, "the revoked issuer signed the client's certificate");
        return Some((DecisionBasis::RevokedIssuer, reason));
    }

    let root = Some(certified_root_id(&facts)).filter(|root| context.revoked_keys.contains_key(root))?;
    Some((
        DecisionBasis::Certificate,
        format!("the root {root} is revoked; the client's certificate was issued under it"),
    ))
}

fn verify_client_chain(
    client: &ClientId,
    presented: &PresentedCertificate,
    intermediates: &[&Der],
    context: &AuthorizationContext<'_>,
) -> Result<(), SvidError> {
    if matches!(client, ClientId::Foreign(_)) {
        let chain = [&[&presented.der], intermediates].concat();
        let roots = |_: &TrustDomain| context.roots.to_vec();
        return verify_svid_with_cache(&chain, roots, context.now, Usage::Client, context.signatures).map(drop);
    }

    let intermediates: Vec<&[u8]> = intermediates.iter().map(|der| der.as_bytes()).collect();
    let roots: Vec<&[u8]> = context.roots.iter().map(Der::as_bytes).collect();
    verify_path_with_cache(
        presented.der.as_bytes(),
        &intermediates,
        &roots,
        context.now,
        Usage::Client,
        context.signatures,
    )
    .map(drop)
    .map_err(SvidError::from)
}

/// Checks the presented certificate's identity, serial number and validity period. Returns the reason if one of them is
/// wrong.
fn certificate_error(connection: &Connection<'_>, facts: &CertificateFacts, now: Timestamp) -> Option<String> {
    let client = connection.client;
    if facts.uris != [client.to_string()] {
        return Some(format!("ClientCert does not have {client} as its only URI SAN"));
    }

    if connection.serial.is_some_and(|serial| serial != facts.serial) {
        return Some(format!(
            "ClientCert has the serial number {}, which does not match ClientCertSerial",
            facts.serial
        ));
    }

    if now < facts.not_before || now > facts.not_after {
        let from = facts.not_before;
        let to = facts.not_after;
        return Some(format!("the client's certificate is valid from {from} to {to}, but the current time is {now}"));
    }

    None
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, LazyLock};

    use super::*;
    use crate::spiffe::Name;
    use crate::{
        access::intention::{Action, Effect, Party},
        id::Revision,
        key::Signer as _,
        x509::{
            SignedCertificate,
            testing::{
                self, TestSigner, authority, leaf_issuer, make_issuer, make_leaf, make_root, service, trust_domain,
            },
        },
    };

    /// All tests share the cache, so each denial also holds for a chain whose signatures are cached.
    static SIGNATURES: LazyLock<SignatureCache> = LazyLock::new(SignatureCache::default);
    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn name(text: &str) -> Name {
        Name::parse("name", text).unwrap()
    }

    fn allow(source: &str, destination: &str) -> Intention {
        let party = |text: &str| Party::parse("party", text).unwrap();
        Intention {
            destination: party(destination),
            source: party(source),
            effect: Effect::Action(Action::Allow),
            jwt: None,
            description: String::new(),
            meta: BTreeMap::new(),
            legacy_id: None,
            created_at: NOW,
            updated_at: NOW,
            created: Revision(1),
            modified: Revision(1),
        }
    }

    fn authorize_client(client: &str, revocation: Option<&Revocation>) -> AuthorizationResult {
        let target = name("db");
        let client = ClientId::parse(client, &trust_domain()).unwrap();
        let connection = Connection {
            target: Target::from(&target),
            client: &client,
            serial: None,
            certificate: None,
            request: None,
        };

        let trust_domain = "example.org".parse().unwrap();
        let default = DefaultPolicy::Acl(Action::Deny);
        let revoked_issuers = RevokedIssuers::default();
        let context = AuthorizationContext {
            trust_domain: &trust_domain,
            default,
            revocation,
            revoked_issuers: &revoked_issuers,
            revoked_keys: &BTreeMap::new(),
            requires_known_issuer: false,
            deleted_namespace: None,
            roots: &[],
            issuers: &[],
            signatures: &SIGNATURES,
            now: NOW,
        };

        authorize([&allow("web", "db")], &connection, &context)
    }

    /// A mesh with one revoked issuer and one valid issuer.
    struct TestMesh {
        root: SignedCertificate,
        good: (SignedCertificate, Arc<TestSigner>),
        revoked: (SignedCertificate, Arc<TestSigner>),
    }

    impl TestMesh {
        fn new() -> Self {
            let signers = [1, 2, 3].map(|seed| Arc::new(TestSigner::seeded(seed)));
            let [root_signer, good, revoked] = signers;
            let root = make_root(&*root_signer);
            let ca = authority(&root, root_signer);
            let good_issuer = make_issuer(&ca, &*good);
            let revoked_issuer = make_issuer(&ca, &*revoked);
            Self { root, good: (good_issuer, good), revoked: (revoked_issuer, revoked) }
        }

        fn leaf(&self, (issuer, signer): &(SignedCertificate, Arc<TestSigner>)) -> Der {
            make_leaf(&leaf_issuer(&self.root, issuer, signer.clone()), &TestSigner::seeded(4), &service("web")).der
        }

        /// Returns a leaf that is signed by the revoked issuer but claims to be from the valid one.
        fn forged(&self) -> Der {
            let mut der = self.leaf(&self.revoked).as_bytes().to_vec();
            let id = |(issuer, _): &(SignedCertificate, Arc<TestSigner>)| issuer.facts.public_key.id.0;
            let from = id(&self.revoked);
            let to = id(&self.good);
            let at = der.windows(20).position(|bytes| bytes == from).unwrap();
            der[at..at + 20].copy_from_slice(&to);

            // An Ed25519 certificate ends with 7 bytes of algorithm identifier, 3 bytes of signature header and a
            // 64-byte signature.
            let tbs_start = 4;
            let tbs_end = der.len() - 74;
            let signature = self.revoked.1.sign(&der[tbs_start..tbs_end]).unwrap();
            der.truncate(tbs_end + 10);
            der.extend(signature);
            Der::from(der)
        }

        /// Authorizes a client that presents the given certificates, and returns the basis of the decision.
        fn authorize_client(
            &self,
            leaf: Der,
            intermediates: &[&SignedCertificate],
            is_revoked: bool,
            issuers: &[Der],
        ) -> (bool, DecisionBasis) {
            let facts = CertificateFacts::read(leaf.as_bytes()).unwrap();
            let intermediates = intermediates.iter().map(|certificate| certificate.der.clone()).collect();
            let target = name("db");
            let client = ClientId::parse(&facts.uris[0], &trust_domain()).unwrap();
            let presented = PresentedCertificate { der: leaf, facts, intermediates, is_whole_chain: false };
            let connection = Connection {
                target: Target::from(&target),
                client: &client,
                serial: None,
                certificate: Some(&presented),
                request: None,
            };

            let revoked = is_revoked.then(|| RevokedIssuer {
                issuer: self.revoked.0.facts.public_key.id,
                root: self.root.facts.public_key.id,
                until: testing::NOW,
                reason: "lost machine".into(),
                revoked_at: testing::NOW,
            });
            let context = AuthorizationContext {
                trust_domain: &trust_domain(),
                default: DefaultPolicy::Acl(Action::Deny),
                revocation: None,
                revoked_issuers: &revoked.into_iter().collect(),
                revoked_keys: &BTreeMap::new(),
                requires_known_issuer: is_revoked,
                deleted_namespace: None,
                roots: std::slice::from_ref(&self.root.der),
                issuers,
                signatures: &SIGNATURES,
                now: testing::NOW,
            };

            let result = authorize([&allow("web", "db")], &connection, &context);
            (result.is_allowed, result.basis)
        }
    }

    #[test]
    fn issuer_is_identified_by_signature_and_not_by_authority_key_id() {
        let mesh = TestMesh::new();
        let good = &mesh.good.0;
        let revoked = &mesh.revoked.0;
        let allowed = (true, DecisionBasis::L4Intention);
        let refused = (false, DecisionBasis::RevokedIssuer);

        assert_eq!(mesh.authorize_client(mesh.leaf(&mesh.good), &[good], true, &[]), allowed);
        assert_eq!(mesh.authorize_client(mesh.leaf(&mesh.revoked), &[revoked], true, &[]), refused);
        assert_eq!(mesh.authorize_client(mesh.forged(), &[revoked], true, &[]), refused);
        assert_eq!(mesh.authorize_client(mesh.forged(), &[good, revoked], true, &[]), refused);
        assert_eq!(
            mesh.authorize_client(mesh.leaf(&mesh.revoked), &[revoked], false, &[]),
            allowed,
            "the issuer is not revoked yet"
        );
    }

    #[test]
    fn leaf_without_a_chain_needs_a_known_issuer_while_any_issuer_is_revoked() {
        let mesh = TestMesh::new();
        let context = [mesh.good.0.der.clone()];
        let refused = (false, DecisionBasis::RevokedIssuer);

        assert_eq!(
            mesh.authorize_client(mesh.leaf(&mesh.good), &[], true, &context),
            (true, DecisionBasis::L4Intention)
        );
        assert_eq!(mesh.authorize_client(mesh.leaf(&mesh.good), &[], true, &[]), refused);
        assert_eq!(mesh.authorize_client(mesh.forged(), &[], true, &context), refused);
        assert_eq!(
            mesh.authorize_client(mesh.forged(), &[], false, &[]),
            (true, DecisionBasis::L4Intention),
            "the issuer is not checked while none is revoked"
        );
    }

    #[test]
    fn chain_that_does_not_reach_a_root_is_rejected() {
        let mesh = TestMesh::new();
        let presented = mesh.authorize_client(mesh.leaf(&mesh.revoked), &[&mesh.good.0], false, &[]);
        assert_eq!(presented, (false, DecisionBasis::Certificate));
    }

    #[test]
    fn intention_or_default_policy_decides_with_consul_wording() {
        let allowed = authorize_client("spiffe://example.org/ns/default/dc/dc1/svc/web", None);
        let reason = "Matched L4 intention: default/web => default/db (Precedence: 9, Action: ALLOW)";
        assert_eq!((allowed.is_allowed, allowed.reason.as_str()), (true, reason));
        assert_eq!(allowed.basis, DecisionBasis::L4Intention);

        let denied = authorize_client("spiffe://example.org/ns/default/dc/dc1/svc/other", None);
        assert_eq!(denied.basis, DecisionBasis::Default);
        assert_eq!((denied.is_allowed, denied.reason.as_str()), (false, "Default behavior configured by ACLs"));
    }

    #[test]
    fn service_account_is_allowed_only_by_an_intention_with_its_full_id() {
        let id = "spiffe://example.org/ns/shop/sa/web";
        let authorize_client = |source: &str, client: &str, default: Action| {
            let target = name("db");
            let client = ClientId::parse(client, &trust_domain()).unwrap();
            let connection = Connection {
                target: Target::from(&target),
                client: &client,
                serial: None,
                certificate: None,
                request: None,
            };
            let trust_domain = "example.org".parse().unwrap();
            let revoked_issuers = RevokedIssuers::default();
            let context = AuthorizationContext {
                trust_domain: &trust_domain,
                default: DefaultPolicy::Acl(default),
                revocation: None,
                revoked_issuers: &revoked_issuers,
                revoked_keys: &BTreeMap::new(),
                requires_known_issuer: false,
                deleted_namespace: None,
                roots: &[],
                issuers: &[],
                signatures: &SIGNATURES,
                now: NOW,
            };
            authorize([&allow(source, "db")], &connection, &context)
        };

        let allowed = authorize_client(id, id, Action::Deny);
        let reason = format!("Matched L4 intention: {id} => default/db (Precedence: 9, Action: ALLOW)");
        assert_eq!((allowed.is_allowed, allowed.basis, allowed.reason), (true, DecisionBasis::L4Intention, reason));

        for (source, client) in [("*", id), ("web", id), (id, "spiffe://example.org/ns/shop/sa/api")] {
            let denied = authorize_client(source, client, Action::Allow);
            assert_eq!((denied.is_allowed, denied.basis), (false, DecisionBasis::NoService), "{source} {client}");
            assert!(denied.reason.ends_with("an intention with its full SPIFFE ID allows it"), "{}", denied.reason);
        }

        assert!(authorize_client(id, "spiffe://example.org/ns/default/dc/dc1/svc/web", Action::Allow).is_allowed);
    }

    #[test]
    fn foreign_non_service_and_revoked_clients_are_denied_despite_an_allow_intention() {
        let foreign = authorize_client("spiffe://evil.org/ns/default/dc/dc1/svc/web", None);
        assert!(!foreign.is_allowed && foreign.reason.contains("trust domain evil.org"), "{}", foreign.reason);

        let agent = authorize_client("spiffe://example.org/agent/client/dc/dc1/id/web", None);
        assert!(!agent.is_allowed && agent.reason.contains("is not a service"), "{}", agent.reason);

        let revocation = Revocation {
            serial: Serial([7; 20]),
            until: NOW,
            reason: "lost laptop".into(),
            revoked_at: NOW,
            created: Revision(1),
            modified: Revision(1),
        };
        let revoked = authorize_client("spiffe://example.org/ns/default/dc/dc1/svc/web", Some(&revocation));
        assert!(!revoked.is_allowed && revoked.reason.ends_with("is revoked: lost laptop"), "{}", revoked.reason);

        let bases = [foreign.basis, agent.basis, revoked.basis];
        assert_eq!(bases, [DecisionBasis::TrustDomain, DecisionBasis::NoService, DecisionBasis::Revoked]);
    }
}
