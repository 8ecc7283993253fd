//! Conversions between domain types and the protobuf messages that datacenters exchange over the WAN.

mod acl;
mod digest;
mod history;
pub(super) mod intentions;
mod names;
mod people;
pub mod rotation;
mod rotation_settings;
pub mod switchover;
mod tombstones;
mod trust;
pub(super) mod withdrawals;

use std::time::Duration;

use bytes::Bytes;
use std::collections::BTreeSet;

use self::history::{history_from_wire, history_to_wire, position_from_wire, position_to_wire};
use carrack_authority::{
    access::{
        acl::{AccessorId, PolicyId},
        intention::IntentionKey,
    },
    federation::{CaTable, Change, Cursor, Datacenter, EmergencyControls, KnownDatacenter, KnownServers, Page, Table},
    id::{KeyId, NodeId, Revision, Serial},
    key::{Der, PublicKey},
    recovery::history::Succession,
    revocation::{Revocation, RevokedIssuer},
    roots::{
        ca_config::CaConfig,
        root::{CrossCert, NewRoot, Root, RootPhase},
    },
    spiffe::Name,
    time::Timestamp,
};
use uuid::Uuid;

pub(super) use self::acl::{rule_from_wire, rule_to_wire};
pub use self::digest::{expiring_records_digest, replicated_table_digest};
use self::{
    acl::{policy_from_wire, policy_to_wire, role_from_wire, role_to_wire, token_from_wire, token_to_wire},
    intentions::{intention_from_wire, intention_to_wire},
    names::{service_names_from_wire, service_names_to_wire},
    rotation::{tainted_from_wire, tainted_to_wire},
    tombstones::{revocations_from_wire, revocations_to_wire},
    trust::{bundle_from_wire, bundle_to_wire, jwt_key_from_wire, jwt_key_to_wire},
    withdrawals::{withdrawals_from_wire, withdrawals_to_wire},
};
use crate::wan;

/// A message from another server that has a missing or invalid field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what} in a message from another server: {reason}")]
pub struct MalformedMessage {
    /// Description of the invalid field.
    pub what: &'static str,
    pub reason: String,
}

pub(crate) fn malformed_field(what: &'static str, reason: impl ToString) -> MalformedMessage {
    MalformedMessage { what, reason: reason.to_string() }
}

/// Parses a DER-encoded SubjectPublicKeyInfo. Fails if the key type is not supported.
pub fn public_key_from_wire(spki: &[u8]) -> Result<PublicKey, MalformedMessage> {
    PublicKey::from_spki(spki).map_err(|error| malformed_field("JWT-SVID signing key", error))
}

/// Converts a replicated table to its protobuf enum value.
pub const fn table_to_wire(table: Table) -> wan::Table {
    match table {
        Table::Ca => wan::Table::Ca,
        Table::Datacenters => wan::Table::Datacenters,
        Table::Policies => wan::Table::Policies,
        Table::Tokens => wan::Table::Tokens,
        Table::Intentions => wan::Table::Intentions,
        Table::Revocations => wan::Table::Revocations,
        Table::RevokedIssuers => wan::Table::RevokedIssuers,
    }
}

/// Converts a protobuf enum value to a replicated table.
pub fn table_from_wire(number: i32) -> Result<Table, MalformedMessage> {
    match wan::Table::try_from(number) {
        Ok(wan::Table::Ca) => Ok(Table::Ca),
        Ok(wan::Table::Datacenters) => Ok(Table::Datacenters),
        Ok(wan::Table::Policies) => Ok(Table::Policies),
        Ok(wan::Table::Tokens) => Ok(Table::Tokens),
        Ok(wan::Table::Intentions) => Ok(Table::Intentions),
        Ok(wan::Table::Revocations) => Ok(Table::Revocations),
        Ok(wan::Table::RevokedIssuers) => Ok(Table::RevokedIssuers),
        Ok(wan::Table::Unspecified) | Err(_) => {
            Err(malformed_field("table", format!("unknown replication table number {number}")))
        }
    }
}

