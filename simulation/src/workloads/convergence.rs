//! Compares each secondary datacenter's replicated tables with the primary's, record by record.

use std::collections::BTreeMap;

use carrack_authority::{
    State,
    access::{
        acl::{self, Policy, Token},
        intention::Intention,
    },
    federation::{Datacenter, Table},
    id::{KeyId, Revision},
    issuance::service_names::AssignedNames,
    revocation::Revocation,
    roots::root::{Root, RootPhase},
    time::Timestamp,
};

use crate::world::{PRIMARY, datacenter_name, shared::RunContext};

/// Returns a description of the first difference for each secondary that has not converged with the primary.
pub(super) fn not_converged(shared: &RunContext) -> Vec<String> {
    let state = |datacenter| {
        let running =
            shared.servers_of(datacenter).filter(|server| server.is_core()).find_map(|server| server.context());
        running.map(|context| context.replica.state().state.clone())
    };
    let Some(primary) = state(PRIMARY) else { return vec!["no server of the primary is running".into()] };

    let difference = |secondary| match state(secondary) {
        None => Some("no server is running".into()),
        Some(secondary) => replication_difference(&primary, &secondary),
    };
    let secondaries = (0..shared.scenario.datacenters()).skip(1);
    secondaries
        .filter_map(|secondary| {
            Some(format!("{} differs from the primary: {}", datacenter_name(secondary), difference(secondary)?))
        })
        .collect()
}

fn replication_difference(primary: &State, secondary: &State) -> Option<String> {
    let is_own_record_current = secondary.own_datacenter().is_some_and(|own| {
        let known = primary.federation().datacenter(&own.name).map(|known| without_local_fields(known));
        known == Some(without_local_fields(&own))
            && primary.federation().servers_of(&own.name) == Some(&secondary.cluster().own_servers())
    });
    if !is_own_record_current {
        return Some("its own datacenter record or server list".into());
    }

    Table::ALL.into_iter().find_map(|table| first_difference(primary, secondary, table))
}

/// Returns a datacenter record with the fields cleared that each datacenter sets locally.
fn without_local_fields(datacenter: &Datacenter) -> Datacenter {
    let created = Revision(0);
    let modified = Revision(0);
    Datacenter { joined_at: Timestamp::EPOCH, created, modified, ..datacenter.clone() }
}

/// Returns the sequence number of the last root activation that a datacenter has replicated.
fn replicated_activation(state: &State) -> u64 {
    state.roots().pending_activation().map_or_else(|| state.roots().mesh().activation(), |pending| pending.activation)
}

