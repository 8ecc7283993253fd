//! Converts between the messages of the server-agent protocol and domain types.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use carrack_authority::{
    access::{
        acl::{AccessorId, Rule, resolve::Authorizer, rules::Resource},
        intention::{Action, DefaultPolicy, Intention},
        traffic::TrafficObservation,
    },
    id::{KeyId, Revision, Serial},
    key::{Der, PublicKey},
    revocation::{Revocations, RevokedIssuer, RevokedIssuers},
    roots::root::{CrossCert, NewRoot, Root, RootPhase},
    spiffe::{Name, TrustDomain},
    time::Timestamp,
    x509::CertificateFacts,
};
use prost::Message;
use uuid::Uuid;

use super::wan::{
    MalformedMessage, der_from_wire, der_to_wire,
    intentions::{intention_from_wire, intention_to_wire},
    key_id_from_wire, malformed_field, name_from_wire, public_key_from_wire, revoked_issuer_from_wire,
    revoked_issuer_to_wire, rule_from_wire, rule_to_wire, service_from_wire, uuid_from_wire, uuid_to_wire,
    withdrawals::{issuer_certificate_from_wire, issuer_certificate_to_wire},
};
use crate::{agent, wan};

/// The gRPC metadata key for the highest feature level that an agent can read.
pub const READS_KEY: &str = "carrack-reads";
/// The gRPC metadata key for an agent's node name. The name is used only in messages; the agent is identified by its
/// key.
pub const NODE_KEY: &str = "carrack-node";
/// The gRPC metadata key for the random hexadecimal ID that an agent process generates at startup. Two processes with
/// the same agent key indicate that a data directory was cloned to another host.
pub const PROCESS_KEY: &str = "carrack-process";

/// The trust bundle that a server sends to agents, together with the servers' addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BundleUpdate {
    /// The ID of the datacenter's Raft cluster.
    pub cluster: Uuid,
    pub trust_domain: TrustDomain,
    /// The name of the primary datacenter.
    pub primary: Name,
    /// The mesh CA roots in the trust bundle, without the fields that only servers need.
    pub roots: Vec<Root>,
    /// The roots of the server CA.
    pub server_roots: Vec<Der>,
    /// The addresses at which servers accept agent connections, as `host:port`.
    pub servers: Vec<String>,
    /// The policy for connections that match no intention.
    pub default_policy: DefaultPolicy,
    /// The issuers whose leaves must be rejected.
    pub revoked_issuers: RevokedIssuers,
    /// The IDs and certificates of the issuers of all datacenters. Empty unless a revoked issuer or root is trusted.
    pub issuers: Vec<(KeyId, Der)>,
    /// The issuers that are being phased out. Each maps to the time that an agent has to renew that issuer's leaves,
    /// counted from when it receives the trust bundle.
    pub leaving: BTreeMap<KeyId, Duration>,
    /// The deleted namespaces, whose identities are denied all connections.
    pub deleted_namespaces: BTreeSet<Name>,
    /// The services whose DNS names changed most recently, with the revision of each change.
    pub renamed: BTreeMap<Name, Revision>,
    /// The public keys that sign this trust domain's JWT-SVIDs.
    pub jwt_keys: Vec<PublicKey>,
    /// The bundles of federated trust domains, in the SPIFFE bundle format.
    pub federated_bundles: BTreeMap<TrustDomain, String>,
    /// The bundle's sequence number. It increases exactly when the set of roots or JWT keys changes.
    pub sequence: u64,
    /// The revoked roots, withdrawn issuers and revoked JWT-SVID keys, with the time at which each would have expired.
    pub revoked_keys: BTreeMap<KeyId, Timestamp>,
    /// The server has dropped the revocations that expired before this time.
    pub expiry_cutoff: Timestamp,
}