/// Converts a replication cursor to its protobuf form.
pub fn cursor_to_wire(cursor: &Cursor) -> wan::Cursor {
    wan::Cursor {
        revision: cursor.revision.0,
        reading: cursor.reading.map(|revision| revision.0),
        after: key_to_wire(cursor.after),
    }
}

/// Parses a replication cursor. A missing cursor means the start of the table.
pub fn cursor_from_wire(cursor: Option<wan::Cursor>) -> Result<Cursor, MalformedMessage> {
    let cursor = cursor.unwrap_or_default();
    Ok(Cursor {
        revision: Revision(cursor.revision),
        reading: cursor.reading.map(Revision),
        after: key_from_wire("cursor", &cursor.after)?,
    })
}

/// Builds the response that carries one table change to a secondary datacenter. `to` is the secondary's cursor after it
/// applies the change.
pub fn follow_response_to_wire(
    change: &Change,
    to: &Cursor,
    is_all: bool,
    primary_revision: Revision,
) -> wan::FollowResponse {
    let change = match change {
        Change::Nothing => None,
        Change::Ca(ca) => Some(wan::follow_response::Change::Ca(ca_to_wire(ca, &EmergencyControls::default()))),
        Change::CaAndSwitches(ca, controls) => Some(wan::follow_response::Change::Ca(ca_to_wire(ca, controls))),
        Change::CaAndSettings(ca, controls, settings) => {
            let rotation_settings = Some(rotation_settings::to_wire(settings));
            Some(wan::follow_response::Change::Ca(wan::CaTable { rotation_settings, ..ca_to_wire(ca, controls) }))
        }
        Change::Datacenters(datacenters) => {
            let datacenters = datacenters.iter().map(|datacenter| datacenter_to_wire(datacenter, None)).collect();
            let table = wan::DatacentersTable { datacenters, ..wan::DatacentersTable::default() };
            Some(wan::follow_response::Change::Datacenters(table))
        }
        Change::DatacentersAndServers(known) => Some(datacenters_to_wire(known, &BTreeSet::new(), None)),
        Change::DatacentersAndLimits(known, forbidden) => Some(datacenters_to_wire(known, forbidden, None)),
        Change::DatacentersAndSuccession(known, forbidden, succession) => {
            Some(datacenters_to_wire(known, forbidden, Some(succession)))
        }
        Change::Policies { page, put, deleted } => Some(wan::follow_response::Change::Policies(wan::PoliciesChange {
            page: page.as_ref().map(page_to_wire),
            put: put.iter().map(policy_to_wire).collect(),
            deleted: deleted.iter().map(|id| uuid_to_wire(id.0)).collect(),
            roles: Vec::new(),
            names: Vec::new(),
            keys: Vec::new(),
            bundles: Vec::new(),
        })),
        batch @ (Change::PoliciesAndRoles { page, put, roles, keys, bundles, deleted, .. }
        | Change::PoliciesAndNames { page, put, roles, keys, bundles, deleted, .. }) => {
            Some(wan::follow_response::Change::Policies(wan::PoliciesChange {
                page: page.as_ref().map(page_to_wire),
                put: put.iter().map(policy_to_wire).collect(),
                deleted: deleted.iter().map(|id| uuid_to_wire(id.0)).collect(),
                roles: roles.iter().map(role_to_wire).collect(),
                names: batch.assigned_names().iter().map(service_names_to_wire).collect(),
                keys: keys.iter().map(jwt_key_to_wire).collect(),
                bundles: bundles.iter().map(bundle_to_wire).collect(),
            }))
        }
        batch @ (Change::Tokens { page, put, deleted } | Change::TokensAndCreators { page, put, deleted, .. }) => {
            Some(wan::follow_response::Change::Tokens(wan::TokensChange {
                page: page.as_ref().map(page_to_wire),
                put: put.iter().map(token_to_wire).collect(),
                deleted: deleted.iter().map(|id| uuid_to_wire(id.0)).collect(),
                creators: batch.creators().iter().map(people::creator_to_wire).collect(),
            }))
        }
        Change::Revocations { page, put } => Some(revocations_to_wire(page.as_ref(), put, &[])),
        Change::RevocationsAndTombstones { page, put, tombstones } => {
            Some(revocations_to_wire(page.as_ref(), put, tombstones))
        }
        Change::RevokedIssuers(all) => {
            let all = all.iter().map(revoked_issuer_to_wire).collect();
            Some(wan::follow_response::Change::RevokedIssuers(wan::RevokedIssuersChange { all, withdrawals: None }))
        }
        Change::Withdrawals(all) => Some(wan::follow_response::Change::RevokedIssuers(withdrawals_to_wire(all))),
        Change::Intentions { page, put, deleted } => {
            Some(wan::follow_response::Change::Intentions(wan::IntentionsChange {
                page: page.as_ref().map(page_to_wire),
                put: put.iter().map(intention_to_wire).collect(),
                deleted: deleted.iter().map(|key| uuid_to_wire(key.0)).collect(),
            }))
        }
    };

    let to = Some(cursor_to_wire(to));
    let primary_revision = primary_revision.0;
    wan::FollowResponse { to, primary_revision, is_all, change, ..wan::FollowResponse::default() }
}

