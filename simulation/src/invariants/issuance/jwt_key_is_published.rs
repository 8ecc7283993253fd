//! Invariant: a JWT-SVID is signed only with a key that every datacenter publishes, so it can be verified in any
//! datacenter. A datacenter that joins after the key was created is exempt, because it replicates all keys before it
//! serves requests.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{Command, WatchKey, id::KeyId, spiffe::Name};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, ClientEvent},
};
use crate::coverage::CoveragePoint;

/// The invariant's name.
const NAME: &str = "jwt_key_is_published";

#[derive(Default)]
pub(crate) struct JwtKeyIsPublished {
    /// The datacenters that there were when a key was made.
    wanted: BTreeMap<KeyId, BTreeSet<Name>>,
    /// Those that have committed it.
    known: BTreeMap<KeyId, BTreeSet<Name>>,
}

impl Invariant for JwtKeyIsPublished {
    fn decided(&mut self, _scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        let after = &applied.after;
        let Some(own) = after.cluster().map(|cluster| &cluster.datacenter) else { return };
        if after.modified(&WatchKey::JwtKeys).0 != applied.index {
            return;
        }
        for key in after.jwt_keys() {
            self.known.entry(key.public_key.id).or_default().insert(own.clone());
        }
        for proposal in &applied.commands.proposals {
            let Command::PublishJwtKey(key) = &proposal.command else { continue };
            let id = key.public_key.id;
            if applied.before.jwt_key(&id).is_none() {
                let all = applied.before.datacenters().map(|other| other.name.clone());
                self.wanted.insert(id, all.chain([own.clone()]).collect());
            }
        }
    }

    fn told(&mut self, scene: &InvariantContext<'_>, told: &ClientEvent) {
        let ClientEvent::JwtSigned { key } = told else { return };
        scene.shared.mark(CoveragePoint::JwtSigned);
        let (wanted, known) = (self.wanted.get(key), self.known.get(key).cloned().unwrap_or_default());
        let missing = wanted.map(|wanted| wanted.difference(&known).map(Name::to_string).collect::<Vec<_>>());
        let text = match missing {
            Some(missing) if missing.is_empty() => return,
            Some(missing) => format!("the key {key} has signed, and is not published in {}", missing.join(", ")),
            None => format!("the key {key} has signed, and nobody has published it"),
        };
        scene.shared.violate(NAME, text);
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        Outcome, State,
        id::NodeId,
        key::{Der, KeyKind, PublicKey},
        trust::JwtKey,
    };

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied};

    const KEY: KeyId = KeyId([1; 20]);

    #[test]
    fn a_key_that_nobody_has_published_is_found() {
        let trial = InvariantFixture::new();
        JwtKeyIsPublished::default().told(&trial.scene(), &ClientEvent::JwtSigned { key: KEY });
        trial.expect_broken(NAME);
    }

    #[test]
    fn a_key_signs_when_each_datacenter_of_its_beginning_knows_it() {
        let name = |text: &str| Name::parse("datacenter", text).unwrap();
        let known = |all: &[&str]| BTreeMap::from([(KEY, all.iter().map(|text| name(text)).collect())]);
        for (in_second, is_good) in [(true, true), (false, false)] {
            let all: &[&str] = if in_second { &["dc1", "dc2"] } else { &["dc1"] };
            let mut invariant = JwtKeyIsPublished { wanted: known(&["dc1", "dc2"]), known: known(all) };
            let trial = InvariantFixture::new();
            invariant.told(&trial.scene(), &ClientEvent::JwtSigned { key: KEY });
            if is_good { trial.expect_good() } else { trial.expect_broken(NAME) }
        }
        // An entry of a datacenter that has not begun says nothing.
        let public_key = PublicKey { kind: KeyKind::EcP256, spki: Der::from(&b"key"[..]), id: KEY };
        let command = Command::PublishJwtKey(Box::new(JwtKey::new(name("dc1"), NodeId(1), public_key)));
        let mut invariant = JwtKeyIsPublished::default();
        let entry = AppliedEntry { after: State::default(), ..applied("a", 1, &[command], &[Outcome::Done]) };
        invariant.decided(&InvariantFixture::new().scene(), &entry);
        assert!(invariant.wanted.is_empty());
    }
}
