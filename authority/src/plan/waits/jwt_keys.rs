//! The waits of JWT-SVID signing keys. A key signs once every datacenter publishes it, or once its server has no other.

use std::{collections::BTreeMap, time::Duration};

use super::{Wait, WaitKind, Waits, rules::EMERGENCY_WAIT};
use crate::{
    federation::Table,
    id::NodeId,
    issuance::trust::{JWT_KEY_SIGNING_PERIOD, JwtKey},
    roots::rotation::UNREACHABLE_AFTER,
    spiffe::Name,
    time::Timestamp,
};

/// A server publishes its next key when the current one has this much of its signing period left.
const RENEWAL_MARGIN: Duration = Duration::from_secs(JWT_KEY_SIGNING_PERIOD.as_secs() / 2);

/// Selects the key that signs among one server's keys. It prefers a key that every datacenter publishes, and then the
/// older key, so that verifiers have as long as possible to fetch the newer one.
pub fn jwt_signing_key<'a>(keys: impl IntoIterator<Item = &'a JwtKey>, now: Timestamp) -> Option<&'a JwtKey> {
    let is_ready = |key: &JwtKey| key.unconfirmed.is_empty() || published_at(key).plus(EMERGENCY_WAIT) <= now;

    let usable = keys.into_iter().filter(|key| now < key.signs_until && is_ready(key));
    usable.min_by_key(|key| (!key.unconfirmed.is_empty(), key.signs_until))
}

fn published_at(key: &JwtKey) -> Timestamp {
    key.signs_until.minus(JWT_KEY_SIGNING_PERIOD)
}

impl<'a> Waits<'a> {
    /// Returns one wait for each datacenter that lacks a key, for the key that signs first.
    pub(super) fn for_jwt_keys(&self) -> Vec<Wait> {
        let mut first_keys: BTreeMap<&Name, (Timestamp, &JwtKey)> = BTreeMap::new();

        for keys in self.jwt_keys_by_server().values() {
            let confirmed_until = keys.iter().filter(|key| key.unconfirmed.is_empty()).map(|key| key.signs_until).max();

            for key in keys {
                let deadline = published_at(key).plus(EMERGENCY_WAIT).max(confirmed_until.unwrap_or_default());
                // This datacenter has the key, although the primary may not have its confirmation yet. The primary has
                // it too, even if it was promoted before it could confirm that.
                let cluster = self.state.cluster();
                let has_key = |name: &Name| cluster.is_own_datacenter(name) || cluster.primary() == Some(name);
                let lacking = key.unconfirmed.iter().filter(|name| !has_key(name));

                for name in lacking {
                    if first_keys.get(name).is_none_or(|(earlier, _)| deadline < *earlier) {
                        first_keys.insert(name, (deadline, key));
                    }
                }
            }
        }

        let waits = first_keys.into_iter().map(|(name, (deadline, key))| {
            let parties = self.list_datacenter(name);
            let wait = self.open(WaitKind::JwtKey, Some(key.public_key.id), parties, published_at(key));
            Wait { deadline: Some(deadline), ..wait }.harmful_if(deadline <= self.now)
        });
        waits.collect()
    }

    /// Announces when a secondary stops issuing JWT-SVIDs, because only the primary can publish its next keys.
    pub(super) fn for_jwt_key_renewal(&self) -> Option<Wait> {
        let cluster = self.state.cluster();
        let primary = cluster.primary()?;
        let own = &cluster.identity()?.datacenter;

        let last_contact = self.state.federation().replication_progress(Table::Policies).last_contact;
        if self.now.since(last_contact) < UNREACHABLE_AFTER {
            return None;
        }

        let signs_until = |node: NodeId| {
            let keys = self.state.issuance().jwt_keys().filter(|key| key.datacenter == *own && key.node == node);
            keys.map(|key| key.signs_until).max()
        };
        let deadline = cluster.members().filter_map(|server| signs_until(server.node)).min()?;

        let wait = self.open(WaitKind::JwtKeyRenewal, None, self.list_datacenter(primary), last_contact);
        Some(Wait { deadline: Some(deadline), ..wait }.harmful_if(deadline.since(self.now) <= RENEWAL_MARGIN))
    }

    /// Returns the keys that are in their signing period.
    fn jwt_keys_by_server(&self) -> BTreeMap<(&'a Name, NodeId), Vec<&'a JwtKey>> {
        let mut by_server: BTreeMap<_, Vec<&JwtKey>> = BTreeMap::new();

        for key in self.state.issuance().jwt_keys().filter(|key| self.now < key.signs_until) {
            by_server.entry((&key.datacenter, key.node)).or_default().push(key);
        }
        by_server
    }
}