/// Parses a replication response from the primary. Returns the change, the secondary's cursor after applying it,
/// whether the secondary has then caught up, and the primary's revision.
pub fn follow_response_from_wire(
    response: wan::FollowResponse,
) -> Result<(Change, Cursor, bool, Revision), MalformedMessage> {
    let to = cursor_from_wire(response.to)?;
    let is_all = response.is_all;

    let change = match response.change {
        None => Change::Nothing,
        Some(wan::follow_response::Change::Ca(mut ca)) => {
            let is_halted = ca.is_halted;
            let tainted = ca.tainted.iter().map(tainted_from_wire).collect::<Result<_, _>>()?;
            let settings = rotation_settings::from_wire(&ca.rotation_settings.take().unwrap_or_default())?;
            Change::ca(ca_from_wire(ca)?, EmergencyControls { is_halted, tainted }, settings)
        }
        Some(wan::follow_response::Change::Datacenters(table)) => {
            let datacenters = table.datacenters.into_iter().map(datacenter_from_wire);
            let forbidden = table.forbidden_promotions.iter().map(|name| name_from_wire("datacenter", name));
            let (known, forbidden) = (datacenters.collect::<Result<_, _>>()?, forbidden.collect::<Result<_, _>>()?);

            match table.history {
                Some(history) => {
                    let key = table.succession_key.map(|key| der_from_wire(&key));
                    let rolled_back_at = table.rolled_back_at_ms.map(Timestamp);
                    let restored = table.restored.map(position_from_wire).transpose()?;

                    let succession = Succession { history: history_from_wire(history)?, key, rolled_back_at, restored };
                    Change::DatacentersAndSuccession(known, forbidden, Box::new(succession))
                }
                None => Change::datacenters(known, forbidden),
            }
        }
        Some(wan::follow_response::Change::Policies(change)) => {
            let page = change.page.as_ref().map(page_from_wire).transpose()?;
            let put = change.put.into_iter().map(policy_from_wire).collect::<Result<_, _>>()?;
            let deleted = uuids_from_wire("deleted policy", &change.deleted)?.into_iter().map(PolicyId).collect();
            let roles: Vec<_> = change.roles.iter().map(role_from_wire).collect::<Result<_, _>>()?;
            let names: Vec<_> = change.names.iter().map(service_names_from_wire).collect::<Result<_, _>>()?;
            let keys: Vec<_> = change.keys.iter().map(jwt_key_from_wire).collect::<Result<_, _>>()?;
            let bundles: Vec<_> = change.bundles.iter().map(bundle_from_wire).collect::<Result<_, _>>()?;
            Change::PoliciesAndNames { page, put, roles, names, keys, bundles, deleted }.into_oldest_form()
        }
        Some(wan::follow_response::Change::Tokens(change)) => Change::tokens(
            change.page.as_ref().map(page_from_wire).transpose()?,
            change.put.into_iter().map(token_from_wire).collect::<Result<_, _>>()?,
            uuids_from_wire("deleted token", &change.deleted)?.into_iter().map(AccessorId).collect(),
            change.creators.into_iter().map(people::creator_from_wire).collect::<Result<_, _>>()?,
        ),
        Some(wan::follow_response::Change::Revocations(change)) => revocations_from_wire(change)?,
        Some(wan::follow_response::Change::RevokedIssuers(change)) => withdrawals_from_wire(change)?,
        Some(wan::follow_response::Change::Intentions(change)) => Change::Intentions {
            page: change.page.as_ref().map(page_from_wire).transpose()?,
            put: change.put.into_iter().map(intention_from_wire).collect::<Result<_, _>>()?,
            deleted: uuids_from_wire("deleted intention", &change.deleted)?.into_iter().map(IntentionKey).collect(),
        },
    };

    Ok((change, to, is_all, Revision(response.primary_revision)))
}

