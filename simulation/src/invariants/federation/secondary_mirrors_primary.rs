//! Invariant: the data that a secondary datacenter has replicated up to a revision equals the primary's data at that
//! revision. A secondary has only the primary's roots, and none of their private keys. Each of its issuers is recorded
//! in the primary before it is used, and it records no leaf under an expired issuer. Source: docs/architecture.md.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, State,
    federation::{CaTable, Change, ReplicationUpdate, Table},
    id::{Digest, KeyId},
    issuance::Issuance,
    key::Der,
    roots::root::Ca,
    time::Timestamp,
    x509::CertificateFacts,
};

use crate::{
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    workloads::first_difference,
    world::{PRIMARY, datacenter_name},
};

const NAME: &str = "secondary_mirrors_primary";

/// The number of the primary's recent states that are kept for comparison with the secondaries.
const STATES_KEPT: usize = 4096;

#[derive(Default)]
pub(crate) struct SecondaryMirrorsPrimary {
    /// The primary's state after each recent entry, by log index.
    states: BTreeMap<u64, State>,
    /// The certificates of all roots that the primary ever had.
    roots: BTreeSet<Digest>,
    /// The datacenter and server of each issuer certificate that the primary has recorded for a secondary.
    signed: BTreeMap<Digest, (String, u64)>,
    /// The expiry of each secondary's issuers.
    issuer_expiries: BTreeMap<(usize, KeyId), Timestamp>,
}

impl Invariant for SecondaryMirrorsPrimary {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        if context.datacenter == PRIMARY {
            self.states.insert(applied.index, applied.after.clone());
            if self.states.len() > STATES_KEPT {
                self.states.pop_first();
            }
        }

        for (position, (proposal, outcome)) in applied.commands.proposals.iter().zip(&*applied.outcomes).enumerate() {
            let result = match context.datacenter {
                PRIMARY => {
                    self.observe_primary(&proposal.command, outcome);
                    Ok(())
                }
                _ => self.check_secondary(context, applied, position, outcome),
            };
            if let Err(text) = result {
                let name = datacenter_name(context.datacenter);
                context.shared.violate(NAME, format!("{name}, entry {}: {text}", applied.index));
            }
        }
    }
}

impl SecondaryMirrorsPrimary {
    fn observe_primary(&mut self, command: &Command, outcome: &Outcome) {
        match (command, outcome) {
            (Command::PublishRoot { ca: Ca::Mesh, root, .. }, Outcome::Done) => {
                self.roots.insert(root.certificate.digest());
            }
            (Command::PublishRotationRoot { root, .. }, Outcome::Done) => {
                self.roots.insert(root.certificate.digest());
            }
            (Command::RecordRemoteIssuer(issuer), Outcome::Done) => {
                let owner = (issuer.datacenter.to_string(), issuer.node.0);
                self.signed.insert(issuer.certificate.digest(), owner);
            }
            _ => {}
        }
    }

    fn check_secondary(
        &mut self,
        context: &InvariantContext<'_>,
        applied: &AppliedEntry,
        position: usize,
        outcome: &Outcome,
    ) -> Result<(), String> {
        match (&applied.commands.proposals[position].command, outcome) {
            (Command::PublishRotationRoot { root, .. }, Outcome::Done) => {
                Err(format!("the secondary published its own root {}; only the primary may publish roots", root.id))
            }
            (Command::PublishRoot { ca: Ca::Mesh, root, .. }, Outcome::Done) => {
                Err(format!("the secondary published its own root {}; only the primary may publish roots", root.id))
            }
            (Command::ReplicateFromPrimary(update), Outcome::Done) => {
                if let Change::Ca(ca) | Change::CaAndSwitches(ca, _) | Change::CaAndSettings(ca, ..) = &update.change {
                    self.check_roots(ca)?;
                }
                if let Change::Tokens { put, .. } | Change::TokensAndCreators { put, .. } = &update.change
                    && let Some(local) = put.iter().find(|token| token.is_local)
                {
                    return Err(format!("the primary's local token {} was replicated to a secondary", local.accessor));
                }

                // The invariant sees the state only after a whole log entry, so it checks only the entry's last update
                // of each table.
                if has_later_update(applied, position, update.table) {
                    return Ok(());
                }
                self.check_matches_primary(update, &applied.after)
            }
            (Command::RecordIssuer(signed), Outcome::Done) => {
                let name = datacenter_name(context.datacenter);
                self.check_issuer_recorded(&name, signed.node.0, &signed.certificate)?;

                let facts = CertificateFacts::read(signed.certificate.as_bytes()).map_err(|error| error.to_string())?;
                // The replicated state identifies an issuer by its public key, not by the key identifier in its
                // certificate.
                self.issuer_expiries.insert((context.datacenter, facts.public_key.id), facts.not_after);
                Ok(())
            }
            (command, Outcome::Recorded { .. }) if let Some(issuance) = command.issuance() => self
                .check_issuer_unexpired(
                    context.datacenter,
                    issuance,
                    applied.before.cluster().clock().to_cluster_time(applied.commands.stamp),
                ),
            _ => Ok(()),
        }
    }

