//! Authorizes a connection like Consul's `authorize` endpoint, and adds the certificate checks that Consul omits.
//! Servers and agents use the same pure function.

use std::collections::BTreeMap;

use super::{ClientId, Decider, DefaultPolicy, Intention, Request, Source, decide};
use crate::{
    id::{KeyId, Serial},
    key::Der,
    revocation::{Revocation, RevokedIssuer, RevokedIssuers},
    spiffe::{Name, SpiffeId, SpiffePath, SpiffeUri, TrustDomain},
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::{Usage, certified_root_id, verify_path},
        svid::{SvidError, verify_svid},
    },
};

/// A connection to authorize.
#[derive(Clone, Copy, Debug)]
pub struct Connection<'a> {
    /// The destination service.
    pub target: &'a Name,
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
    asked: &Connection<'_>,
    known: &AuthorizationContext<'_>,
) -> AuthorizationResult {
    if let Some((ground, reason)) = denial_before_intentions(asked, known) {
        return AuthorizationResult { is_allowed: false, basis: ground, reason };
    }
    let Some(source) = asked.client.source() else { return unnamed_client(asked.client) };
    let decision = decide(intentions, &source, asked.target, asked.request, known.default);
    if matches!((&source, &decision.decider), (Source::FullId(_), Decider::Default(_))) {
        return unnamed_client(asked.client);
    }
    let ground = match decision.decider {
        Decider::L4(_) => DecisionBasis::L4Intention,
        Decider::L7(..) => DecisionBasis::L7Intention,
        Decider::Default(_) => DecisionBasis::Default,
    };
    AuthorizationResult { is_allowed: decision.is_allowed, basis: ground, reason: decision.decider.to_string() }
}

/// Denies a client that is not a local service and that no intention names.
fn unnamed_client(client: &ClientId) -> AuthorizationResult {
    let (ground, reason) = match client {
        ClientId::Local(id) => (DecisionBasis::NoService, no_service(id)),
        ClientId::Foreign(id) => (
            DecisionBasis::TrustDomain,
            format!(
                "the client's certificate is from trust domain {}, and no intention has {id} as its source",
                id.trust_domain()
            ),
        ),
    };
    AuthorizationResult { is_allowed: false, basis: ground, reason }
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
    let more = if is_account {
        "; a service account can connect only if an intention with its full SPIFFE ID allows it"
    } else {
        ""
    };
    format!("the identity in the client's certificate is not a service: {client}{more}")
}

