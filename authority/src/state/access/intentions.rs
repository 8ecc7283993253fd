//! Applies commands that write a single intention or all intentions of a destination. Watchers are notified per
//! destination.

use std::{collections::BTreeSet, sync::Arc};

use super::AccessState;
use crate::{
    access::intention::{
        Effect, Intention, IntentionKey, Intentions, OWN_FULL_ID, Party,
        bounds::{self, DESTINATION_BYTES_MAX, INTENTIONS_MAX, PORTS_MAX, SERVICE_INTENTIONS_BYTES_MAX},
    },
    federation::{Page, Table},
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    state::{
        ApplyContext, ClusterState, FederationState, Revisions,
        apply_context::ChangedDestination,
        check,
        replay::{FOREIGN_SOURCES, PORT_INTENTIONS, SOURCE_ORDER},
    },
};

/// The name for an intention in error messages, such as the one with which a secondary datacenter rejects a write.
const INTENTION_LABEL: &str = "an intention";

impl AccessState {
    pub const fn intentions(&self) -> &Intentions {
        &self.intentions
    }

    /// Returns the order in which a destination's sources were written. The slice is empty if that is the order of
    /// their names.
    pub fn source_order(&self, destination: &Party) -> &[Party] {
        self.source_orders.get(destination).map(|order| &**order).unwrap_or_default()
    }

    /// Returns the revision of the last change to the intentions of exactly this destination, or zero if it has none.
    pub(in crate::state) fn destination_revision(&self, revisions: &Revisions, destination: &Party) -> Revision {
        if self.intentions.has_destination(destination) {
            revisions.modified_under_name(&WatchKey::for_exact_destination(destination))
        } else {
            Revision::default()
        }
    }

