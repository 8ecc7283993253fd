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
    root::{Ca, Root},
    time::Timestamp,
    x509::{
        CertificateFacts,
        certificate::{CROSS_CERT_PATH_LENGTH, ISSUER_PATH_LENGTH},
        extension::{KeyUsages, Purpose},
    },
};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

/// The invariant's name.
const NAME: &str = "certificates_match_profile";
/// The name of what is said of dates.
const NESTS: &str = "validity_nests";

#[derive(Default)]
pub(crate) struct CertificatesMatchProfile {
    /// The certificate of each subject and of each key identifier of a CA.
    subjects: BTreeMap<Der, Digest>,
    key_ids: BTreeMap<KeyId, Digest>,
    checked: BTreeSet<Digest>,
    /// The subjects and the ends of the issuers of other datacenters.
    remote: BTreeMap<KeyId, (Der, Timestamp)>,
}

impl Invariant for CertificatesMatchProfile {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if *outcome == Outcome::Done
                && let Err((name, text)) = self.judge(&proposal.command, &applied.before, &applied.after)
            {
                scene.shared.violate(name, format!("entry {}: {text}", applied.index));
            }
        }
    }
}

type Judged = Result<(), (&'static str, String)>;

impl CertificatesMatchProfile {
    fn judge(&mut self, command: &Command, before: &State, after: &State) -> Judged {
        match command {
            Command::Bootstrap(bootstrap) | Command::BootstrapSecondary { bootstrap, .. } => {
                self.root(&bootstrap.server_root.certificate)
            }
            Command::PublishRoot { root, .. } => self.root(&root.certificate),
            Command::PublishRotationRoot { root, .. } => self.root(&root.certificate),
            Command::CrossSignRoot { root, bridge, .. } => {
                let roots = before.roots(Ca::Mesh);
                let (Some(root), Some(former)) = (roots.find(root), roots.find(&bridge.signed_by)) else {
                    return broken(format!("the bridge to {root} is between roots that are not there"));
                };
                is_bridge(&bridge.certificate, root, former)
            }
            Command::RecordIssuer(signed) => {
                // The entry may also have made its root, or dropped it.
                let root = read(&signed.certificate)?.authority_key_id;
                let of = |state: &State| root.and_then(|root| state.roots(Ca::Mesh).find(&root).cloned());
                let Some(root) = &of(before).or_else(|| of(after)) else {
                    return broken(format!("the issuer of server {} has no root", signed.node));
                };
                self.issuer(&signed.certificate, root)
            }
            Command::RecordRemoteIssuer(issuer) => {
                let Some(root) = before.roots(Ca::Mesh).find(&issuer.root) else {
                    return broken(format!("the issuer {} of {} has no root", issuer.id, issuer.datacenter));
                };
                self.forget_ended(&issuer.id, after.now());
                self.issuer(&issuer.certificate, root)?;
                let subject = read(&issuer.certificate)?.subject;
                self.remote.insert(issuer.id, (subject, issuer.not_after));
                Ok(())
            }
            Command::RecordServerCertificate { certificate, node, .. } => {
                let Some(root) = before.roots(Ca::Server).find(&certificate.root) else {
                    return broken(format!("the certificate of server {node} has no root"));
                };
                end_entity(&certificate.certificate, root)
            }
            _ => Ok(()),
        }
    }

    fn root(&mut self, certificate: &Der) -> Judged {
        let facts = read(certificate)?;
        let is_self_signed = CertificateFacts::read_signed_by(certificate.as_bytes(), &facts.public_key).is_ok();
        // With a path length a root could not be led to over a bridge.
        if !facts.is_self_issued() || !is_self_signed || facts.path_length.is_some() {
            return broken(format!("{facts:?} is not of the profile of a root"));
        }
        self.ca(certificate, &facts)
    }

    fn issuer(&mut self, certificate: &Der, root: &Root) -> Judged {
        let facts = read(certificate)?;
        if facts.path_length != Some(ISSUER_PATH_LENGTH) {
            return broken(format!("an issuer has the path length {:?}", facts.path_length));
        }
        signed_by(certificate, &facts, root)?;
        self.ca(certificate, &facts)
    }

    /// Forgets an issuer of another datacenter that has ended: a request that was on its way when everybody slept may
    /// be answered a second time, and nobody ever had the first answer.
    fn forget_ended(&mut self, id: &KeyId, now: Timestamp) {
        if let Some((subject, _)) = self.remote.get(id).filter(|(_, end)| *end < now) {
            self.subjects.remove(subject);
            self.key_ids.remove(id);
        }
    }

    fn ca(&mut self, certificate: &Der, facts: &CertificateFacts) -> Judged {
        let digest = certificate.digest();
        if !self.checked.insert(digest) {
            return Ok(());
        }
        let usages = facts.key_usages.unwrap_or_default();
        if !facts.is_ca
            || !usages.contains(KeyUsages::CERTIFICATE_SIGN)
            || usages.contains(KeyUsages::DIGITAL_SIGNATURE)
        {
            return broken(format!("a CA certificate has the CA bit {} and the usages {usages}", facts.is_ca));
        }
        let Some(key_id) = facts.key_id else { return broken("a CA certificate has no key identifier".into()) };
        let names_one = facts.uris.len() == 1 && facts.dns_names.is_empty() && facts.ip_addresses.is_empty();
        if facts.has_empty_subject() || !names_one {
            return broken(format!("a CA certificate has the names {:?} {:?}", facts.uris, facts.dns_names));
        }
        let other_subject = self.subjects.insert(facts.subject.clone(), digest).is_some();
        let other_key = self.key_ids.insert(key_id, digest).is_some();
        if other_subject || other_key {
            return broken(format!("the subject or the key identifier {key_id} is that of another CA certificate"));
        }
        Ok(())
    }
}

/// A bridge is the new root under the former one's name: with room for an issuer below it.
fn is_bridge(certificate: &Der, root: &Root, former: &Root) -> Judged {
    let (facts, new) = (read(certificate)?, read(&root.made.certificate)?);
    let is_the_root = facts.subject == new.subject && facts.public_key == new.public_key && facts.key_id == new.key_id;
    if !is_the_root || !facts.is_ca || facts.path_length != Some(CROSS_CERT_PATH_LENGTH) {
        return broken(format!("{facts:?} is no bridge to root {}", root.made.id));
    }
    signed_by(certificate, &facts, former)
}

fn end_entity(certificate: &Der, root: &Root) -> Judged {
    let facts = read(certificate)?;
    signed_by(certificate, &facts, root)?;
    let usages = facts.key_usages.unwrap_or_default();
    let is_both = [Purpose::ClientAuth, Purpose::ServerAuth].iter().all(|it| facts.purposes.contains(it));
    let is_both = is_both && facts.purposes.len() == 2;
    if facts.is_ca || usages != KeyUsages::DIGITAL_SIGNATURE || !is_both || facts.uris.len() != 1 {
        return broken(format!("{facts:?} is not of the profile of a server certificate"));
    }
    Ok(())
}

fn signed_by(certificate: &Der, facts: &CertificateFacts, root: &Root) -> Judged {
    let above = read(&root.made.certificate)?;
    if facts.issuer != above.subject || facts.authority_key_id != above.key_id || facts.authority_key_id.is_none() {
        return broken(format!("{} does not name its root {}", facts.public_key.id, root.made.id));
    }
    if let Err(error) = CertificateFacts::read_signed_by(certificate.as_bytes(), &above.public_key) {
        return broken(format!("{}: {error}", facts.public_key.id));
    }
    if facts.not_before < above.not_before || facts.not_after > above.not_after {
        let (inner, outer) = ((facts.not_before, facts.not_after), (above.not_before, above.not_after));
        return Err((NESTS, format!("{} .. {} is not within {} .. {}", inner.0, inner.1, outer.0, outer.1)));
    }
    Ok(())
}

fn read(certificate: &Der) -> Result<CertificateFacts, (&'static str, String)> {
    CertificateFacts::read(certificate.as_bytes()).map_err(|error| (NAME, error.to_string()))
}

fn broken(text: String) -> Judged {
    Err((NAME, text))
}

#[cfg(test)]
mod tests {
    use std::{ops::Range, sync::Arc};

    use carrack_authority::{key::KeyKind, root::RootPhase, state::StateRecord};
    use carrack_base::keys::secret::KeyFactory;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, SanType};

    use super::*;
    use crate::{
        crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
        invariants::{
            received::nests,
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
    fn roots_of_the_profile_with_names_of_their_own_are_good() {
        let mut invariant = CertificatesMatchProfile::default();
        let one = root("one", BasicConstraints::Unconstrained, &SIGNS);
        invariant.root(&one).unwrap();
        invariant.root(&one).unwrap();
        invariant.root(&root("two", BasicConstraints::Unconstrained, &SIGNS)).unwrap();
    }

    #[test]
    fn a_path_length_a_missing_usage_and_a_repeated_name_are_found() {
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

    /// A certificate of which only the names, the key identifiers and the dates count.
    fn dated(subject: u8, signer: u8, years: Range<i32>) -> Der {
        let [own, above] = [subject, signer].map(|number| {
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
        Der::from(own.signed_by(&key, &rcgen::Issuer::from_params(&above, &key)).unwrap().der().as_ref())
    }

    /// What a received leaf with this chain breaks. The former root begins in 2025; the new one in 2020, by a clock
    /// that was behind.
    fn broken_by(years: Range<i32>, chain: Vec<Der>) -> Vec<String> {
        let both = [(FORMER, RootPhase::Retired, 2025), (NEW, RootPhase::Active, 2020)].map(|(number, phase, year)| {
            let facts = read(&dated(number, number, year..2040)).unwrap();
            let mut record = roots::root(facts.key_id.unwrap(), phase, u64::from(number), 1);
            if let StateRecord::Root(_, root) = &mut record {
                Arc::make_mut(root).made.not_before = facts.not_before;
            }
            record
        });
        let (trial, state) = (InvariantFixture::new(), roots::state(both, Vec::new()));
        trial.shared.book().generations.note(PRIMARY, &state, &state);
        let maker = SeededKeyFactory::new(Seed(1), &ProcessIncarnation::new("test", 1), KeyRegistry::default());
        let key = LeafKey(maker.signer(&maker.generate(KeyKind::EcP256).unwrap()).unwrap());
        let certificate = dated(LEAF, ISSUER, years);
        let facts = read(&certificate).unwrap();
        let (identity, holder, not_after) = (String::new(), String::new(), facts.not_after);
        nests(&trial.shared, &facts, &Leaf { identity, holder, key, certificate, chain, not_after });
        trial.broken()
    }

    #[test]
    fn an_issuer_may_begin_before_a_bridge_only_if_that_begins_with_the_former_root() {
        let under = |bridge: Der| broken_by(2027..2028, vec![dated(ISSUER, NEW, 2021..2030), bridge]);
        assert_eq!(under(dated(NEW, FORMER, 2025..2040)), Vec::<String>::new());
        assert_eq!(under(dated(NEW, FORMER, 2026..2040)), [NESTS], "it could have begun earlier");
        assert_eq!(under(dated(NEW, FORMER, 2025..2029)), [NESTS], "it ends before the issuer");
        assert_eq!(under(dated(NEW, UNKNOWN, 2025..2040)), [NESTS], "no root has signed it");
    }

    #[test]
    fn a_leaf_may_not_begin_before_an_issuer_that_begins_with_its_root() {
        let issuer = dated(ISSUER, NEW, 2020..2030);
        assert_eq!(broken_by(2020..2028, vec![issuer.clone()]), Vec::<String>::new());
        assert_eq!(broken_by(2019..2028, vec![issuer]), [NESTS]);
    }
}
