//! Decides which earlier certificates an order replaces. A certificate that is wrongly considered replaced no longer
//! protects its root from a revocation.

use std::collections::BTreeSet;

use carrack_authority::{
    State,
    access::acme::{AcmeOrder, is_dry_run_slot},
    id::Serial,
    issuance::Holder,
    key::KeyKind,
    x509::leaf_name::LeafName,
};

use super::{certificates::parse_certificate_id, orders::included_common_name};

/// Returns the slot for an order's leaf. The leaf supersedes the previous one in that slot.
pub(super) fn slot(state: &State, order: &AcmeOrder, key: KeyKind) -> String {
    order.slot_for(&distinguishing_names(state, order), key, is_dry_run(state, order))
}

/// Returns an order's names without the included common name, which certbot orders only on renewal.
fn distinguishing_names(state: &State, order: &AcmeOrder) -> BTreeSet<LeafName> {
    let acme = state.access().acme();
    let credential = acme.account(order.account).and_then(|account| acme.credential(account.credential));
    let common_name = credential.and_then(|credential| included_common_name(state, credential));

    let mut names = acme.names_of(order);
    names.retain(|name| common_name.is_none_or(|common| common.host() != name.host()));
    names
}

/// Recognizes certbot's `--dry-run`. It deactivates the valid authorizations of a new order, orders the same names
/// again, and discards the certificate.
fn is_dry_run(state: &State, order: &AcmeOrder) -> bool {
    let acme = state.access().acme();
    let names = acme.names_of(order);

    let earlier = acme.orders_of(order.account).take_while(|other| other.id != order.id);
    let previous = earlier.filter(|other| acme.names_of(other) == names).last();
    previous.is_some_and(|previous| previous.leaf.is_none() && acme.order_extension(previous.id).deactivated == names)
}

/// Returns the leaves in other slots that a finalized order replaces: the one whose stored slot has no key type, the
/// one from a dry run, and the one that the order names in `replaces` (RFC 9773 section 5).
pub(super) fn replaced_leaves(state: &State, order: &AcmeOrder, key: KeyKind) -> Vec<Serial> {
    let log = state.issuance().log();
    let Some(new) = order.leaf.as_ref().and_then(|(serial, _)| log.find(serial)) else { return Vec::new() };
    if is_dry_run_slot(&new.issuance.holder.slot) {
        return Vec::new();
    }

    let names = distinguishing_names(state, order);
    let mut slots = vec![order.slot_for(&names, key, true)];
    if names.len() == order.names.len() {
        slots.push(order.slot());
    }
    let in_slots = slots.into_iter().filter_map(|slot| {
        let holder = Holder { id: new.issuance.holder.id.clone(), slot: slot.into() };
        log.current_of(&holder, &new.issuance.identity)
    });

    let named = order.replaces.as_deref().and_then(|id| log.find(&parse_certificate_id(id)?.1?));
    let named = named.filter(|old| old.issuance.grant == new.issuance.grant && old.superseded_by.is_none());

    in_slots.chain(named).filter(|old| old.sequence < new.sequence).map(|old| old.issuance.serial).collect()
}
