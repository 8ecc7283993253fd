//! Invariant: a JWT-SVID is signed only with a key that every datacenter publishes, unless the key is 30 s old and its
//! server has no other. A datacenter that joins after the key was created is exempt, because it replicates all keys
//! before it serves requests.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{Command, WatchKey, id::KeyId, issuance::trust::JwtKey, spiffe::Name, time::Timestamp};

use crate::{
    coverage::CoveragePoint,
    invariants::{
        Invariant, InvariantContext,
        observations::{AppliedEntry, ClientEvent},
        waits::emergency::EMERGENCY_WAIT,
    },
};

const NAME: &str = "jwt_key_is_published";

#[derive(Default)]
pub(crate) struct JwtKeyIsPublished {
    /// The datacenters that existed when each JWT signing key was created, and that must therefore publish it.
    required: BTreeMap<KeyId, BTreeSet<Name>>,
    /// The datacenters that have committed each JWT signing key to their Raft log.
    published: BTreeMap<KeyId, BTreeSet<Name>>,
    /// Each key's latest record in its server's datacenter.
    records: BTreeMap<KeyId, JwtKey>,
    /// The time at which the primary recorded each key, by the earlier of cluster time and the true time.
    created_at: BTreeMap<KeyId, Timestamp>,
    /// The keys that have signed, which proves that their servers have them.
    used: BTreeSet<KeyId>,
    /// The highest cluster time of any datacenter so far.
    latest_time: Timestamp,
}

impl JwtKeyIsPublished {
    /// Returns whether a key has waited for the other datacenters, and its server has no confirmed key that can sign.
    fn is_last_resort(&self, id: &KeyId, now: Timestamp) -> bool {
        let Some((key, created_at)) = self.records.get(id).zip(self.created_at.get(id)) else { return false };

        let is_alternative = |other: &JwtKey| {
            let is_sibling = other.datacenter == key.datacenter && other.node == key.node && other.public_key.id != *id;
            is_sibling && other.unconfirmed.is_empty() && now < other.signs_until
        };
        let has_alternative = self.used.iter().filter_map(|used| self.records.get(used)).any(is_alternative);

        created_at.plus(EMERGENCY_WAIT) <= now && !has_alternative
    }
}

impl Invariant for JwtKeyIsPublished {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let after = &applied.after;
        self.latest_time = self.latest_time.max(after.now());

        let Some(own) = after.cluster().identity().map(|cluster| &cluster.datacenter) else { return };
        if after.modified(&WatchKey::JwtKeys).0 != applied.index {
            return;
        }

        for key in after.issuance().jwt_keys() {
            self.published.entry(key.public_key.id).or_default().insert(own.clone());
            if key.datacenter == *own {
                self.records.insert(key.public_key.id, JwtKey::clone(key));
            }
        }

        for proposal in &applied.commands.proposals {
            let Command::PublishJwtKey(key) = &proposal.command else { continue };
            let id = key.public_key.id;
            if applied.before.issuance().jwt_key(&id).is_none() {
                let all = applied.before.federation().datacenters().map(|other| other.name.clone());
                self.required.insert(id, all.chain([own.clone()]).collect());
                self.created_at.insert(id, after.now().min(context.shared.clock.now()));
            }
        }
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let ClientEvent::JwtSigned { key } = event else { return };
        context.shared.mark(CoveragePoint::JwtSigned);

        self.used.insert(*key);
        if self.is_last_resort(key, self.latest_time.max(context.shared.clock.now())) {
            return;
        }

        let required = self.required.get(key);
        let published = self.published.get(key).cloned().unwrap_or_default();
        let missing = required.map(|required| required.difference(&published).map(Name::to_string).collect::<Vec<_>>());

        let text = match missing {
            Some(missing) if missing.is_empty() => return,
            Some(missing) => format!("key {key} signed a JWT-SVID before it was published in {}", missing.join(", ")),
            None => format!("key {key} signed a JWT-SVID, but no datacenter has published it"),
        };
        context.shared.violate(NAME, text);
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        Outcome, State,
        id::NodeId,
        key::{Der, KeyKind, PublicKey},
    };

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied};

    const KEY: KeyId = KeyId([1; 20]);

    #[test]
    fn detects_an_unpublished_key() {
        let fixture = InvariantFixture::new();
        JwtKeyIsPublished::default().on_client_event(&fixture.context(), &ClientEvent::JwtSigned { key: KEY });
        fixture.assert_violated(NAME);
    }

    #[test]
    fn a_key_may_sign_once_every_existing_datacenter_has_published_it() {
        let name = |text: &str| Name::parse("datacenter", text).unwrap();
        let published = |all: &[&str]| BTreeMap::from([(KEY, all.iter().map(|text| name(text)).collect())]);

        for (in_second, is_good) in [(true, true), (false, false)] {
            let all: &[&str] = if in_second { &["dc1", "dc2"] } else { &["dc1"] };
            let mut invariant = JwtKeyIsPublished {
                required: published(&["dc1", "dc2"]),
                published: published(all),
                ..JwtKeyIsPublished::default()
            };
            let fixture = InvariantFixture::new();
            invariant.on_client_event(&fixture.context(), &ClientEvent::JwtSigned { key: KEY });
            if is_good { fixture.assert_holds() } else { fixture.assert_violated(NAME) }
        }

        // The invariant ignores the log entries of a datacenter that is not bootstrapped.
        let public_key = PublicKey { kind: KeyKind::EcP256, spki: Der::from(&b"key"[..]), id: KEY };
        let command = Command::PublishJwtKey(Box::new(JwtKey::new(name("dc1"), NodeId(1), public_key)));
        let mut invariant = JwtKeyIsPublished::default();
        let entry = AppliedEntry { after: State::default(), ..applied("a", 1, &[command], &[Outcome::Done]) };
        invariant.on_first_apply(&InvariantFixture::new().context(), &entry);
        assert!(invariant.required.is_empty());
    }
}