/// The revoked leaves, as a server sends them to an agent.
#[derive(Clone, Debug, Default)]
pub struct RevokedLeaves {
    /// The expiry time of each leaf.
    pub leaves: BTreeMap<Serial, Timestamp>,
    /// See [`BundleUpdate::expiry_cutoff`].
    pub expiry_cutoff: Timestamp,
}

/// A token's permissions in the datacenter, as a server sends them to an agent.
#[derive(Clone, Debug)]
pub struct TokenPermissions {
    /// The token's accessor ID, which is not secret.
    pub accessor: AccessorId,
    /// When the token expires, or `None` if it never does.
    pub expires_at: Option<Timestamp>,
    /// The revision of the last change to the token.
    pub modified: Revision,
    /// The token's resolved permissions.
    pub authorizer: Authorizer,
    /// The namespace that the token belongs to.
    pub namespace: Name,
}

/// The resource types that agents authorize locally. Servers authorize all others.
const RESOURCES: [Resource; 4] = [Resource::Agent, Resource::Intention, Resource::Node, Resource::Service];

/// Encodes a trust bundle for an agent.
pub fn bundle_to_wire(bundle: &BundleUpdate) -> agent::Bundle {
    agent::Bundle {
        cluster_id: uuid_to_wire(bundle.cluster),
        trust_domain: bundle.trust_domain.to_string(),
        roots: bundle.roots.iter().map(root_to_wire).collect(),
        server_roots: bundle.server_roots.iter().map(der_to_wire).collect(),
        servers: bundle.servers.clone(),
        primary: bundle.primary.to_string(),
        default_policy: default_policy_to_wire(bundle.default_policy).into(),
        revoked_issuers: bundle
            .revoked_issuers
            .all()
            .map(|revoked| revoked_issuer_to_wire(revoked).encode_to_vec().into())
            .collect(),
        issuers: bundle
            .issuers
            .iter()
            .map(|issuer| issuer_certificate_to_wire(issuer).encode_to_vec().into())
            .collect(),
        leaving: bundle.leaving.iter().map(leaving_to_wire).collect(),
        deleted_namespaces: bundle.deleted_namespaces.iter().map(Name::to_string).collect(),
        renamed: bundle.renamed.iter().map(renamed_to_wire).collect(),
        jwt_keys: bundle.jwt_keys.iter().map(|key| der_to_wire(&key.spki)).collect(),
        federated_bundles: bundle.federated_bundles.iter().map(federated_to_wire).collect(),
        sequence: bundle.sequence,
        revoked_keys: bundle.revoked_keys.iter().map(revoked_key_to_wire).collect(),
        expiry_cutoff_ms: Some(bundle.expiry_cutoff.0),
    }
}

fn revoked_key_to_wire((id, until): (&KeyId, &Timestamp)) -> agent::RevokedKey {
    agent::RevokedKey { id: Bytes::copy_from_slice(&id.0), until_ms: until.0 }
}

fn revoked_key_from_wire(key: &agent::RevokedKey) -> Result<(KeyId, Timestamp), MalformedMessage> {
    Ok((key_id_from_wire("revoked key", &key.id)?, Timestamp(key.until_ms)))
}

/// Parses a list of namespace names.
pub fn namespaces_from_wire(names: &[String]) -> Result<BTreeSet<Name>, MalformedMessage> {
    names.iter().map(|name| Name::parse_namespace(name).map_err(|error| malformed_field("namespace", error))).collect()
}

fn decode_issuer(bytes: &Bytes) -> Result<(KeyId, Der), MalformedMessage> {
    let issuer = wan::IssuerCertificate::decode(bytes.clone()).map_err(|error| malformed_field("issuer", error))?;
    issuer_certificate_from_wire(&issuer)
}

fn federated_to_wire((trust_domain, document): (&TrustDomain, &String)) -> agent::FederatedBundle {
    agent::FederatedBundle { trust_domain: trust_domain.to_string(), document: document.clone() }
}