    /// Checks that a completely replicated table equals the primary's table at the same revision.
    fn check_matches_primary(&self, update: &ReplicationUpdate, secondary: &State) -> Result<(), String> {
        let to = &update.to;
        if !update.is_all || to.reading.is_some() || to.after.is_some() {
            return Ok(());
        }

        let Some((_, primary)) = self.states.range(..=to.revision.0).next_back() else { return Ok(()) };
        match first_difference(primary, secondary, update.table) {
            None => Ok(()),
            Some(what) => Err(format!(
                "table `{}` is replicated up to revision {}, but {what} differs from the primary at that revision",
                update.table, to.revision
            )),
        }
    }

    fn check_roots(&self, ca: &CaTable) -> Result<(), String> {
        for root in &ca.roots {
            if !self.roots.contains(&root.material.certificate.digest()) {
                return Err(format!("the replicated root {} was never published by the primary", root.material.id));
            }
            if root.material.sealed_key.is_some() {
                return Err(format!("the sealed key of root {} was replicated to a secondary", root.material.id));
            }
        }
        Ok(())
    }

    fn check_issuer_recorded(&self, datacenter: &str, node: u64, certificate: &Der) -> Result<(), String> {
        match self.signed.get(&certificate.digest()) {
            Some((signed_for, server)) if signed_for == datacenter && *server == node => Ok(()),
            Some((signed_for, server)) => Err(format!(
                "server {node} recorded an issuer that the primary signed for server {server} in {signed_for}"
            )),
            None => Err(format!("server {node} recorded an issuer that the primary has no record of")),
        }
    }

    fn check_issuer_unexpired(&self, datacenter: usize, issuance: &Issuance, now: Timestamp) -> Result<(), String> {
        match self.issuer_expiries.get(&(datacenter, issuance.issuer)) {
            None => Err(format!("leaf {} was signed by the unrecorded issuer {}", issuance.serial, issuance.issuer)),
            Some(expiry) if *expiry < now || *expiry < issuance.not_after => Err(format!(
                "leaf {} was recorded at {now} and expires at {}; expected neither after its issuer's expiry at \
                 {expiry}",
                issuance.serial, issuance.not_after
            )),
            Some(_) => Ok(()),
        }
    }
}