fn ca_to_wire(ca: &CaTable, controls: &EmergencyControls) -> wan::CaTable {
    let config = &ca.config;
    wan::CaTable {
        trust_domain: ca.trust_domain.to_string(),
        config: Some(wan::CaConfig {
            leaf_ttl_ms: millis(config.leaf_ttl),
            intermediate_ttl_ms: millis(config.intermediate_ttl),
            root_ttl_ms: millis(config.root_ttl),
            key_kind: config.key_kind.to_string(),
            csr_max_per_second: config.csr_max_per_second,
            csr_max_concurrent: config.csr_max_concurrent,
        }),
        roots: ca.roots.iter().map(root_to_wire).collect(),
        activation: ca.activation,
        is_halted: controls.is_halted,
        tainted: controls.tainted.iter().map(tainted_to_wire).collect(),
        rotation_settings: None,
    }
}

fn ca_from_wire(ca: wan::CaTable) -> Result<CaTable, MalformedMessage> {
    let config = ca.config.ok_or_else(|| malformed_field("CA configuration", "the field is missing"))?;
    Ok(CaTable {
        trust_domain: ca.trust_domain.parse().map_err(|error| malformed_field("trust domain", error))?,
        config: CaConfig {
            leaf_ttl: Duration::from_millis(config.leaf_ttl_ms),
            intermediate_ttl: Duration::from_millis(config.intermediate_ttl_ms),
            root_ttl: Duration::from_millis(config.root_ttl_ms),
            key_kind: config.key_kind.parse().map_err(|error| malformed_field("key type", error))?,
            csr_max_per_second: config.csr_max_per_second,
            csr_max_concurrent: config.csr_max_concurrent,
        },
        roots: ca.roots.into_iter().map(root_from_wire).collect::<Result<_, _>>()?,
        activation: ca.activation,
    })
}

fn root_to_wire(root: &Root) -> wan::Root {
    let material = &root.material;
    wan::Root {
        id: Bytes::copy_from_slice(&material.id.0),
        provider: material.provider.clone(),
        certificate: der_to_wire(&material.certificate),
        chain: material.chain.iter().map(der_to_wire).collect(),
        key_kind: material.key_kind.to_string(),
        not_before_ms: material.not_before.0,
        not_after_ms: material.not_after.0,
        phase: match root.phase {
            RootPhase::Prepared => wan::RootPhase::Prepared,
            RootPhase::Active => wan::RootPhase::Active,
            RootPhase::Retired => wan::RootPhase::Retired,
        }
        .into(),
        activation: root.activation,
        cross_cert: root.cross_cert.as_ref().map(|cross_cert| wan::CrossCert {
            certificate: der_to_wire(&cross_cert.certificate),
            signed_by: Bytes::copy_from_slice(&cross_cert.signed_by.0),
            not_before_ms: cross_cert.not_before.0,
            not_after_ms: cross_cert.not_after.0,
        }),
    }
}