fn federated_from_wire(bundle: agent::FederatedBundle) -> Result<(TrustDomain, String), MalformedMessage> {
    Ok((bundle.trust_domain.parse().map_err(|error| malformed_field("trust domain", error))?, bundle.document))
}

fn renamed_to_wire((service, at): (&Name, &Revision)) -> agent::Renamed {
    agent::Renamed { service: service.to_string(), revision: at.0 }
}

fn renamed_from_wire(renamed: &agent::Renamed) -> Result<(Name, Revision), MalformedMessage> {
    Ok((service_from_wire("service with DNS names", &renamed.service)?, Revision(renamed.revision)))
}

fn leaving_to_wire((issuer, within): (&KeyId, &Duration)) -> agent::Leaving {
    let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
    agent::Leaving { issuer: Bytes::copy_from_slice(&issuer.0), within_ms }
}

fn leaving_from_wire(leaving: &agent::Leaving) -> Result<(KeyId, Duration), MalformedMessage> {
    let issuer = <[u8; 20]>::try_from(&*leaving.issuer).map_err(|error| malformed_field("issuer", error))?;
    Ok((KeyId(issuer), Duration::from_millis(leaving.within_ms)))
}

/// Decodes a trust bundle received from a server.
pub fn bundle_from_wire(bundle: agent::Bundle) -> Result<BundleUpdate, MalformedMessage> {
    let default_policy = default_policy_from_wire(bundle.default_policy());

    Ok(BundleUpdate {
        default_policy,
        cluster: uuid_from_wire("cluster id", &bundle.cluster_id)?,
        trust_domain: bundle.trust_domain.parse().map_err(|error| malformed_field("trust domain", error))?,
        primary: name_from_wire("primary", &bundle.primary)?,
        roots: bundle.roots.into_iter().map(root_from_wire).collect::<Result<_, _>>()?,
        server_roots: bundle.server_roots.iter().map(|der| der_from_wire(der)).collect(),
        leaving: bundle.leaving.iter().map(leaving_from_wire).collect::<Result<_, _>>()?,
        deleted_namespaces: namespaces_from_wire(&bundle.deleted_namespaces)?,
        renamed: bundle.renamed.iter().map(renamed_from_wire).collect::<Result<_, _>>()?,
        servers: bundle.servers,
        revoked_issuers: bundle.revoked_issuers.iter().map(decode_revoked_issuer).collect::<Result<_, _>>()?,
        issuers: bundle.issuers.iter().map(decode_issuer).collect::<Result<_, _>>()?,
        jwt_keys: bundle.jwt_keys.iter().map(|spki| public_key_from_wire(spki)).collect::<Result<_, _>>()?,
        federated_bundles: bundle.federated_bundles.into_iter().map(federated_from_wire).collect::<Result<_, _>>()?,
        sequence: bundle.sequence,
        revoked_keys: bundle.revoked_keys.iter().map(revoked_key_from_wire).collect::<Result<_, _>>()?,
        expiry_cutoff: expiry_cutoff_from_wire(bundle.expiry_cutoff_ms)?,
    })
}

fn expiry_cutoff_from_wire(milliseconds: Option<u64>) -> Result<Timestamp, MalformedMessage> {
    milliseconds.map(Timestamp).ok_or_else(|| malformed_field("expiry cutoff", "it is missing"))
}

fn decode_revoked_issuer(message: &Bytes) -> Result<RevokedIssuer, MalformedMessage> {
    let revoked = wan::RevokedIssuer::decode(&**message).map_err(|error| malformed_field("revoked issuer", error))?;
    revoked_issuer_from_wire(revoked)
}

fn root_to_wire(root: &Root) -> agent::Root {
    agent::Root {
        certificate: der_to_wire(&root.material.certificate),
        phase: match root.phase {
            RootPhase::Prepared => agent::Phase::Prepared,
            RootPhase::Active => agent::Phase::Active,
            RootPhase::Retired => agent::Phase::Retired,
        }
        .into(),
        cross_cert: root.cross_cert.as_ref().map(|cross_cert| der_to_wire(&cross_cert.certificate)).unwrap_or_default(),
        created: root.created.0,
        modified: root.modified.0,
    }
}

