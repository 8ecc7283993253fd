//! Invariant: every CA or server certificate in the Raft log matches its profile (RFC 5280 section 4.2.1; X509-SVID
//! section 4). This covers the CA flag, path length (none for a root, 0 for an issuer), key usages and authority key
//! identifier, and that each CA has its own subject and key identifier. The related `validity_nests` check requires a
//! certificate's validity period to lie within its issuer's (RFC 5280 section 6.1, as TLS libraries interpret it). Leaf
//! certificates are checked separately, when a client receives them.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, State,
    id::{Digest, KeyId},
    key::Der,
    roots::root::Root,
    time::Timestamp,
    x509::{
        CertificateFacts,
        certificate::{CROSS_CERT_PATH_LENGTH, ISSUER_PATH_LENGTH},
        extension::{KeyUsages, Purpose},
    },
};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "certificates_match_profile";
/// The violation name for a certificate whose validity period extends beyond that of its signing CA.
const VALIDITY_NESTS: &str = "validity_nests";

#[derive(Default)]
pub(crate) struct CertificatesMatchProfile {
    /// The digest of the CA certificate that uses each subject. `key_ids` is the same map for key identifiers.
    subjects: BTreeMap<Der, Digest>,
    key_ids: BTreeMap<KeyId, Digest>,
    checked: BTreeSet<Digest>,
    /// The subject and expiry of each issuer that the primary signed for another datacenter.
    remote: BTreeMap<KeyId, (Der, Timestamp)>,
}

impl Invariant for CertificatesMatchProfile {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if *outcome == Outcome::Done
                && let Err((name, text)) = self.check(&proposal.command, &applied.before, &applied.after)
            {
                context.shared.violate(name, format!("entry {}: {text}", applied.index));
            }
        }
    }
}