/// Returns the reason to deny the client regardless of intentions, if there is one.
fn denial_before_intentions(
    asked: &Connection<'_>,
    known: &AuthorizationContext<'_>,
) -> Option<(DecisionBasis, String)> {
    if let ClientId::Foreign(id) = asked.client
        && known.roots.is_empty()
    {
        return Some((DecisionBasis::TrustDomain, not_federated(id, known.trust_domain)));
    }
    if let Some(namespace) = known.deleted_namespace {
        return Some((DecisionBasis::Namespace, format!("the namespace `{namespace}` has been deleted")));
    }
    // Serial numbers are unique only within the local trust domain.
    if let (Some(revocation), ClientId::Local(_)) = (known.revocation, asked.client) {
        let why = reason_suffix(&revocation.reason);
        let reason = format!("the client's certificate {} is revoked{why}", revocation.serial);
        return Some((DecisionBasis::Revoked, reason));
    }
    // This applies to foreign clients too: the key of a revoked issuer can sign a certificate with any name.
    let Some(shown) = asked.certificate else {
        let how = "without ClientCert, carrack cannot verify that a different issuer signed the client's certificate";
        return known
            .revoked_issuers
            .all()
            .next()
            .map(|first| (DecisionBasis::RevokedIssuer, revoked_issuer_message(first, how)));
    };
    let wrong = certificate_error(asked, &shown.facts, known.now).map(|reason| (DecisionBasis::Certificate, reason));
    wrong
        .or_else(|| withdrawn_issuer_error(asked.client, shown, known))
        .or_else(|| chain_error(asked.client, shown, known))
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

fn revoked_issuer_message(RevokedIssuer { issuer, reason, .. }: &RevokedIssuer, how: &str) -> String {
    format!("the issuer {issuer} is revoked{}; {how}", reason_suffix(reason))
}

/// Verifies the presented chain, and returns the reason if it is not acceptable. A leaf without a chain is verified
/// only while TLS verifiers accept a revoked issuer or root.
///
/// Only signatures are trusted. The issuer fields of a certificate prove nothing, because an attacker with a revoked
/// issuer's key can forge them.
fn chain_error(
    client: &ClientId,
    shown: &PresentedCertificate,
    known: &AuthorizationContext<'_>,
) -> Option<(DecisionBasis, String)> {
    let is_local = matches!(client, ClientId::Local(_));
    let first_revoked_issuer = known.revoked_issuers.all().next();

    // A federated trust domain's root may sign leaves directly. Local leaves are always signed by an issuer.
    let has_chain = !shown.intermediates.is_empty() || (shown.is_whole_chain && !is_local);
    let is_checked = has_chain || first_revoked_issuer.is_some() || (is_local && known.requires_known_issuer);
    if !is_checked {
        return None;
    }

    let all: Vec<&Der> = shown.intermediates.iter().chain(known.issuers).collect();
    let unrevoked: Vec<&Der> = all.iter().copied().filter(|ca| revoked_ca_error(ca, known).is_none()).collect();
    let error = verify_client_chain(client, shown, &unrevoked, known).err()?;

    let revoked = all.iter().find_map(|ca| revoked_ca_error(ca, known));
    if revoked.is_some() && verify_client_chain(client, shown, &all, known).is_ok() {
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
fn revoked_ca_error(ca: &Der, known: &AuthorizationContext<'_>) -> Option<(DecisionBasis, String)> {
    let facts = CertificateFacts::read(ca.as_bytes()).ok()?;

    if let Some(issuer) = known.revoked_issuers.find(&facts.public_key.id) {
        let reason = revoked_issuer_message(issuer, "the revoked issuer signed the client's certificate");
        return Some((DecisionBasis::RevokedIssuer, reason));
    }

    let root = Some(certified_root_id(&facts)).filter(|root| known.revoked_keys.contains_key(root))?;
    Some((
        DecisionBasis::Certificate,
        format!("the root {root} is revoked; the client's certificate was issued under it"),
    ))
}

fn verify_client_chain(
    client: &ClientId,
    shown: &PresentedCertificate,
    above: &[&Der],
    known: &AuthorizationContext<'_>,
) -> Result<(), SvidError> {
    if matches!(client, ClientId::Foreign(_)) {
        let chain = [&[&shown.der], above].concat();
        return verify_svid(&chain, |_| known.roots.to_vec(), known.now, Usage::Client).map(drop);
    }
    let above: Vec<&[u8]> = above.iter().map(|der| der.as_bytes()).collect();
    let roots: Vec<&[u8]> = known.roots.iter().map(Der::as_bytes).collect();
    verify_path(shown.der.as_bytes(), &above, &roots, known.now, Usage::Client).map(drop).map_err(SvidError::from)
}

/// Checks the presented certificate's identity, serial number and validity period. Returns the reason if one of them is
/// wrong.
fn certificate_error(asked: &Connection<'_>, facts: &CertificateFacts, now: Timestamp) -> Option<String> {
    let client = asked.client;
    if facts.uris != [client.to_string()] {
        return Some(format!("ClientCert does not have {client} as its only URI SAN"));
    }
    if asked.serial.is_some_and(|serial| serial != facts.serial) {
        return Some(format!(
            "ClientCert has the serial number {}, which does not match ClientCertSerial",
            facts.serial
        ));
    }
    if now < facts.not_before || now > facts.not_after {
        let (from, to) = (facts.not_before, facts.not_after);
        return Some(format!("the client's certificate is valid from {from} to {to}, but the current time is {now}"));
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        id::Revision,
        intention::{Action, Effect, Party},
        key::Signer as _,
        x509::{
            SignedCertificate,
            testing::{
                self, TestSigner, authority, leaf_issuer, make_issuer, make_leaf, make_root, service, trust_domain,
            },
        },
    };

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

    fn ask(client: &str, revocation: Option<&Revocation>) -> AuthorizationResult {
        let (target, client) = (name("db"), ClientId::parse(client, &trust_domain()).unwrap());
        let asked = Connection { target: &target, client: &client, serial: None, certificate: None, request: None };
        let trust_domain = "example.org".parse().unwrap();
        let default = DefaultPolicy::Acl(Action::Deny);
        let revoked_issuers = RevokedIssuers::default();
        let known = AuthorizationContext {
            trust_domain: &trust_domain,
            default,
            revocation,
            revoked_issuers: &revoked_issuers,
            revoked_keys: &BTreeMap::new(),
            requires_known_issuer: false,
            deleted_namespace: None,
            roots: &[],
            issuers: &[],
            now: NOW,
        };
        authorize([&allow("web", "db")], &asked, &known)
    }

    /// A mesh with one revoked issuer and one valid issuer.
    struct Issued {
        root: SignedCertificate,
        good: (SignedCertificate, Arc<TestSigner>),
        revoked: (SignedCertificate, Arc<TestSigner>),
    }

    impl Issued {
        fn new() -> Self {
            let signers = [1, 2, 3].map(|seed| Arc::new(TestSigner::seeded(seed)));
            let [of_root, good, revoked] = signers;
            let root = make_root(&*of_root);
            let ca = authority(&root, of_root);
            let (of_good, of_revoked) = (make_issuer(&ca, &*good), make_issuer(&ca, &*revoked));
            Self { root, good: (of_good, good), revoked: (of_revoked, revoked) }
        }

        fn leaf(&self, (issuer, signer): &(SignedCertificate, Arc<TestSigner>)) -> Der {
            make_leaf(&leaf_issuer(&self.root, issuer, signer.clone()), &TestSigner::seeded(4), &service("web")).der
        }

        /// Returns a leaf that is signed by the revoked issuer but claims to be from the valid one.
        fn forged(&self) -> Der {
            let mut der = self.leaf(&self.revoked).as_bytes().to_vec();
            let id = |(issuer, _): &(SignedCertificate, Arc<TestSigner>)| issuer.facts.public_key.id.0;
            let (from, to) = (id(&self.revoked), id(&self.good));
            let at = der.windows(20).position(|bytes| bytes == from).unwrap();
            der[at..at + 20].copy_from_slice(&to);
            // An Ed25519 certificate ends with 7 bytes of algorithm identifier, 3 bytes of signature header and a
            // 64-byte signature.
            let (begins, ends) = (4, der.len() - 74);
            let signature = self.revoked.1.sign(&der[begins..ends]).unwrap();
            der.truncate(ends + 10);
            der.extend(signature);
            Der::from(der)
        }

        /// Authorizes a client that presents the given certificates, and returns the basis of the decision.
        fn ask(
            &self,
            leaf: Der,
            above: &[&SignedCertificate],
            is_revoked: bool,
            issuers: &[Der],
        ) -> (bool, DecisionBasis) {
            let facts = CertificateFacts::read(leaf.as_bytes()).unwrap();
            let above = above.iter().map(|certificate| certificate.der.clone()).collect();
            let (target, client) = (name("db"), ClientId::parse(&facts.uris[0], &trust_domain()).unwrap());
            let shown = PresentedCertificate { der: leaf, facts, intermediates: above, is_whole_chain: false };
            let asked =
                Connection { target: &target, client: &client, serial: None, certificate: Some(&shown), request: None };
            let revoked = is_revoked.then(|| RevokedIssuer {
                issuer: self.revoked.0.facts.public_key.id,
                root: self.root.facts.public_key.id,
                until: testing::NOW,
                reason: "lost machine".into(),
                revoked_at: testing::NOW,
            });
            let known = AuthorizationContext {
                trust_domain: &trust_domain(),
                default: DefaultPolicy::Acl(Action::Deny),
                revocation: None,
                revoked_issuers: &revoked.into_iter().collect(),
                revoked_keys: &BTreeMap::new(),
                requires_known_issuer: is_revoked,
                deleted_namespace: None,
                roots: std::slice::from_ref(&self.root.der),
                issuers,
                now: testing::NOW,
            };
            let answered = authorize([&allow("web", "db")], &asked, &known);
            (answered.is_allowed, answered.basis)
        }
    }

    #[test]
    fn the_signatures_show_who_issued_a_leaf_and_not_what_it_says() {
        let mesh = Issued::new();
        let (good, revoked) = (&mesh.good.0, &mesh.revoked.0);
        let (allowed, refused) = ((true, DecisionBasis::L4Intention), (false, DecisionBasis::RevokedIssuer));
        assert_eq!(mesh.ask(mesh.leaf(&mesh.good), &[good], true, &[]), allowed);
        assert_eq!(mesh.ask(mesh.leaf(&mesh.revoked), &[revoked], true, &[]), refused);
        assert_eq!(mesh.ask(mesh.forged(), &[revoked], true, &[]), refused);
        assert_eq!(mesh.ask(mesh.forged(), &[good, revoked], true, &[]), refused);
        assert_eq!(mesh.ask(mesh.leaf(&mesh.revoked), &[revoked], false, &[]), allowed, "before it was revoked");
    }

    #[test]
    fn a_leaf_that_is_shown_alone_is_of_an_issuer_that_is_known_here_while_one_is_revoked() {
        let mesh = Issued::new();
        let known = [mesh.good.0.der.clone()];
        let refused = (false, DecisionBasis::RevokedIssuer);
        assert_eq!(mesh.ask(mesh.leaf(&mesh.good), &[], true, &known), (true, DecisionBasis::L4Intention));
        assert_eq!(mesh.ask(mesh.leaf(&mesh.good), &[], true, &[]), refused);
        assert_eq!(mesh.ask(mesh.forged(), &[], true, &known), refused);
        assert_eq!(
            mesh.ask(mesh.forged(), &[], false, &[]),
            (true, DecisionBasis::L4Intention),
            "nothing is compared then"
        );
    }

    #[test]
    fn a_chain_that_leads_nowhere_is_refused() {
        let mesh = Issued::new();
        let shown = mesh.ask(mesh.leaf(&mesh.revoked), &[&mesh.good.0], false, &[]);
        assert_eq!(shown, (false, DecisionBasis::Certificate));
    }

    #[test]
    fn an_intention_decides_in_consuls_words_and_without_one_the_default() {
        let allowed = ask("spiffe://example.org/ns/default/dc/dc1/svc/web", None);
        let reason = "Matched L4 intention: default/web => default/db (Precedence: 9, Action: ALLOW)";
        assert_eq!((allowed.is_allowed, allowed.reason.as_str()), (true, reason));
        assert_eq!(allowed.basis, DecisionBasis::L4Intention);
        let denied = ask("spiffe://example.org/ns/default/dc/dc1/svc/other", None);
        assert_eq!(denied.basis, DecisionBasis::Default);
        assert_eq!((denied.is_allowed, denied.reason.as_str()), (false, "Default behavior configured by ACLs"));
    }

    #[test]
    fn a_service_account_reaches_what_an_intention_with_its_full_id_allows_and_nothing_by_default() {
        let id = "spiffe://example.org/ns/shop/sa/web";
        let ask = |source: &str, client: &str, default: Action| {
            let (target, client) = (name("db"), ClientId::parse(client, &trust_domain()).unwrap());
            let asked = Connection { target: &target, client: &client, serial: None, certificate: None, request: None };
            let (trust_domain, revoked_issuers) = ("example.org".parse().unwrap(), RevokedIssuers::default());
            let known = AuthorizationContext {
                trust_domain: &trust_domain,
                default: DefaultPolicy::Acl(default),
                revocation: None,
                revoked_issuers: &revoked_issuers,
                revoked_keys: &BTreeMap::new(),
                requires_known_issuer: false,
                deleted_namespace: None,
                roots: &[],
                issuers: &[],
                now: NOW,
            };
            authorize([&allow(source, "db")], &asked, &known)
        };
        let allowed = ask(id, id, Action::Deny);
        let reason = format!("Matched L4 intention: {id} => default/db (Precedence: 9, Action: ALLOW)");
        assert_eq!((allowed.is_allowed, allowed.basis, allowed.reason), (true, DecisionBasis::L4Intention, reason));
        for (source, client) in [("*", id), ("web", id), (id, "spiffe://example.org/ns/shop/sa/api")] {
            let denied = ask(source, client, Action::Allow);
            assert_eq!((denied.is_allowed, denied.basis), (false, DecisionBasis::NoService), "{source} {client}");
            assert!(denied.reason.ends_with("an intention with its full SPIFFE ID allows it"), "{}", denied.reason);
        }
        assert!(ask(id, "spiffe://example.org/ns/default/dc/dc1/svc/web", Action::Allow).is_allowed);
    }

    #[test]
    fn another_trust_domain_no_service_and_a_revoked_leaf_are_denied_whatever_intentions_say() {
        let foreign = ask("spiffe://evil.org/ns/default/dc/dc1/svc/web", None);
        assert!(!foreign.is_allowed && foreign.reason.contains("trust domain evil.org"), "{}", foreign.reason);
        let agent = ask("spiffe://example.org/agent/client/dc/dc1/id/web", None);
        assert!(!agent.is_allowed && agent.reason.contains("is not a service"), "{}", agent.reason);
        let revocation = Revocation {
            serial: Serial([7; 20]),
            until: NOW,
            reason: "lost laptop".into(),
            revoked_at: NOW,
            created: Revision(1),
            modified: Revision(1),
        };
        let revoked = ask("spiffe://example.org/ns/default/dc/dc1/svc/web", Some(&revocation));
        assert!(!revoked.is_allowed && revoked.reason.ends_with("is revoked: lost laptop"), "{}", revoked.reason);
        let grounds = [foreign.basis, agent.basis, revoked.basis];
        assert_eq!(grounds, [DecisionBasis::TrustDomain, DecisionBasis::NoService, DecisionBasis::Revoked]);
    }
}
