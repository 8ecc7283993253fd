//! The old and new values in audit records. ACL objects and intentions have the JSON format of the HTTP API. Every
//! other record is shown by an explicit list of fields, so that no key, ciphertext or secret digest can reach the log.

use std::collections::BTreeSet;

use carrack_authority::{
    State,
    acme::AcmeRecord,
    crl::CrlStateRecord,
    id::{Digest, KeyId},
    mesh::LinkerdAnchors,
    root::{Ca, SealedKey},
    state::StateRecord,
    takeover::LostServers,
    time::format_go_duration,
    tombstone::Withdrawn,
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::{
    audit::Description,
    service::{
        acl::{
            entries::{policy_entry, token_entry},
            namespaces::namespace_entry,
            roles::role_entry,
        },
        compromise::exposure::removed_datacenter_entry,
        intention::entries::intention_entry,
        login::{auth_methods::method_entry, binding_rules::rule_entry},
    },
};

/// The target and the value of an object.
type Object = (String, Value);

/// Describes a record of `state` for the audit log.
pub fn describe(record: &StateRecord, state: &State) -> Option<Description> {
    let describers = [access_control, certificate_authority, membership, datacenter];
    let (target, value) = describers.into_iter().find_map(|describe| describe(record, state))?;
    Some(Description { target, value })
}

fn texts<T: ToString>(items: impl IntoIterator<Item = T>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

fn recipients(sealed: Option<&SealedKey>) -> Option<Value> {
    sealed.map(
        |it| json!({ "Servers": Vec::from_iter(it.slots.iter().map(|(node, _)| node.0)), "Recovery": it.recovery }),
    )
}

fn access_control(record: &StateRecord, state: &State) -> Option<Object> {
    Some(match record {
        StateRecord::Token(it) => (format!("token/{}", it.accessor), json!(token_entry(it, state))),
        StateRecord::Policy(it) => (format!("policy/{}", it.name), json!(policy_entry(it, state))),
        StateRecord::Role(it) if it.of_namespace.is_some() => {
            (format!("namespace/{}", it.namespace()), json!(namespace_entry(it, state)))
        }
        StateRecord::Role(it) => (format!("role/{}", it.name), json!(role_entry(it, state))),
        StateRecord::AuthMethod(it) => (format!("auth-method/{}", it.name), json!(method_entry(it, state))),
        StateRecord::BindingRule(it) => (format!("binding-rule/{}", it.id), json!(rule_entry(it, state))),
        StateRecord::Intention(it) => {
            (format!("intention/{} => {}", it.source, it.destination), json!(intention_entry(it)))
        }
        StateRecord::TokenSecretKey(it) => {
            ("token-secrets".into(), json!({ "Readable": true, "SealedTo": recipients(Some(&it.sealed)) }))
        }
        StateRecord::Acme(AcmeRecord::Key(it)) => {
            ("acme-key".into(), json!({ "SealedTo": recipients(Some(&it.sealed)) }))
        }
        StateRecord::Acme(AcmeRecord::Credential(it)) => {
            (format!("acme-credential/{}", it.id), json!({ "Service": it.service.as_str() }))
        }
        StateRecord::Acme(AcmeRecord::Extension(id, _)) => {
            (format!("acme-credential/{id}"), json!({ "IncludeCommonName": true }))
        }
        StateRecord::Acme(AcmeRecord::Account(it)) => {
            let (credential, key) = (it.credential.to_string(), it.key.thumbprint().to_string());
            let value = json!({ "Credential": credential, "KeyThumbprint": key, "Deactivated": it.is_deactivated });
            (format!("acme-account/{}", it.id), value)
        }
        StateRecord::AssignedNames(it) => (format!("dns-names/{}", it.service), json!({ "Names": texts(&it.names) })),
        StateRecord::ServiceNames(it) => (format!("dns-names/{}", it.service), json!({ "Names": texts(&it.names) })),
        _ => return None,
    })
}

fn certificate_authority(record: &StateRecord, state: &State) -> Option<Object> {
    Some(match record {
        StateRecord::Head(head) => {
            let config = &head.config.config;
            let value = json!({
                "LeafCertTTL": format_go_duration(config.leaf_ttl),
                "IntermediateCertTTL": format_go_duration(config.intermediate_ttl),
                "RootCertTTL": format_go_duration(config.root_ttl),
                "KeyType": config.key_kind.as_str(),
                "CSRMaxPerSecond": config.csr_max_per_second,
                "CSRMaxConcurrent": config.csr_max_concurrent,
            });
            ("ca-config".into(), value)
        }
        StateRecord::LeafLifetimes(lifetimes) => {
            let value = json!({
                "DefaultLeafTTL": lifetimes.default.map(format_go_duration),
                "EarlierLeavesExpireAt": lifetimes.earlier_leaves_expire_at.to_string(),
            });
            ("leaf-lifetimes".into(), value)
        }
        StateRecord::RotationPeriod(it) => ("rotation-schedule".into(), json!({ "Period": format_go_duration(*it) })),
        StateRecord::Rotation(it) => {
            let value = json!({
                "Cause": it.cause.as_str(),
                "FormerRoot": it.former.to_string(),
                "NewRoot": it.root.map(|root| root.to_string()),
                "CrossSigned": it.is_cross_signed,
                "Paused": it.is_paused,
                "Forced": it.is_forced,
                "Activated": it.activated_at.is_some(),
            });
            (format!("rotation/{}", it.id), value)
        }
        StateRecord::Root(ca, it) => {
            let value = json!({
                "CA": if *ca == Ca::Mesh { "mesh" } else { "server" },
                "Phase": it.phase.as_str(),
                "Provider": it.material.provider,
                "KeyType": it.material.key_kind.as_str(),
                "NotAfter": it.material.not_after.to_string(),
                "CrossSignedBy": it.cross_cert.as_ref().map(|cross_cert| cross_cert.signed_by.to_string()),
                "SealedTo": recipients(it.material.sealed_key.as_ref()),
            });
            (format!("root/{}", it.material.id), value)
        }
        StateRecord::TaintedRoot(it) => {
            (format!("root/{}/taint", it.root), json!({ "Reason": it.reason, "Compromised": it.is_compromised }))
        }
        StateRecord::RequestedRoot(it) => {
            (format!("root-request/{}", it.key), json!({ "Provider": it.provider, "KeyType": it.key_kind.as_str() }))
        }
        StateRecord::SuccessionKey(it) => {
            (format!("succession-key/{}", it.id), json!({ "SealedTo": recipients(it.sealed_key.as_ref()) }))
        }
        StateRecord::CredentialHistory(history) => {
            let current =
                history.versions.iter().filter_map(|(id, versions)| Some((id, versions.values().next_back()?)));
            let known_since: Value = current.map(|(id, version)| (id.clone(), version.known_since.0)).collect();

            let value =
                json!({ "KnownSinceIndex": known_since, "DismissedServers": texts(&history.dismissed_servers) });
            ("provider-credentials".into(), value)
        }
        StateRecord::ExternalProvider(it) => {
            let value =
                json!({ "Type": it.kind, "Location": it.location, "SettingsWrittenAt": it.written_at.to_string() });
            (format!("provider/{}", it.id), value)
        }
        StateRecord::Issuer(it) => {
            let server =
                state.cluster().member(it.node).map_or_else(|| it.node.to_string(), |member| member.name.to_string());
            let value = json!({ "Server": server, "Root": it.root.to_string(), "NotAfter": it.not_after.to_string() });
            (format!("issuer/{}", it.id), value)
        }
        StateRecord::RemoteIssuer(it) => {
            let (root, not_after) = (it.root.to_string(), it.not_after.to_string());
            let value = json!({ "Datacenter": it.datacenter.as_str(), "NodeID": it.node.0, "Root": root, "NotAfter": not_after });
            (format!("issuer/{}", it.id), value)
        }
        StateRecord::RevokedIssuer(it) => {
            (format!("issuer/{}/revocation", it.issuer), json!({ "Reason": it.reason, "Until": it.until.to_string() }))
        }
        StateRecord::Tombstone(tombstone) => {
            let target = match tombstone.subject {
                Withdrawn::DrainedIssuer(id) => format!("issuer/{id}/drain"),
                Withdrawn::Issuer { issuer, .. } => format!("issuer/{}/withdrawal", issuer.id),
                _ => return None,
            };
            (target, json!({ "Until": tombstone.until.to_string() }))
        }
        StateRecord::CrossSignature(it) => {
            (format!("root/{}/signer/{}", it.root, it.signed_by), json!({ "Revoked": it.is_revoked }))
        }
        StateRecord::MeshTrust(it) => {
            let ids = |roots: &BTreeSet<KeyId>| Vec::from_iter(roots.iter().map(KeyId::to_string));
            let linkerd = if let LinkerdAnchors::Confirmed(roots) = &it.linkerd { Some(ids(roots)) } else { None };
            let istio = it.istio.as_ref().map(|(roots, _)| ids(roots));
            ("mesh-trust".into(), json!({ "LinkerdAnchorIDs": linkerd, "IstioRootIDs": istio }))
        }
        StateRecord::RootWarning(root, warning) => (format!("root/{root}/warning/{warning:?}"), json!({})),
        StateRecord::Revocation(it) => (
            format!("certificate/{}/revocation", it.serial),
            json!({ "Reason": it.reason, "Until": it.until.to_string() }),
        ),
        StateRecord::JwtKey(it) => {
            let value = json!({ "Datacenter": it.datacenter.as_str(), "NodeID": it.node.0, "NotAfter": it.not_after.to_string() });
            (format!("jwt-key/{}", it.public_key.id), value)
        }
        StateRecord::FederatedBundle(it) => {
            let digest = Digest(Sha256::digest(&it.document).into()).to_string();
            let value = json!({ "URL": it.endpoint.as_ref().map(|endpoint| &endpoint.url), "DocumentSHA256": digest });
            (format!("bundle/{}", it.trust_domain), value)
        }
        _ => return None,
    })
}

fn membership(record: &StateRecord, _: &State) -> Option<Object> {
    let one_time_token =
        |expires_at: &dyn ToString, is_used: bool| json!({ "ExpiresAt": expires_at.to_string(), "Used": is_used });
    Some(match record {
        StateRecord::Member(it) => {
            let value = json!({
                "NodeID": it.node.0,
                "RaftAddress": it.addresses.raft,
                "GRPCAddress": it.addresses.grpc,
                "WANAddress": it.addresses.wan,
                "FeatureLevel": it.supports.0,
                "PublicKeySHA256": it.certificate.as_ref().map(|certificate| certificate.public_key.to_string()),
                "CertificateExpiry": it.certificate.as_ref().map(|certificate| certificate.not_after.to_string()),
                "Leaving": it.is_leaving,
            });
            (format!("server/{}", it.name), value)
        }
        StateRecord::Crl(CrlStateRecord::Subscriber(it)) => {
            (format!("crl-subscriber/{}", it.id), json!({ "ExpiresAt": it.expires_at.to_string() }))
        }
        StateRecord::Party(party) => (party.id.to_string(), json!({ "Dismissed": party.is_dismissed })),
        StateRecord::Agent(it) => {
            (format!("agent/{}", it.node), json!({ "PublicKeySHA256": it.public_key.to_string() }))
        }
        StateRecord::Datacenter(it) => {
            let value = json!({
                "ClusterID": it.cluster.to_string(),
                "Primary": it.is_primary,
                "WANAddresses": it.wan_addresses,
                "ServerRootsSHA256": texts(it.server_roots.iter().map(|root| root.digest())),
            });
            (format!("datacenter/{}", it.name), value)
        }
        StateRecord::RemovedDatacenter(it) => {
            (format!("removed-datacenter/{}", it.name), json!(removed_datacenter_entry(it)))
        }
        StateRecord::CompromisedServer(it) => {
            let value = json!({ "Server": it.name.as_ref().map(ToString::to_string), "Reason": it.reason });
            (format!("compromise/{}/{}", it.datacenter, it.node), value)
        }
        StateRecord::JoinToken(it) => {
            (format!("join-token/{}", it.node_name), one_time_token(&it.expires_at, it.consumed.is_some()))
        }
        StateRecord::AgentToken(it) => {
            (format!("agent-token/{}", it.node), one_time_token(&it.expires_at, it.consumed.is_some()))
        }
        StateRecord::FederationToken(it) => {
            (format!("federation-token/{}", it.datacenter), one_time_token(&it.expires_at, it.consumed.is_some()))
        }
        StateRecord::JoinSecrets(it) => {
            ("join-secret".into(), json!({ "Active": it.active.is_some(), "Retired": it.retired.len() }))
        }
        _ => return None,
    })
}

fn datacenter(record: &StateRecord, _: &State) -> Option<Object> {
    Some(match record {
        StateRecord::Cluster(it) => {
            let value = json!({
                "TrustDomain": it.trust_domain.as_str(),
                "FeatureLevel": it.feature_level.0,
                "Halted": it.is_halted,
                "RecoveryRecipients": it.recovery,
            });
            (format!("cluster/{}", it.datacenter), value)
        }
        StateRecord::Migration(it) => {
            let value = json!({ "ConsulIndex": it.consul_index, "RootKeys": texts(&it.roots), "Finished": it.finished_at.is_some() });
            ("import".into(), value)
        }
        StateRecord::Primary(name) => ("primary".into(), json!({ "Datacenter": name.as_str() })),
        StateRecord::SupersededBy(name) => ("primary".into(), json!({ "SupersededBy": name.as_str() })),
        StateRecord::Switchover(switchover) => {
            let id = &switchover.id;
            let fields = json!({ "From": id.from.as_str(), "To": id.to.as_str(), "Phase": switchover.phase.as_str() });
            ("switchover".into(), fields)
        }
        StateRecord::ForbiddenPromotion(name) => (format!("promotion-policy/{name}"), json!({ "NoPromotion": true })),
        StateRecord::PrimaryHalted(is_halted) => ("primary".into(), json!({ "Halted": is_halted })),
        StateRecord::Takeover(it) => {
            let kind = if matches!(it.lost, LostServers::Own(_)) { "recovery" } else { "promotion" };
            ("takeover".into(), json!({ "Type": kind, "LostServersDismissed": it.is_dismissed }))
        }
        _ => return None,
    })
}