/// Returns the first difference between a table in the primary and a secondary's replica. Revisions and timestamps that
/// are local to each log are ignored.
pub(crate) fn first_difference(primary: &State, secondary: &State, table: Table) -> Option<String> {
    let created = Revision(0);
    let modified = Revision(0);
    match table {
        Table::Ca if primary.roots().ca_config().config != secondary.roots().ca_config().config => {
            Some("the configuration".into())
        }
        Table::Ca if primary.roots().mesh().activation() != replicated_activation(secondary) => {
            Some("the number of the last activation".into())
        }
        Table::Ca if primary.cluster().is_halted() != secondary.cluster().is_primary_halted() => {
            Some("the halt flag".into())
        }
        Table::Ca => {
            // Until a secondary activates the new root, its roots keep their old phases, so phases are not compared.
            let has_activated = secondary.roots().pending_activation().is_none();
            let normalize = |root: &Root| {
                let mut root = Root { created, modified, phase_since: Timestamp::EPOCH, ..root.clone() };
                root.material.sealed_key = None;
                if !has_activated {
                    (root.phase, root.activation) = (RootPhase::Prepared, 0);
                }
                // A secondary has no activation number for a root whose activation it skipped, so compare only the
                // active root's number.
                if root.phase != RootPhase::Active {
                    root.activation = 0;
                }
                root
            };

            let roots = |state: &State| -> BTreeMap<_, _> {
                state.roots().mesh().bundle().iter().map(|root| (root.material.id, normalize(root))).collect()
            };
            first_differing_key(&roots(primary), &roots(secondary)).map(|root| format!("root {root}"))
        }
        Table::Datacenters => {
            let own = secondary.cluster().identity().map(|cluster| cluster.id);
            let others = |state: &State| -> BTreeMap<_, _> {
                let here = state
                    .own_datacenter()
                    .map(|here| (without_local_fields(&here), Some(state.cluster().own_servers())));
                let all = state
                    .federation()
                    .datacenters()
                    .map(|other| (without_local_fields(other), state.federation().servers_of(&other.name).cloned()));
                // Skip the secondary's own record, which the secondary reports to the primary instead of replicating
                // it.
                let all = all.chain(here).filter(|(other, _)| Some(other.cluster) != own);
                all.map(|(other, servers)| (other.name.clone(), (other, servers))).collect()
            };
            first_differing_key(&others(primary), &others(secondary)).map(|name| format!("the datacenter {name}"))
        }
        Table::Policies => {
            let policies = |state: &State| -> BTreeMap<_, _> {
                let policies = state.access().acl().policies();
                policies.map(|policy| (policy.id, Policy { created, modified, ..Policy::clone(policy) })).collect()
            };
            let roles = |state: &State| -> BTreeMap<_, _> {
                state
                    .access()
                    .acl()
                    .roles()
                    .map(|role| (role.id, acl::Role { created, modified, ..acl::Role::clone(role) }))
                    .collect()
            };
            let policy =
                first_differing_key(&policies(primary), &policies(secondary)).map(|policy| format!("policy {policy}"));
            let names = |state: &State| -> BTreeMap<_, _> {
                let named = state.issuance().named_services().all();
                named
                    .map(|record| {
                        (record.service.clone(), AssignedNames { created, modified, ..AssignedNames::clone(record) })
                    })
                    .collect()
            };

            policy
                .or_else(|| first_differing_key(&roles(primary), &roles(secondary)).map(|role| format!("role {role}")))
                .or_else(|| {
                    first_differing_key(&names(primary), &names(secondary))
                        .map(|service| format!("the DNS names of {service}"))
                })
        }
        Table::Tokens => {
            let now = primary.now().max(secondary.now());
            let tokens = |state: &State| -> BTreeMap<_, _> {
                // Include the primary's tokens that are shadowed by a local token with the same ID.
                let tokens = state.access().acl().tokens().chain(state.access().shadowed_tokens(state.cluster()));
                let tokens = tokens.filter(|token| !token.is_local && token.expires_at.is_none_or(|end| end > now));
                tokens.map(|token| (token.accessor, Token { created, modified, ..Token::clone(token) })).collect()
            };
            first_differing_key(&tokens(primary), &tokens(secondary)).map(|token| format!("token {token}"))
        }
        Table::Revocations => {
            let now = primary.now().max(secondary.now());
            let revoked = |state: &State| -> BTreeMap<_, _> {
                let revoked = state.revocation().revoked_leaves().all().filter(|revocation| {
                    revocation.until >= now && !secondary.revocation().is_unforwarded(&revocation.serial)
                });
                revoked
                    .map(|revocation| {
                        (revocation.serial, Revocation { created, modified, ..Revocation::clone(revocation) })
                    })
                    .collect()
            };
            first_differing_key(&revoked(primary), &revoked(secondary))
                .map(|serial| format!("the revocation of {serial}"))
        }
        Table::RevokedIssuers => {
            // A revocation is deleted when its root is no longer trusted, and roots are replicated in another table.
            let trusts = |state: &State, root: &KeyId| state.roots().trusted_roots(state.cluster()).contains(root);
            let is_leaving = |root: &KeyId| trusts(secondary, root) && !trusts(primary, root);

            let now = primary.now().max(secondary.now());
            let revoked = |state: &State| -> BTreeMap<_, _> {
                let revoked = state
                    .revocation()
                    .revoked_issuers()
                    .all()
                    .filter(|revocation| revocation.until >= now && !is_leaving(&revocation.root));
                revoked.map(|revocation| (revocation.issuer, revocation.clone())).collect()
            };
            first_differing_key(&revoked(primary), &revoked(secondary))
                .map(|issuer| format!("the revoked issuer {issuer}"))
        }
        Table::Intentions => {
            let intentions = |state: &State| -> BTreeMap<_, _> {
                let intentions = state.access().intentions().all();
                intentions
                    .map(|intention| (intention.key(), Intention { created, modified, ..Intention::clone(intention) }))
                    .collect()
            };
            first_differing_key(&intentions(primary), &intentions(secondary))
                .map(|key| format!("the intention {}", key.0))
        }
    }
}

/// Returns the first key that has different values in the two maps, or that is missing from one of them.
fn first_differing_key<K: Ord + Clone, V: PartialEq>(one: &BTreeMap<K, V>, other: &BTreeMap<K, V>) -> Option<K> {
    one.keys().chain(other.keys()).find(|key| one.get(*key) != other.get(*key)).cloned()
}