/// Decodes a root. Fields that the message omits are taken from the root's certificate.
fn root_from_wire(root: agent::Root) -> Result<Root, MalformedMessage> {
    let phase = match root.phase() {
        agent::Phase::Prepared => RootPhase::Prepared,
        agent::Phase::Active => RootPhase::Active,
        agent::Phase::Retired => RootPhase::Retired,
        agent::Phase::Unspecified => return Err(malformed_field("root", format!("unknown phase {}", root.phase))),
    };
    let facts = CertificateFacts::read(&root.certificate).map_err(|error| malformed_field("root", error))?;
    let cross_cert = if root.cross_cert.is_empty() { None } else { Some(cross_cert_from_wire(&root.cross_cert)?) };

    Ok(Root {
        material: NewRoot {
            id: facts.key_id.unwrap_or(facts.public_key.id),
            provider: String::new(),
            certificate: der_from_wire(&root.certificate),
            chain: Vec::new(),
            key_kind: facts.public_key.kind,
            not_before: facts.not_before,
            not_after: facts.not_after,
            sealed_key: None,
        },
        phase,
        activation: 0,
        cross_cert,
        phase_since: Timestamp::EPOCH,
        created: Revision(root.created),
        modified: Revision(root.modified),
    })
}

fn cross_cert_from_wire(der: &[u8]) -> Result<CrossCert, MalformedMessage> {
    let facts = CertificateFacts::read(der).map_err(|error| malformed_field("cross-signed certificate", error))?;
    let signed_by = facts.authority_key_id.ok_or_else(|| {
        malformed_field("cross-signed certificate", "the certificate has no authority key identifier")
    })?;

    Ok(CrossCert {
        certificate: der_from_wire(der),
        signed_by,
        not_before: facts.not_before,
        not_after: facts.not_after,
    })
}

/// Encodes a traffic report.
pub fn traffic_to_wire(observations: &[TrafficObservation]) -> agent::Traffic {
    let seen = observations.iter().map(|observation| agent::Seen {
        source: observation.source.to_string(),
        destination: observation.destination.to_string(),
        allowed: observation.allowed,
        denied: observation.denied,
        is_allowed: observation.is_allowed,
        decider: observation.decider.clone(),
    });
    agent::Traffic { seen: seen.collect(), ..Default::default() }
}

/// Decodes a traffic report received from an agent.
pub fn traffic_from_wire(traffic: agent::Traffic) -> Result<Vec<TrafficObservation>, MalformedMessage> {
    let seen = traffic.seen.into_iter().map(|seen| {
        Ok(TrafficObservation {
            source: seen.source.parse().map_err(|error| malformed_field("client", error))?,
            destination: service_from_wire("service", &seen.destination)?,
            allowed: seen.allowed,
            denied: seen.denied,
            is_allowed: seen.is_allowed,
            decider: seen.decider,
        })
    });
    seen.collect()
}

/// Wraps a client request that an agent forwards to a server.
pub fn call_to_wire(request: &wan::CallRequest) -> agent::CallRequest {
    agent::CallRequest { request: request.encode_to_vec().into() }
}

/// Decodes a client request forwarded by an agent.
pub fn call_from_wire(message: &agent::CallRequest) -> Result<wan::CallRequest, MalformedMessage> {
    wan::CallRequest::decode(&*message.request).map_err(|error| malformed_field("request", error))
}

/// Wraps a server's response to a forwarded request.
pub fn call_response_to_wire(response: &wan::CallResponse) -> agent::CallResponse {
    agent::CallResponse { response: response.encode_to_vec().into() }
}

/// Decodes a server's response to a forwarded request.
pub fn call_response_from_wire(message: &agent::CallResponse) -> Result<wan::CallResponse, MalformedMessage> {
    wan::CallResponse::decode(&*message.response).map_err(|error| malformed_field("answer", error))
}