    pub(in crate::state) fn put_intention(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        expected: Revision,
        intention: &Intention,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary(INTENTION_LABEL)?;

        let mut intention = intention.clone();
        // JWT requirements belong to the destination. Copy them so that writing a single intention cannot bypass them.
        if let Some(other) = self.intentions.for_destination(&intention.destination).next() {
            intention.jwt.clone_from(&other.jwt);
        }
        let Some(intention) = self.with_stored_metadata(change, &intention) else { return Ok(Outcome::Done) };

        check::unchanged(describe_intention(&intention), expected, intention.modified)?;
        self.check_source_and_destination(cluster, federation, &intention)?;
        if intention.modified == Revision::default() {
            check::has_capacity("intentions", self.intentions.count(), INTENTIONS_MAX)?;
        }
        self.check_destination_size(&intention)?;
        self.check_intention(change, &intention)?;

        self.write_intention(change, intention);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn delete_intention(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        destination: &Party,
        source: &Party,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary(INTENTION_LABEL)?;

        if let Some(stored) = self.intentions.exact(destination, source) {
            let key = stored.key();
            self.remove_intention_and_replicate(change, key);
        }
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn put_service_intentions(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        revisions: &Revisions,
        expected: Option<Revision>,
        (destination, intentions): (&Party, &[Intention]),
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary(INTENTION_LABEL)?;
        check_intention_set(destination, intentions)?;

        let sources: BTreeSet<&Party> = intentions.iter().map(|intention| &intention.source).collect();
        let removed = self.intentions.for_destination(destination).filter(|stored| !sources.contains(&stored.source));
        let removed: Vec<IntentionKey> = removed.map(|stored| stored.key()).collect();
        let put: Vec<Intention> =
            intentions.iter().filter_map(|intention| self.with_stored_metadata(change, intention)).collect();
        if removed.is_empty() && put.is_empty() {
            self.store_source_order(cluster, destination, intentions);
            return Ok(Outcome::Done);
        }

        self.check_expected(revisions, destination, expected)?;
        let added = put.iter().filter(|intention| intention.modified == Revision::default()).count();
        check::at_most("intentions", self.intentions.count() + added - removed.len(), INTENTIONS_MAX)?;
        self.check_service_size(destination, intentions.iter().map(Intention::bytes).sum())?;
        for intention in &put {
            if intention.modified == change.revision() {
                return Err(change.same_entry_conflict(describe_intention(intention)));
            }
            self.check_source_and_destination(cluster, federation, intention)?;
            self.check_intention(change, intention)?;
        }

        // Write before deleting, so that the destination is never left without intentions.
        for intention in put {
            self.write_intention(change, intention);
        }
        for key in removed {
            self.remove_intention_and_replicate(change, key);
        }
        self.store_source_order(cluster, destination, intentions);
        Ok(Outcome::Done)
    }

    /// Writes an intention from a backup. Unlike [`Self::put_intention`], it keeps the intention's own JWT requirement,
    /// because the destination's other intentions are being restored too.
    pub(in crate::state) fn restore_intention(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        saved: &Intention,
    ) -> Result<(), Rejection> {
        cluster.require_primary(INTENTION_LABEL)?;
        let Some(restored) = self.with_stored_metadata(change, saved) else { return Ok(()) };

        self.check_source_and_destination(cluster, federation, &restored)?;
        self.check_destination_size(&restored)?;
        self.check_intention(change, &restored)?;

        self.write_intention(change, restored);
        check::at_most("intentions", self.intentions.count(), INTENTIONS_MAX)
    }

    /// Rejects an intention whose source or destination is invalid.
    fn check_source_and_destination(
        &self,
        cluster: &ClusterState,
        federation: &FederationState,
        intention: &Intention,
    ) -> Result<(), Rejection> {
        self.check_full_id(cluster, federation, &intention.source)?;
        self.check_port(cluster, federation, &intention.destination)?;
        self.check_namespaces_of([&intention.destination, &intention.source])
    }

    /// Checks a destination that is a port. An older datacenter would deny the port's whole service.
    fn check_port(
        &self,
        cluster: &ClusterState,
        federation: &FederationState,
        destination: &Party,
    ) -> Result<(), Rejection> {
        let Party::Port(port) = destination else { return Ok(()) };
        cluster.require(PORT_INTENTIONS)?;
        cluster.require_datacenters(federation, PORT_INTENTIONS)?;

        let other_ports = self.intentions.ports_of(port.service()).filter(|other| *other != destination).count();
        check::has_capacity(&format!("ports of `{}` that have intentions", port.service()), other_ports, PORTS_MAX)
    }

    /// Checks a source that is a full SPIFFE ID. It must name a service account in the local trust domain, or any
    /// identity in a federated trust domain.
    fn check_full_id(
        &self,
        cluster: &ClusterState,
        federation: &FederationState,
        source: &Party,
    ) -> Result<(), Rejection> {
        let (Some(id), Some(identity)) = (source.full_id(), cluster.identity()) else { return Ok(()) };
        let theirs = id.trust_domain();
        let ours = &identity.trust_domain;

        let reason = if theirs == ours {
            if matches!(source, Party::Account(_)) {
                return Ok(());
            }
            OWN_FULL_ID.to_owned()
        } else if federation.federated_bundle(theirs).is_some() {
            return cluster.require(FOREIGN_SOURCES);
        } else {
            format!(
                "the SPIFFE ID belongs to trust domain {theirs}, which is not federated with the local trust \
                 domain {ours}; run `carrack bundle federate` or `carrack bundle set` first"
            )
        };
        Err(check::invalid(format!("the source {id}"), reason))
    }

    /// Stores the order in which a destination's sources were written, because Terraform compares it with its
    /// configuration.
    fn store_source_order(&mut self, cluster: &ClusterState, destination: &Party, written: &[Intention]) {
        let sources = |rows: &[&Intention]| -> Arc<[Party]> { rows.iter().map(|row| row.source.clone()).collect() };
        let mut rows: Vec<&Intention> = written.iter().collect();
        let as_written = sources(&rows);
        rows.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));

        if as_written == sources(&rows) {
            self.source_orders.remove(destination);
        } else if cluster.supports(SOURCE_ORDER) {
            self.source_orders.insert(destination.clone(), as_written);
        }
    }

    pub(in crate::state) fn delete_service_intentions(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        revisions: &Revisions,
        expected: Option<Revision>,
        destination: &Party,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary(INTENTION_LABEL)?;
        self.check_expected(revisions, destination, expected)?;

        let removed: Vec<IntentionKey> =
            self.intentions.for_destination(destination).map(|stored| stored.key()).collect();
        for key in removed {
            self.remove_intention_and_replicate(change, key);
        }
        Ok(Outcome::Done)
    }

    /// Returns the intention with the timestamps and revisions of the stored version, or `None` if the write would
    /// change nothing.
    fn with_stored_metadata(&self, change: &ApplyContext, intention: &Intention) -> Option<Intention> {
        let former = self.intentions.exact(&intention.destination, &intention.source);
        let mut intention = intention.clone();
        let initial = (change.revision(), Revision::default(), change.now, change.now);
        (intention.created, intention.modified, intention.created_at, intention.updated_at) =
            former.map_or(initial, |former| (former.created, former.modified, former.created_at, former.updated_at));

        (former.map(|former| &**former) != Some(&intention)).then_some(intention)
    }