fn root_from_wire(root: wan::Root) -> Result<Root, MalformedMessage> {
    let phase = match root.phase() {
        wan::RootPhase::Prepared => RootPhase::Prepared,
        wan::RootPhase::Active => RootPhase::Active,
        wan::RootPhase::Retired => RootPhase::Retired,
        wan::RootPhase::Unspecified => return Err(malformed_field("root", format!("unknown phase {}", root.phase))),
    };

    let cross_cert = root.cross_cert.map(|cross_cert| {
        Ok::<_, MalformedMessage>(CrossCert {
            certificate: der_from_wire(&cross_cert.certificate),
            signed_by: key_id_from_wire("cross-signed certificate", &cross_cert.signed_by)?,
            not_before: Timestamp(cross_cert.not_before_ms),
            not_after: Timestamp(cross_cert.not_after_ms),
        })
    });

    Ok(Root {
        material: NewRoot {
            id: key_id_from_wire("root", &root.id)?,
            provider: root.provider,
            certificate: der_from_wire(&root.certificate),
            chain: root.chain.iter().map(|der| der_from_wire(der)).collect(),
            key_kind: root.key_kind.parse().map_err(|error| malformed_field("key type", error))?,
            not_before: Timestamp(root.not_before_ms),
            not_after: Timestamp(root.not_after_ms),
            sealed_key: None,
        },
        phase,
        activation: root.activation,
        cross_cert: cross_cert.transpose()?,
        phase_since: Timestamp::EPOCH,
        created: Revision(0),
        modified: Revision(0),
    })
}

fn datacenters_to_wire(
    known: &[KnownDatacenter],
    forbidden_promotions: &BTreeSet<Name>,
    succession: Option<&Succession>,
) -> wan::follow_response::Change {
    let datacenters = known.iter().map(|known| datacenter_to_wire(&known.datacenter, known.servers.as_ref())).collect();

    wan::follow_response::Change::Datacenters(wan::DatacentersTable {
        datacenters,
        forbidden_promotions: forbidden_promotions.iter().map(Name::to_string).collect(),
        history: succession.map(|succession| history_to_wire(&succession.history)),
        succession_key: succession.and_then(|succession| succession.key.as_ref()).map(der_to_wire),
        rolled_back_at_ms: succession.and_then(|succession| succession.rolled_back_at).map(|time| time.0),
        restored: succession.and_then(|succession| succession.restored.as_ref()).map(position_to_wire),
    })
}

fn datacenter_to_wire(datacenter: &Datacenter, servers: Option<&KnownServers>) -> wan::Datacenter {
    wan::Datacenter {
        name: datacenter.name.to_string(),
        cluster: uuid_to_wire(datacenter.cluster),
        server_roots: datacenter.server_roots.iter().map(der_to_wire).collect(),
        wan_addresses: datacenter.wan_addresses.clone(),
        is_primary: datacenter.is_primary,
        servers: servers.map(servers_to_wire),
    }
}

fn datacenter_from_wire(datacenter: wan::Datacenter) -> Result<KnownDatacenter, MalformedMessage> {
    let servers = datacenter.servers.map(|servers| servers_from_wire(&servers));
    let datacenter = Datacenter {
        name: name_from_wire("datacenter", &datacenter.name)?,
        cluster: uuid_from_wire("cluster", &datacenter.cluster)?,
        server_roots: datacenter.server_roots.iter().map(|der| der_from_wire(der)).collect(),
        wan_addresses: datacenter.wan_addresses,
        is_primary: datacenter.is_primary,
        joined_at: Timestamp::EPOCH,
        created: Revision(0),
        modified: Revision(0),
    };
    Ok(KnownDatacenter { datacenter, servers })
}

/// Converts a datacenter's server IDs to their protobuf form.
pub fn servers_to_wire(servers: &KnownServers) -> wan::Servers {
    wan::Servers { present: servers.present.iter().map(|node| node.0).collect(), next: servers.next.0 }
}

/// Converts a datacenter's server IDs from their protobuf form. The state machine validates them later.
pub fn servers_from_wire(servers: &wan::Servers) -> KnownServers {
    KnownServers { present: servers.present.iter().copied().map(NodeId).collect(), next: NodeId(servers.next) }
}

/// Converts a leaf's revocation to its protobuf form.
pub fn revocation_to_wire(revocation: &Revocation) -> wan::Revocation {
    wan::Revocation {
        serial: Bytes::copy_from_slice(&revocation.serial.0),
        until_ms: revocation.until.0,
        reason: revocation.reason.clone(),
        revoked_at_ms: revocation.revoked_at.0,
    }
}

/// Parses a 20-byte serial number.
pub fn serial_from_wire(bytes: &[u8]) -> Result<Serial, MalformedMessage> {
    <[u8; 20]>::try_from(bytes).map(Serial).map_err(|error| malformed_field("serial number of a revocation", error))
}