/// Returns whether a later command in the same entry updates `table` again. `FollowActivation` counts as an update: it
/// retires the previous root even if the primary has prepared that root again, and the roots are then replicated again.
fn has_later_update(applied: &AppliedEntry, position: usize, table: Table) -> bool {
    let later = applied.commands.proposals.iter().zip(&*applied.outcomes).skip(position + 1);
    let mut updated_tables = later.filter_map(|(proposal, outcome)| match (&proposal.command, outcome) {
        (Command::ReplicateFromPrimary(update), Outcome::Done) => Some(update.table),
        (Command::FollowActivation { .. }, Outcome::Done) => Some(Table::Ca),
        _ => None,
    });
    updated_tables.any(|updated| updated == table)
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        federation::{Cursor, RemoteIssuer},
        id::{NodeId, Revision},
        issuance::issuer::SignedIssuer,
        key::KeyKind,
        roots::root::{NewRoot, Root, RootPhase},
    };

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, issuance};

    /// The datacenter number of the secondary `dc2`.
    const SECONDARY: usize = 1;
    const NODE: NodeId = NodeId(3);

    /// Returns a new CA certificate, its key ID and its expiry.
    fn certificate() -> (Der, KeyId, Timestamp) {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = Der::from(params.self_signed(&key).unwrap().der().as_ref());

        let facts = CertificateFacts::read(certificate.as_bytes()).unwrap();
        (certificate, facts.public_key.id, facts.not_after)
    }

    struct Federation {
        fixture: InvariantFixture,
        invariant: SecondaryMirrorsPrimary,
    }

    impl Federation {
        fn new() -> Self {
            Self { fixture: InvariantFixture::new(), invariant: SecondaryMirrorsPrimary::default() }
        }

        fn apply(&mut self, datacenter: usize, command: Command) {
            let outcome = match command {
                Command::RecordIssuance(_) => Outcome::Recorded { sequence: 1 },
                _ => Outcome::Done,
            };
            let applied = applied("a", 1, &[command], &[outcome]);
            self.invariant.on_first_apply(&self.fixture.context_for(datacenter), &applied);
        }

        /// The primary signs an issuer for the server `signed_for`, and the secondary records it for `recorded_for`.
        fn sign(&mut self, signed_for: NodeId, recorded_for: NodeId) -> (KeyId, Timestamp) {
            let (certificate, id, not_after) = certificate();
            let issuer = RemoteIssuer {
                id,
                datacenter: carrack_authority::spiffe::Name::parse("datacenter", "dc2").unwrap(),
                node: signed_for,
                root: id,
                certificate: certificate.clone(),
                not_before: Timestamp(0),
                not_after,
                created: Revision(0),
            };

            self.apply(PRIMARY, Command::RecordRemoteIssuer(Box::new(issuer)));
            self.record(recorded_for, certificate, not_after);
            (id, not_after)
        }

        fn record(&mut self, node: NodeId, certificate: Der, not_after: Timestamp) {
            let expected = Revision(1);
            let not_before = Timestamp(0);
            let signed = SignedIssuer { node, expected, certificate, not_before, not_after };
            self.apply(SECONDARY, Command::RecordIssuer(signed));
        }

        fn issue(&mut self, issuer: KeyId, not_after: Timestamp) {
            let issuance = Issuance { issuer, not_after, ..issuance(1) };
            self.apply(SECONDARY, Command::RecordIssuance(issuance));
        }
    }

    fn new_root() -> NewRoot {
        let (certificate, id, not_after) = certificate();
        let provider = String::new();
        let chain = Vec::new();
        let not_before = Timestamp(0);
        NewRoot { id, provider, certificate, chain, key_kind: KeyKind::EcP256, not_before, not_after, sealed_key: None }
    }

    fn replicate(root: NewRoot) -> Command {
        let activation = 1;
        let cross_cert = None;
        let phase_since = Timestamp(0);
        let created = Revision(1);
        let modified = Revision(1);
        let root =
            Root { material: root, phase: RootPhase::Active, activation, cross_cert, phase_since, created, modified };

        let trust_domain = "x.example".parse().unwrap();
        let roots = vec![root];
        let config = crate::scenario::Scenario::derive(1).ca;
        let change = Change::Ca(Box::new(CaTable { trust_domain, config, roots, activation }));

        let primary = uuid::Uuid::nil();
        let from = Cursor::default();
        let to = Cursor::default();
        Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
            primary,
            table: Table::Ca,
            from,
            to,
            change,
            is_all: false,
        }))
    }

    #[test]
    fn allows_a_recorded_issuer_and_a_leaf_within_its_validity() {
        let mut federation = Federation::new();
        let (issuer, expiry) = federation.sign(NODE, NODE);
        federation.issue(issuer, expiry);
        federation.fixture.assert_holds();
    }

    #[test]
    fn detects_an_unrecorded_issuer_or_one_of_another_server() {
        let mut federation = Federation::new();
        let (certificate, _, expiry) = certificate();
        federation.record(NODE, certificate, expiry);
        federation.fixture.assert_violated(NAME);

        let mut federation = Federation::new();
        federation.sign(NodeId(2), NODE);
        federation.fixture.assert_violated(NAME);
    }

    #[test]
    fn detects_a_leaf_of_an_unknown_issuer_or_one_that_outlives_it() {
        let mut federation = Federation::new();
        federation.issue(KeyId([1; 20]), Timestamp(1));
        federation.fixture.assert_violated(NAME);

        let mut federation = Federation::new();
        let (issuer, expiry) = federation.sign(NODE, NODE);
        federation.issue(issuer, expiry.plus(std::time::Duration::from_secs(1)));
        federation.fixture.assert_violated(NAME);
    }

    #[test]
    fn detects_a_root_that_did_not_come_from_the_primary() {
        let mut federation = Federation::new();
        let root = new_root();
        federation.apply(PRIMARY, Command::PublishRoot { ca: Ca::Mesh, root: root.clone() });
        federation.apply(SECONDARY, replicate(root));
        federation.fixture.assert_holds();

        federation.apply(SECONDARY, replicate(new_root()));
        federation.fixture.assert_violated(NAME);

        let mut federation = Federation::new();
        federation.apply(SECONDARY, Command::PublishRoot { ca: Ca::Mesh, root: new_root() });
        federation.fixture.assert_violated(NAME);
    }
}