pub(super) const fn default_policy_to_wire(policy: DefaultPolicy) -> agent::DefaultPolicy {
    match policy {
        DefaultPolicy::Intentions(Action::Allow) => agent::DefaultPolicy::IntentionsAllow,
        DefaultPolicy::Intentions(Action::Deny) => agent::DefaultPolicy::IntentionsDeny,
        DefaultPolicy::Acl(_) => agent::DefaultPolicy::AclDeny,
    }
}

pub(super) const fn default_policy_from_wire(policy: agent::DefaultPolicy) -> DefaultPolicy {
    match policy {
        agent::DefaultPolicy::AclDeny => DefaultPolicy::Acl(Action::Deny),
        agent::DefaultPolicy::IntentionsAllow => DefaultPolicy::Intentions(Action::Allow),
        agent::DefaultPolicy::IntentionsDeny => DefaultPolicy::Intentions(Action::Deny),
    }
}

/// Encodes intentions for an agent. Descriptions and metadata are omitted, because they do not affect authorization and
/// agents never display them.
pub fn intentions_to_wire<'a>(intentions: impl Iterator<Item = &'a Intention>) -> agent::Intentions {
    let without_annotations = |intention: &Intention| {
        let mut message = intention_to_wire(intention);
        message.description.clear();
        message.meta.clear();
        message
    };

    let encoded = intentions.map(|intention| without_annotations(intention).encode_to_vec().into());
    agent::Intentions { intentions: encoded.collect() }
}

/// Decodes intentions received from a server.
pub fn intentions_from_wire(message: &agent::Intentions) -> Result<Vec<Intention>, MalformedMessage> {
    let decoded = message.intentions.iter().map(|bytes| {
        let intention = wan::Intention::decode(&**bytes).map_err(|error| malformed_field("intention", error))?;
        intention_from_wire(intention)
    });
    decoded.collect()
}

/// Encodes the revoked leaves.
pub fn revoked_to_wire(revocations: &Revocations, expiry_cutoff: Timestamp) -> agent::Revoked {
    let (serials, until_ms) =
        revocations.all().map(|revocation| (Bytes::copy_from_slice(&revocation.serial.0), revocation.until.0)).unzip();
    agent::Revoked { serials, until_ms, expiry_cutoff_ms: Some(expiry_cutoff.0) }
}

/// Decodes the revoked leaves received from a server.
pub fn revoked_from_wire(message: &agent::Revoked) -> Result<RevokedLeaves, MalformedMessage> {
    if message.until_ms.len() != message.serials.len() {
        return Err(malformed_field("revoked leaves", "the numbers of serial numbers and expiry times differ"));
    }

    let expiries = message.until_ms.iter().map(|until| Timestamp(*until));
    let leaves = message.serials.iter().zip(expiries).map(|(bytes, until)| {
        Ok((Serial((**bytes).try_into().map_err(|error| malformed_field("serial", error))?), until))
    });

    Ok(RevokedLeaves {
        leaves: leaves.collect::<Result<_, _>>()?,
        expiry_cutoff: expiry_cutoff_from_wire(message.expiry_cutoff_ms)?,
    })
}

fn rules_to_wire(authorizer: &Authorizer) -> Vec<agent::Rule> {
    let rules = authorizer.rules().filter(|rule| RESOURCES.contains(&rule.resource)).map(|rule| {
        let wan::Rule { resource, scope, access } = rule_to_wire(rule);
        let scope = scope.map(|scope| match scope {
            wan::rule::Scope::All(_) => agent::rule::Scope::All(agent::Nothing {}),
            wan::rule::Scope::Exact(name) => agent::rule::Scope::Exact(name),
            wan::rule::Scope::Prefix(prefix) => agent::rule::Scope::Prefix(prefix),
            wan::rule::Scope::Within(within) => agent::rule::Scope::Within(within.encode_to_vec().into()),
        });
        agent::Rule { resource, scope, access }
    });
    rules.collect()
}