/// Parses a leaf's revocation from its protobuf form.
pub fn revocation_from_wire(revocation: wan::Revocation) -> Result<Revocation, MalformedMessage> {
    Ok(Revocation {
        serial: serial_from_wire(&revocation.serial)?,
        until: Timestamp(revocation.until_ms),
        reason: revocation.reason,
        revoked_at: Timestamp(revocation.revoked_at_ms),
        created: Revision(0),
        modified: Revision(0),
    })
}

/// Converts a revoked issuer to its protobuf form.
pub fn revoked_issuer_to_wire(revoked: &RevokedIssuer) -> wan::RevokedIssuer {
    wan::RevokedIssuer {
        issuer: Bytes::copy_from_slice(&revoked.issuer.0),
        root: Bytes::copy_from_slice(&revoked.root.0),
        until_ms: revoked.until.0,
        reason: revoked.reason.clone(),
        revoked_at_ms: revoked.revoked_at.0,
    }
}

/// Parses a revoked issuer from its protobuf form.
pub fn revoked_issuer_from_wire(revoked: wan::RevokedIssuer) -> Result<RevokedIssuer, MalformedMessage> {
    Ok(RevokedIssuer {
        issuer: key_id_from_wire("revoked issuer", &revoked.issuer)?,
        root: key_id_from_wire("root of a revoked issuer certificate", &revoked.root)?,
        until: Timestamp(revoked.until_ms),
        reason: revoked.reason,
        revoked_at: Timestamp(revoked.revoked_at_ms),
    })
}

fn page_to_wire(page: &Page) -> wan::Page {
    wan::Page { after: key_to_wire(page.after), upto: key_to_wire(page.upto) }
}

fn page_from_wire(page: &wan::Page) -> Result<Page, MalformedMessage> {
    Ok(Page { after: key_from_wire("page", &page.after)?, upto: key_from_wire("page", &page.upto)? })
}

fn key_to_wire(key: Option<Uuid>) -> Bytes {
    key.map_or_else(Bytes::new, uuid_to_wire)
}

fn key_from_wire(what: &'static str, key: &[u8]) -> Result<Option<Uuid>, MalformedMessage> {
    if key.is_empty() { Ok(None) } else { uuid_from_wire(what, key).map(Some) }
}

/// Encodes a UUID as 16 bytes.
pub fn uuid_to_wire(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

/// Parses a UUID from 16 bytes.
pub fn uuid_from_wire(what: &'static str, bytes: &[u8]) -> Result<Uuid, MalformedMessage> {
    Uuid::from_slice(bytes).map_err(|error| malformed_field(what, error))
}

fn uuids_from_wire(what: &'static str, all: &[Bytes]) -> Result<Vec<Uuid>, MalformedMessage> {
    all.iter().map(|bytes| uuid_from_wire(what, bytes)).collect()
}

/// Parses and validates a name. `what` describes the field for the error message.
pub fn name_from_wire(what: &'static str, text: &str) -> Result<Name, MalformedMessage> {
    Name::parse(what, text).map_err(|error| malformed_field(what, error))
}

/// Parses a service name, which includes its namespace unless that is `default`.
pub fn service_from_wire(what: &'static str, text: &str) -> Result<Name, MalformedMessage> {
    Name::parse_service(what, text).map_err(|error| malformed_field(what, error))
}

fn names(what: &'static str, texts: &[String]) -> Result<Vec<Name>, MalformedMessage> {
    texts.iter().map(|text| name_from_wire(what, text)).collect()
}

/// Parses a 20-byte key identifier.
pub fn key_id_from_wire(what: &'static str, bytes: &[u8]) -> Result<KeyId, MalformedMessage> {
    <[u8; 20]>::try_from(bytes).map(KeyId).map_err(|error| malformed_field(what, error))
}

/// Copies a DER value into a protobuf `bytes` field.
pub fn der_to_wire(der: &Der) -> Bytes {
    Bytes::copy_from_slice(der.as_bytes())
}

/// Wraps bytes as a DER value, without validating them.
pub fn der_from_wire(bytes: &[u8]) -> Der {
    Der::from(bytes)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