type CheckResult = Result<(), (&'static str, String)>;

impl CertificatesMatchProfile {
    fn check(&mut self, command: &Command, before: &State, after: &State) -> CheckResult {
        match command {
            Command::Bootstrap(bootstrap) | Command::BootstrapSecondary { bootstrap, .. } => {
                self.root(&bootstrap.server_root.certificate)
            }
            Command::PublishRoot { root, .. } => self.root(&root.certificate),
            Command::PublishRotationRoot { root, .. } => self.root(&root.certificate),
            Command::CrossSignRoot { root, cross_cert, .. } => {
                let roots = before.roots().mesh();
                let (Some(root), Some(former)) = (roots.find(root), roots.find(&cross_cert.signed_by)) else {
                    return violation(format!(
                        "root {root} was cross-signed, but it or the signing root is not in the trust bundle"
                    ));
                };
                check_cross_cert(&cross_cert.certificate, root, former)
            }
            Command::RecordIssuer(signed) => {
                // The same entry may have added or removed the issuer's root.
                let root = read(&signed.certificate)?.authority_key_id;
                let find_root = |state: &State| root.and_then(|root| state.roots().mesh().find(&root).cloned());
                let Some(root) = &find_root(before).or_else(|| find_root(after)) else {
                    return violation(format!(
                        "the root of server {}'s issuer is not in the trust bundle",
                        signed.node
                    ));
                };
                self.issuer(&signed.certificate, root)
            }
            Command::RecordRemoteIssuer(issuer) => {
                let Some(root) = before.roots().mesh().find(&issuer.root) else {
                    return violation(format!(
                        "the root of issuer {} in {} is not in the trust bundle",
                        issuer.id, issuer.datacenter
                    ));
                };

                self.forget_expired(&issuer.id, after.now());
                self.issuer(&issuer.certificate, root)?;

                let subject = read(&issuer.certificate)?.subject;
                self.remote.insert(issuer.id, (subject, issuer.not_after));
                Ok(())
            }
            Command::RecordServerCertificate { certificate, node, .. } => {
                let Some(root) = before.roots().server().find(&certificate.root) else {
                    return violation(format!("the certificate of server {node} names an unknown server CA root"));
                };
                check_server_certificate(&certificate.certificate, root)
            }
            _ => Ok(()),
        }
    }

    fn root(&mut self, certificate: &Der) -> CheckResult {
        let facts = read(certificate)?;
        let is_self_signed = CertificateFacts::read_signed_by(certificate.as_bytes(), &facts.public_key).is_ok();
        // A path length constraint on a root would invalidate paths through a cross-signed certificate.
        if !facts.is_self_issued() || !is_self_signed || facts.path_length.is_some() {
            return violation(format!("expected a self-signed root without a path length constraint, got {facts:?}"));
        }

        self.ca(certificate, &facts)
    }

    fn issuer(&mut self, certificate: &Der, root: &Root) -> CheckResult {
        let facts = read(certificate)?;
        if facts.path_length != Some(ISSUER_PATH_LENGTH) {
            return violation(format!(
                "an issuer has path length {:?}, expected {ISSUER_PATH_LENGTH}",
                facts.path_length
            ));
        }

        signed_by(certificate, &facts, root)?;
        self.ca(certificate, &facts)
    }

    /// Forgets an expired issuer of a secondary datacenter, so that its key may appear in a new certificate. If all
    /// hosts were suspended while the signing request was in flight, the primary may sign the request a second time.
    fn forget_expired(&mut self, id: &KeyId, now: Timestamp) {
        if let Some((subject, _)) = self.remote.get(id).filter(|(_, expiry)| *expiry < now) {
            self.subjects.remove(subject);
            self.key_ids.remove(id);
        }
    }

    fn ca(&mut self, certificate: &Der, facts: &CertificateFacts) -> CheckResult {
        let digest = certificate.digest();
        if !self.checked.insert(digest) {
            return Ok(());
        }

        let usages = facts.key_usages.unwrap_or_default();
        if !facts.is_ca
            || !usages.contains(KeyUsages::CERTIFICATE_SIGN)
            || usages.contains(KeyUsages::DIGITAL_SIGNATURE)
        {
            return violation(format!(
                "a CA certificate has CA={} and the key usages {usages}; expected CA=true and keyCertSign without \
                 digitalSignature",
                facts.is_ca
            ));
        }

        let Some(key_id) = facts.key_id else { return violation("a CA certificate has no key identifier".into()) };
        let has_one_uri = facts.uris.len() == 1 && facts.dns_names.is_empty() && facts.ip_addresses.is_empty();
        if facts.has_empty_subject() || !has_one_uri {
            return violation(format!(
                "a CA certificate has the URIs {:?} and DNS names {:?}; expected a subject and one URI as its only SAN",
                facts.uris, facts.dns_names
            ));
        }

        let other_subject = self.subjects.insert(facts.subject.clone(), digest).is_some();
        let other_key = self.key_ids.insert(key_id, digest).is_some();
        if other_subject || other_key {
            return violation(format!(
                "the CA certificate with key {key_id} reuses another one's subject or key identifier"
            ));
        }

        Ok(())
    }
}

/// Checks that a cross-signed certificate has the new root's subject and key, is signed by the previous root, and has a
/// path length that allows an issuer below it.
fn check_cross_cert(certificate: &Der, root: &Root, former: &Root) -> CheckResult {
    let facts = read(certificate)?;
    let new = read(&root.material.certificate)?;
    let is_the_root = facts.subject == new.subject && facts.public_key == new.public_key && facts.key_id == new.key_id;
    if !is_the_root || !facts.is_ca || facts.path_length != Some(CROSS_CERT_PATH_LENGTH) {
        return violation(format!(
            "expected a cross-signed CA certificate with the subject and key of root {} and path length \
             {CROSS_CERT_PATH_LENGTH}, got {facts:?}",
            root.material.id
        ));
    }

    signed_by(certificate, &facts, former)
}

fn check_server_certificate(certificate: &Der, root: &Root) -> CheckResult {
    let facts = read(certificate)?;
    signed_by(certificate, &facts, root)?;

    let usages = facts.key_usages.unwrap_or_default();
    let has_both_purposes =
        [Purpose::ClientAuth, Purpose::ServerAuth].iter().all(|purpose| facts.purposes.contains(purpose));
    let has_both_purposes = has_both_purposes && facts.purposes.len() == 2;
    if facts.is_ca || usages != KeyUsages::DIGITAL_SIGNATURE || !has_both_purposes || facts.uris.len() != 1 {
        return violation(format!(
            "expected a non-CA server certificate with one URI, digitalSignature, clientAuth and serverAuth, got \
             {facts:?}"
        ));
    }
    Ok(())
}

fn signed_by(certificate: &Der, facts: &CertificateFacts, root: &Root) -> CheckResult {
    let parent = read(&root.material.certificate)?;
    if facts.issuer != parent.subject || facts.authority_key_id != parent.key_id || facts.authority_key_id.is_none() {
        return violation(format!(
            "the issuer name or authority key identifier of certificate {} does not match its root {}",
            facts.public_key.id, root.material.id
        ));
    }

    if let Err(error) = CertificateFacts::read_signed_by(certificate.as_bytes(), &parent.public_key) {
        return violation(format!("certificate {} fails signature verification: {error}", facts.public_key.id));
    }

    if facts.not_before < parent.not_before || facts.not_after > parent.not_after {
        return Err((
            VALIDITY_NESTS,
            format!(
                "a certificate is valid from {} to {}, expected within its root's validity from {} to {}",
                facts.not_before, facts.not_after, parent.not_before, parent.not_after
            ),
        ));
    }

    Ok(())
}

fn read(certificate: &Der) -> Result<CertificateFacts, (&'static str, String)> {
    CertificateFacts::read(certificate.as_bytes()).map_err(|error| (NAME, error.to_string()))
}

fn violation(text: String) -> CheckResult {
    Err((NAME, text))
}

#[cfg(test)]
mod tests {
    use std::{ops::Range, sync::Arc};

    use carrack_authority::{key::KeyKind, roots::root::RootPhase, state::StateRecord};
    use carrack_base::keys::secret::KeyFactory;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, SanType};

    use super::*;
    use crate::{
        crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
        invariants::{
            received_leaf::check_chain_nesting,
            testing::{InvariantFixture, roots},
        },
        random::Seed,
        workloads::{Leaf, LeafKey},
        world::PRIMARY,
    };

    fn root(name: &str, constraints: BasicConstraints, usages: &[KeyUsagePurpose]) -> Der {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names = vec![SanType::URI("spiffe://x.example".try_into().unwrap())];
        params.is_ca = IsCa::Ca(constraints);
        params.key_usages = usages.to_vec();
        params.key_identifier_method = KeyIdMethod::PreSpecified(name.as_bytes().repeat(20)[..20].to_vec());
        Der::from(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().as_ref())
    }

    const SIGNS: [KeyUsagePurpose; 2] = [KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

    #[test]
    fn allows_conforming_roots_with_distinct_names() {
        let mut invariant = CertificatesMatchProfile::default();
        let one = root("one", BasicConstraints::Unconstrained, &SIGNS);
        invariant.root(&one).unwrap();
        invariant.root(&one).unwrap();
        invariant.root(&root("two", BasicConstraints::Unconstrained, &SIGNS)).unwrap();
    }

    #[test]
    fn detects_a_path_length_a_missing_key_usage_and_a_duplicate_name() {
        let mut invariant = CertificatesMatchProfile::default();
        invariant.root(&root("one", BasicConstraints::Constrained(1), &SIGNS)).unwrap_err();
        invariant
            .root(&root("two", BasicConstraints::Unconstrained, &[KeyUsagePurpose::DigitalSignature]))
            .unwrap_err();
        invariant.root(&root("three", BasicConstraints::Unconstrained, &SIGNS)).unwrap();
        invariant.root(&root("three", BasicConstraints::Unconstrained, &SIGNS)).unwrap_err();
    }

    const FORMER: u8 = 1;
    const NEW: u8 = 2;
    const ISSUER: u8 = 3;
    const LEAF: u8 = 4;
    const UNKNOWN: u8 = 5;

    /// Builds a certificate in which only the names, key identifiers and validity period are meaningful.
    fn dated(subject: u8, signer: u8, years: Range<i32>) -> Der {
        let [own, parent] = [subject, signer].map(|number| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, number.to_string());
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = SIGNS.to_vec();
            params.key_identifier_method = KeyIdMethod::PreSpecified(vec![number; 20]);
            params.use_authority_key_identifier_extension = true;
            params.not_before = rcgen::date_time_ymd(years.start, 1, 1);
            params.not_after = rcgen::date_time_ymd(years.end, 1, 1);
            params
        });

        let key = KeyPair::generate().unwrap();
        Der::from(own.signed_by(&key, &rcgen::Issuer::from_params(&parent, &key)).unwrap().der().as_ref())
    }

    /// Returns the invariants that a received leaf with this chain violates. The old root is valid from 2025. The new
    /// root is valid from 2020, as if it was created with a clock that was behind.
    fn violations_of(years: Range<i32>, chain: Vec<Der>) -> Vec<String> {
        let both = [(FORMER, RootPhase::Retired, 2025), (NEW, RootPhase::Active, 2020)].map(|(number, phase, year)| {
            let facts = read(&dated(number, number, year..2040)).unwrap();
            let mut record = roots::root(facts.key_id.unwrap(), phase, u64::from(number), 1);
            if let StateRecord::Root(_, root) = &mut record {
                Arc::make_mut(root).material.not_before = facts.not_before;
            }
            record
        });

        let fixture = InvariantFixture::new();
        let state = roots::state(both, Vec::new());
        fixture.shared.workload_record().generations.note(PRIMARY, &state, &state);

        let factory = SeededKeyFactory::new(Seed(1), &ProcessIncarnation::new("test", 1), KeyRegistry::default());
        let key = LeafKey(factory.signer(&factory.generate(KeyKind::EcP256).unwrap()).unwrap());
        let certificate = dated(LEAF, ISSUER, years);
        let facts = read(&certificate).unwrap();
        let identity = String::new();
        let holder = String::new();
        let not_after = facts.not_after;

        check_chain_nesting(&fixture.shared, &facts, &Leaf { identity, holder, key, certificate, chain, not_after });
        fixture.violated_invariants()
    }

    #[test]
    fn an_issuer_may_predate_a_cross_cert_only_if_that_starts_with_the_old_root() {
        let under = |cross_cert: Der| violations_of(2027..2028, vec![dated(ISSUER, NEW, 2021..2030), cross_cert]);

        assert_eq!(under(dated(NEW, FORMER, 2025..2040)), Vec::<String>::new());
        assert_eq!(
            under(dated(NEW, FORMER, 2026..2040)),
            [VALIDITY_NESTS],
            "expected a violation: the cross-cert starts after the old root"
        );
        assert_eq!(
            under(dated(NEW, FORMER, 2025..2029)),
            [VALIDITY_NESTS],
            "expected a violation: the cross-cert expires before the issuer"
        );
        assert_eq!(
            under(dated(NEW, UNKNOWN, 2025..2040)),
            [VALIDITY_NESTS],
            "expected a violation: no known root signed the cross-cert"
        );
    }

    #[test]
    fn a_leaf_may_not_predate_an_issuer_that_starts_with_its_root() {
        let issuer = dated(ISSUER, NEW, 2020..2030);
        assert_eq!(violations_of(2020..2028, vec![issuer.clone()]), Vec::<String>::new());
        assert_eq!(violations_of(2019..2028, vec![issuer]), [VALIDITY_NESTS]);
    }
}