    fn check_expected(
        &self,
        revisions: &Revisions,
        destination: &Party,
        expected: Option<Revision>,
    ) -> Result<(), Rejection> {
        let stored = self.destination_revision(revisions, destination);
        let what = || format!("the destination `{destination}`");
        expected.map_or(Ok(()), |expected| check::unchanged(what(), expected, stored))
    }

    /// Validates an intention before it is written.
    fn check_intention(&self, change: &ApplyContext, intention: &Intention) -> Result<(), Rejection> {
        let key = intention.key();
        if intention.modified == Revision::default() {
            change.check_not_recreated(&describe_intention(intention), key.0)?;
            if self.intentions.find_by_key(key).is_some() {
                return Err(Rejection::AlreadyExists { what: format!("another intention with the key {}", key.0) });
            }
        }

        let owner = intention.legacy_id.and_then(|id| self.intentions.find_by_legacy_id(id));
        if owner.is_some_and(|owner| owner.key() != key) {
            return Err(Rejection::AlreadyExists { what: "an intention with this ID".into() });
        }

        check_intention_form(intention)
    }

    /// Checks the total size of a destination's intentions, which are sent to agents in a single message.
    fn check_destination_size(&self, intention: &Intention) -> Result<(), Rejection> {
        let former = self.intentions.exact(&intention.destination, &intention.source);
        let others = self.intentions.bytes_of_destination(&intention.destination);
        let others = others - former.map_or(0, |former| former.bytes());
        self.check_service_size(&intention.destination, others + intention.bytes())
    }

    /// Checks that `destination` can have `bytes` of intentions. A service and its ports share one limit.
    fn check_service_size(&self, destination: &Party, bytes: usize) -> Result<(), Rejection> {
        let mut related = Vec::new();
        if let Some(service) = destination.service() {
            related.extend(self.intentions.ports_of(service).filter(|port| *port != destination).cloned());
        }
        if let Party::Port(port) = destination {
            related.push(self.intentions.stored_spelling(&Party::Service(port.service().clone())));
        }

        let related_bytes: usize = related.iter().map(|other| self.intentions.bytes_of_destination(other)).sum();
        check::at_most("bytes in the intentions of one destination", related_bytes + bytes, DESTINATION_BYTES_MAX)
    }

    fn write_intention(&mut self, change: &mut ApplyContext, mut intention: Intention) {
        intention.modified = change.revision();
        intention.updated_at = change.now;

        change.record_for_replication(Table::Intentions, intention.key().0);
        self.store_intention(change, intention);
    }

    pub(in crate::state) fn remove_intention_and_replicate(&mut self, change: &mut ApplyContext, key: IntentionKey) {
        if let Some(removed) = self.drop_intention(change, key) {
            change.note_deletion(key.0, removed.modified);
            change.record_for_replication(Table::Intentions, key.0);
        }
    }

    fn drop_intention(&mut self, change: &mut ApplyContext, key: IntentionKey) -> Option<Arc<Intention>> {
        let removed = self.intentions.delete(key)?;
        if !self.intentions.has_destination(&removed.destination) {
            self.source_orders.remove(&removed.destination);
        }

        self.touch_intentions_of(change, &removed.destination);
        Some(removed)
    }

    fn store_intention(&mut self, change: &mut ApplyContext, intention: Intention) {
        let destination = intention.destination.clone();
        self.intentions.put(Arc::new(intention));
        self.touch_intentions_of(change, &destination);
    }

    /// Notifies a destination's watchers and updates its revision.
    fn touch_intentions_of(&self, change: &mut ApplyContext, destination: &Party) {
        // A service's ports share the revision of its name in lowercase, which must therefore outlive its own intentions.
        let (owner, has_ports) = match destination.service() {
            Some(service) => (&Party::Service(service.clone()), self.intentions.ports_of(service).next().is_some()),
            None => (destination, false),
        };
        let (exact_key, any_case_key) = (WatchKey::for_exact_destination(owner), WatchKey::for_destination(owner));

        change.touch_destination(ChangedDestination {
            exact_key,
            has_intentions: self.intentions.has_destination(owner) || (has_ports && exact_key == any_case_key),
            any_case_key,
            has_intentions_in_any_case: self.intentions.has_entry(owner) || has_ports,
        });
    }

