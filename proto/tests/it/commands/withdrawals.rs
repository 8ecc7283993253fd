//! The commands and records that keep revocations in effect.

use std::sync::Arc;

use carrack_authority::{
    Command, WatchKey,
    access::{
        acl::{AccessorId, PolicyId, RoleId},
        login::{Login, LoginGrant, NewLogin},
    },
    cluster::agent::{AgentToken, ProvenNode},
    federation::{Change, Cursor, ReplicationUpdate, Table},
    id::{Digest, KeyId, NodeId, Revision, Serial},
    issuance::issuer::IssuerReference,
    recovery::takeover::{HandbackPart, LostServers, ReplicaPosition, RootKeyLocation, Takeover},
    revocation::{
        Revocation,
        exposure::{
            CrossSignature, Dismissal, IssuerSummary, RemovalDecision, RemovedDatacenter, RevokedServer, RootWarning,
        },
        tombstone::{Tombstone, Withdrawn},
    },
    roots::mesh::{
        LinkerdAnchors, MeshConfirmation, MeshTrust, ProxyAnnouncement, ProxyCount, ProxyReport, RootProxies,
    },
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::{der, name, sealed, token};

const ROOT: KeyId = KeyId([1; 20]);
const ACCESSOR: AccessorId = AccessorId(Uuid::from_u128(2));

fn issuer() -> IssuerSummary {
    IssuerSummary { id: KeyId([3; 20]), root: ROOT, datacenter: name("dc2"), node: NodeId(4), not_after: Timestamp(5) }
}

fn signature() -> CrossSignature {
    let signed_by = KeyId([6; 20]);
    let signer_key = KeyId([7; 20]);
    let not_after = Timestamp(8);
    CrossSignature { root: ROOT, signed_by, signer_key, not_after, is_revoked: true, issuers: vec![issuer()] }
}

pub(super) fn login() -> Login {
    let role = RoleId(Uuid::from_u128(9));
    let policy = PolicyId(Uuid::from_u128(10));
    let grants = [
        LoginGrant::Service(name("web")),
        LoginGrant::Node(name("n")),
        LoginGrant::Role(role),
        LoginGrant::Policy(policy),
    ];

    Login { attributes: "{}".into(), grants: grants.into(), evaluated: Revision(11) }
}

fn removed(decision: RemovalDecision) -> RemovedDatacenter {
    RemovedDatacenter {
        name: name("dc2"),
        cluster: Some(Uuid::from_u128(16)),
        created: Revision(17),
        issuers: vec![issuer()],
        roots: [ROOT].into(),
        until: Timestamp(18),
        decision,
    }
}

pub(crate) fn commands() -> Vec<Command> {
    let hand_back =
        |part: HandbackPart| Command::MergeHandback { datacenter: name("dc2"), cluster: Uuid::from_u128(15), part };
    let all = [
        Command::RevokeLeaves(vec![Revocation::new(Serial([12; 20]), Timestamp(13), "stolen")]),
        Command::RevokeDatacenter { name: name("dc2"), includes_member: true, reason: "stolen".into() },
        Command::Dismiss(Dismissal::Root(ROOT)),
        Command::Dismiss(Dismissal::ProviderCredentials),
        Command::Dismiss(Dismissal::Datacenter(name("dc2"))),
        Command::RecordLogin(Box::new(NewLogin { token: token(), subject: "uid 0".into(), login: login() })),
        Command::ExtendLogins { evaluated: Revision(14), admitted: vec![(ACCESSOR, login().grants)] },
        hand_back(HandbackPart::CrossSignatures(vec![signature()])),
        hand_back(HandbackPart::RemovedDatacenter(removed(RemovalDecision::Pending).into())),
        hand_back(HandbackPart::RevokedServers(vec![RevokedServer { cluster: Uuid::from_u128(24), node: NodeId(25) }])),
        hand_back(HandbackPart::Tombstones(tombstones())),
        Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
            primary: Uuid::from_u128(39),
            is_all: true,
            table: Table::Revocations,
            from: Cursor::default(),
            to: Cursor::default(),
            change: Change::RevocationsAndTombstones { page: None, put: Vec::new(), tombstones: tombstones() },
        })),
        Command::EndHandbackHold,
        Command::RestoreRootKey { root: ROOT, key: RootKeyLocation::Provider("vault-1".into()) },
        Command::RestoreRootKey { root: ROOT, key: RootKeyLocation::Sealed(sealed()) },
        Command::AnnounceProxies(Box::new(ProxyAnnouncement {
            datacenter: name("dc2"),
            cluster: Uuid::from_u128(40),
            report: proxies(),
        })),
        Command::ConfirmMesh(MeshConfirmation::Linkerd(Some([ROOT].into()))),
        Command::ConfirmMesh(MeshConfirmation::Istio),
    ];

    let secret = Digest([53; 32]);
    let expires_at = Timestamp(54);
    let created = Revision(55);
    let token = AgentToken { secret, node: name("agent"), expires_at, consumed: None, created };
    let for_node = Command::CreateAgentTokenForNode(token, proven_node());

    all.into_iter()
        .chain(super::crls::commands())
        .chain(super::parties::commands())
        .chain([Command::DrainIssuer(WITHDRAWN_ISSUER), Command::WithdrawIssuer(WITHDRAWN_ISSUER)])
        .chain([Command::RevokeForwardedLeaves(
            name("dc2"),
            vec![Revocation::new(Serial([65; 20]), Timestamp(66), "")],
        )])
        .chain([for_node])
        .chain(super::common_names::commands())
        .chain(super::acme::commands())
        .chain(super::extended_names::commands())
        .collect()
}