fn rules_from_wire(rules: Vec<agent::Rule>) -> Result<Vec<Rule>, MalformedMessage> {
    let rules = rules.into_iter().map(|agent::Rule { resource, scope, access }| {
        let scope = scope.map(|scope| {
            Ok(match scope {
                agent::rule::Scope::All(_) => wan::rule::Scope::All(true),
                agent::rule::Scope::Exact(name) => wan::rule::Scope::Exact(name),
                agent::rule::Scope::Prefix(prefix) => wan::rule::Scope::Prefix(prefix),
                agent::rule::Scope::Within(within) => wan::rule::Scope::Within(
                    wan::Within::decode(&*within).map_err(|error| malformed_field("rule", error))?,
                ),
            })
        });
        rule_from_wire(wan::Rule { resource, scope: scope.transpose()?, access })
    });
    rules.collect()
}

fn names_to_strings(names: &[Name]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

/// Encodes a token's permissions for an agent.
pub fn permissions_to_wire(permissions: &TokenPermissions) -> agent::Permissions {
    agent::Permissions {
        accessor: uuid_to_wire(permissions.accessor.0),
        expires_at: permissions.expires_at.map(|expiry| expiry.0),
        is_management: permissions.authorizer.is_management(),
        rules: rules_to_wire(&permissions.authorizer),
        services: names_to_strings(permissions.authorizer.services()),
        nodes: names_to_strings(permissions.authorizer.nodes()),
        modified: permissions.modified.0,
        namespace: if permissions.namespace.is_default() { String::new() } else { permissions.namespace.to_string() },
        defaults: permissions.authorizer.defaults().map(|defaults| agent::Defaults {
            rules: rules_to_wire(defaults),
            services: names_to_strings(defaults.services()),
            nodes: names_to_strings(defaults.nodes()),
        }),
    }
}

fn authorizer_from_wire(
    rules: Vec<agent::Rule>,
    services: &[String],
    nodes: &[String],
) -> Result<Authorizer, MalformedMessage> {
    let services = services.iter().map(|text| service_from_wire("service", text)).collect::<Result<Vec<_>, _>>()?;
    let nodes = nodes.iter().map(|text| name_from_wire("node", text)).collect::<Result<Vec<_>, _>>()?;
    Ok(Authorizer::new([rules_from_wire(rules)?.into()], services, nodes))
}

/// Decodes a token's permissions received from a server.
pub fn permissions_from_wire(permissions: agent::Permissions) -> Result<TokenPermissions, MalformedMessage> {
    let authorizer = authorizer_from_wire(permissions.rules, &permissions.services, &permissions.nodes)?;
    let authorizer = if permissions.is_management { authorizer.with_management() } else { authorizer };
    let authorizer = match permissions.defaults {
        Some(message) => {
            authorizer.with_defaults(authorizer_from_wire(message.rules, &message.services, &message.nodes)?)
        }
        None => authorizer,
    };

    let namespace = match permissions.namespace.as_str() {
        "" => Name::default_namespace(),
        namespace => Name::parse_namespace(namespace).map_err(|error| malformed_field("namespace", error))?,
    };

    Ok(TokenPermissions {
        namespace,
        accessor: AccessorId(uuid_from_wire("accessor", &permissions.accessor)?),
        expires_at: permissions.expires_at.map(Timestamp),
        modified: Revision(permissions.modified),
        authorizer,
    })
}

/// Encodes a report for another server.
pub fn encode_configuration(report: &agent::ConfigurationReport) -> Bytes {
    report.encode_to_vec().into()
}

pub fn decode_configuration(bytes: &[u8]) -> Result<agent::ConfigurationReport, MalformedMessage> {
    agent::ConfigurationReport::decode(bytes).map_err(|error| malformed_field("configuration of an agent", error))
}
