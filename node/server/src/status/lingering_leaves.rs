//! Describes leaves that stay valid for longer than an operator would expect.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{
    State,
    id::KeyId,
    issuance::service_names::AssignedNames,
    plan::namespaces::{CRL_RESERVE, unrevoked_leaves},
    spiffe::{Identity, SpiffeId},
    time::Timestamp,
};

/// Maximum number of services or namespaces to name.
const NAMED_MAX: usize = 10;

/// Describes the deleted namespaces that have unrevoked leaves in this datacenter.
pub fn of_deleted_namespaces(state: &State) -> Vec<String> {
    let mut by_namespace = BTreeMap::<_, (usize, Timestamp)>::new();
    for record in unrevoked_leaves(state) {
        let (count, last_expiry) = by_namespace.entry(record.issuance.namespace().unwrap_or_default()).or_default();
        *count += 1;
        *last_expiry = record.issuance.not_after.max(*last_expiry);
    }

    let messages = by_namespace.into_iter().take(NAMED_MAX).map(|(namespace, (count, last_expiry))| {
        format!(
            "certificates of the deleted namespace `{namespace}` that are not revoked: {count}; the last expires at \
             {last_expiry}. Automatic revocation stops at the reserve of the revocation table, and at the last \
             {CRL_RESERVE} entries of a CRL"
        )
    });
    messages.collect()
}

/// Names the services whose own lifetime keeps `root` in the trust bundle for longer than `DefaultLeafTTL`.
pub fn long_lived_under(state: &State, root: KeyId) -> Option<String> {
    let issuers = state.issuance().issuers().filter(|issuer| issuer.root == root).map(|issuer| issuer.id).collect();
    let default_ttl = state.roots().default_leaf_ttl();

    let long_lived = state.issuance().named_services().all().filter(|record| record.ttl() > Some(default_ttl));
    let mut expiries: Vec<_> =
        long_lived.filter_map(|record| Some((last_expiry(state, record, &issuers)?, &record.service))).collect();
    expiries.sort_by_key(|(expiry, _)| Reverse(*expiry));

    let services: Vec<_> =
        expiries.iter().take(NAMED_MAX).map(|(expiry, service)| format!("{service} until {expiry}")).collect();
    (!services.is_empty()).then(|| {
        format!(
            "Long-lived certificates of this datacenter delay the removal of root {root}, unless they are replaced and \
         revoked: {}.",
            services.join(", ")
        )
    })
}

fn last_expiry(state: &State, record: &AssignedNames, issuers: &BTreeSet<KeyId>) -> Option<Timestamp> {
    let own = state.cluster().identity()?;
    let id = SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), record.service.clone());

    let leaves = state.issuance().log().for_identity(&Arc::new(Identity::Spiffe(id))).map(|record| &record.issuance);
    let valid = leaves.filter(|leaf| {
        issuers.contains(&leaf.issuer) && state.revocation().revoked_leaves().find_by_serial(&leaf.serial).is_none()
    });
    valid.map(|leaf| leaf.not_after).max()
}