fn proven_node() -> Arc<ProvenNode> {
    ProvenNode { method: name("k8s"), account: "carrack/agent".into(), node: "n1".into() }.into()
}

fn proxies() -> ProxyReport {
    let count = |count| ProxyCount { count, until: Timestamp(count + 1) };
    let roots = vec![RootProxies { root: ROOT, in_use: 41, istio_without_root: count(42) }];
    ProxyReport { linkerd: count(44), istio: count(46), istio_with_revoked_root: count(48), revoked_roots: 50, roots }
}

fn mesh_trust(linkerd: LinkerdAnchors) -> StateRecord {
    let istio = Some(([ROOT].into(), Revision(51)));
    StateRecord::MeshTrust(MeshTrust { linkerd, istio, root_revoked_at: Revision(52) }.into())
}

pub(crate) fn tombstones() -> Vec<Tombstone> {
    let subjects = [
        Withdrawn::Token { accessor: ACCESSOR, secret: Digest([26; 32]), created_at: Timestamp(27) },
        Withdrawn::JwtKey(KeyId([28; 20])),
        Withdrawn::Partner {
            trust_domain: "partner.example".parse().expect("invalid trust domain"),
            received_at: Timestamp(29),
        },
        Withdrawn::RootKey(KeyId([30; 20])),
        Withdrawn::Root(ROOT),
        Withdrawn::Revisions { cluster: Uuid::from_u128(31), after: Revision(32), before: Revision(33) },
    ];
    subjects.map(|subject| Tombstone { subject, until: Timestamp(34) }).into()
}

const WITHDRAWN_ISSUER: IssuerReference = IssuerReference {
    id: KeyId([60; 20]),
    key_identifier: KeyId([59; 20]),
    root: ROOT,
    serial: Serial([61; 20]),
    not_after: Timestamp(62),
};

fn issuer_tombstones() -> [Tombstone; 2] {
    let withdrawn = Withdrawn::Issuer { issuer: WITHDRAWN_ISSUER, withdrawn_at: Timestamp(63) };
    [Withdrawn::DrainedIssuer(WITHDRAWN_ISSUER.id), withdrawn]
        .map(|subject| Tombstone { subject, until: Timestamp(64) })
}

pub(crate) fn records() -> Vec<StateRecord> {
    let warnings =
        [RootWarning::IncompleteHistory, RootWarning::UnknownCrossSignatures, RootWarning::ReplacedCompanyRoot];
    let decisions = [RemovalDecision::Pending, RemovalDecision::Dismissed, RemovalDecision::Revoked("stolen".into())];
    let others = [
        StateRecord::CrossSignature(signature()),
        StateRecord::RevokedServer(RevokedServer { cluster: Uuid::from_u128(19), node: NodeId(20) }),
        StateRecord::ReplicatedIssuer(KeyId([21; 20]), der("issuer")),
        StateRecord::UnforwardedRevocation(Serial([22; 20])),
        StateRecord::ChargedRevocation(Serial([67; 20]), name("dc2")),
        StateRecord::Login(ACCESSOR, login().into()),
        StateRecord::DueLogin(ACCESSOR),
        StateRecord::Modified(WatchKey::DueLogins, Revision(23)),
        StateRecord::Modified(WatchKey::Tombstones, Revision(35)),
        StateRecord::Tombstone(tombstones().remove(0).into()),
        StateRecord::FormerTakeover(Arc::new(Takeover {
            lost: LostServers::Primary(name("dc1"), Uuid::from_u128(36)),
            addresses: vec!["a:8302".into()],
            at: Timestamp(37),
            revision: Revision(38),
            roots: [ROOT].into(),
            position: ReplicaPosition::default(),
            is_dismissed: false,
        })),
        StateRecord::HandbackHold,
        mesh_trust(LinkerdAnchors::Unrecorded),
        mesh_trust(LinkerdAnchors::Confirmed([ROOT].into())),
        mesh_trust(LinkerdAnchors::Overridden),
        StateRecord::ProxyReport(name("dc2"), proxies().into()),
    ];

    let warnings = warnings.into_iter().map(|warning| StateRecord::RootWarning(ROOT, warning));
    warnings
        .chain(decisions.map(|decision| StateRecord::RemovedDatacenter(removed(decision).into())))
        .chain(others)
        .chain(super::crls::records())
        .chain(super::parties::records())
        .chain(issuer_tombstones().map(|tombstone| StateRecord::Tombstone(tombstone.into())))
        .chain([StateRecord::ProvenNode(Digest([56; 32]), proven_node())])
        .chain(super::common_names::records())
        .chain(super::acme::records())
        .chain(super::extended_names::records())
        .collect()
}