    pub(in crate::state) fn check_replicated_intentions(&self, put: &[Intention]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, intentions that the primary has deleted may still be present
        // here.
        let added = put.iter().filter(|intention| self.intentions.find_by_key(intention.key()).is_none()).count();
        check::at_most("intentions", self.intentions.count() + added, 2 * INTENTIONS_MAX)?;
        put.iter().try_for_each(check_intention_form)
    }

    pub(in crate::state) fn replicate_intentions(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[Intention],
        deleted: &[IntentionKey],
    ) {
        let mut removed = deleted.to_vec();
        if let Some(page) = page {
            let received_keys: BTreeSet<IntentionKey> = put.iter().map(Intention::key).collect();
            let local_keys = self.intentions.after(page.after.map(IntentionKey)).map(|intention| intention.key());
            let local_keys = local_keys.take_while(|key| page.contains(key.0));
            removed.extend(local_keys.filter(|key| !received_keys.contains(key)));
        }

        // Write before deleting, so that a changing destination is never left without intentions.
        for received in put {
            self.replicate_intention(change, received);
        }
        for key in removed {
            self.drop_intention(change, key);
        }
    }

    fn replicate_intention(&mut self, change: &mut ApplyContext, received: &Intention) {
        let stored = self.intentions.find_by_key(received.key());
        let initial = (change.revision(), change.revision());
        let (created, modified) = stored.map_or(initial, |stored| (stored.created, stored.modified));
        let mut intention = Intention { created, modified, ..received.clone() };
        if stored.is_some_and(|stored| **stored == intention) {
            return;
        }
        intention.modified = change.revision();

        // IDs are unique in the primary. A local intention with this ID has therefore been changed or deleted there,
        // and a later update will reflect that.
        let owner = intention.legacy_id.and_then(|id| self.intentions.find_by_legacy_id(id));
        if let Some(other) = owner.map(|owner| owner.key()).filter(|owner| *owner != intention.key()) {
            self.drop_intention(change, other);
        }

        self.store_intention(change, intention);
    }

    /// Writes the order of a destination's sources from a backup or an import.
    pub(in crate::state) fn restore_source_order(&mut self, destination: &Party, sources: &Arc<[Party]>) {
        if sources.is_empty() || !self.intentions.has_destination(destination) {
            self.source_orders.remove(destination);
        } else {
            self.source_orders.insert(destination.clone(), sources.clone());
        }
    }
}

fn describe_intention(intention: &Intention) -> String {
    format!("the intention `{}` => `{}`", intention.source, intention.destination)
}

/// Checks an intention's structure and size limits, for both local writes and replicated intentions. The proposer has
/// already compiled its regular expressions.
fn check_intention_form(intention: &Intention) -> Result<(), Rejection> {
    if let Effect::Permissions(permissions) = &intention.effect {
        if permissions.is_empty() {
            return Err(check::invalid(
                describe_intention(intention),
                "the intention has neither an action nor permissions",
            ));
        }
        if intention.destination.is_wildcard() {
            let reason = "Permissions cannot be specified on intentions with wildcarded destinations";
            return Err(check::invalid(describe_intention(intention), reason));
        }
    }

    if intention.source.port().is_some() {
        return Err(check::invalid(describe_intention(intention), "only a destination can have a port"));
    }

    bounds::check(intention).map_err(|error| check::invalid(describe_intention(intention), error.to_string()))
}

/// Validates a destination's complete set of intentions as a whole.
fn check_intention_set(destination: &Party, intentions: &[Intention]) -> Result<(), Rejection> {
    let reject = |reason: &str| Err(check::invalid(format!("the destination `{destination}`"), reason));
    if intentions.is_empty() {
        return reject("At least one source is required");
    }
    if intentions.iter().any(|intention| intention.destination != *destination) {
        return reject("one of the submitted intentions names a different destination");
    }

    let bytes = intentions.iter().map(Intention::bytes).sum();
    check::at_most("bytes in a destination's complete set of intentions", bytes, SERVICE_INTENTIONS_BYTES_MAX)?;

    let sources: BTreeSet<&Party> = intentions.iter().map(|intention| &intention.source).collect();
    let ids = intentions.iter().filter_map(|intention| intention.legacy_id);
    let distinct: BTreeSet<_> = ids.clone().collect();
    if sources.len() != intentions.len() || distinct.len() != ids.count() {
        return reject("the same source or intention ID appears in more than one of the submitted intentions");
    }
    Ok(())
}
