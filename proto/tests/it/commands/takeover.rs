//! The commands and records of recoveries, promotions and reattachments.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command,
    access::acl::AccessorId,
    federation::{
        AdmitDatacenter, CaTable, Change, Cursor, EmergencyControls, IstioAnchors, Page, ReplicationUpdate,
        RotationSettings, Table,
    },
    id::{Digest, KeyId, NodeId, Revision},
    recovery::{
        promotion::PromotionLimit,
        switchover::{Switchover, SwitchoverCommand, SwitchoverId, SwitchoverPhase},
        takeover::{GenerationCertificate, HandbackPart, LostServers, ReplicaPosition, Takeover},
    },
    revocation::exposure::RevokedServer,
    roots::{
        external_ca::{CredentialHistory, CredentialHolder, CredentialHolders, CredentialVersion},
        mesh::LinkerdAnchors,
        rotation::RotationCause,
    },
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::{
    agents, config, datacenter, facts, name, new_root, remote_issuer, root, rotations, sealed, servers, succession,
};

const POSITION: ReplicaPosition = ReplicaPosition { ca: Revision(1), tokens: Revision(2) };

pub(crate) fn commands() -> Vec<Command> {
    let table = CaTable { trust_domain: "td".parse().unwrap(), config: config(), roots: vec![root()], activation: 3 };
    let with_settings = ca_with_settings(table.clone());

    let page = Page { after: Some(Uuid::from_u128(4)), upto: None };
    let tokens = vec![(AccessorId(Uuid::from_u128(5)), Digest([6; 32]))];
    let parts = [
        HandbackPart::Ca { position: Revision(7), table: Box::new(table), controls: EmergencyControls::default() },
        HandbackPart::Issuers(vec![remote_issuer()]),
        HandbackPart::RevokedIssuers(vec![agents::revoked_issuer()]),
        HandbackPart::Revocations(vec![agents::revocation()]),
        HandbackPart::Tokens { position: Revision(8), page, tokens },
        HandbackPart::Done(Box::new(facts()), servers()),
    ];
    let parts = parts.map(|part| Command::MergeHandback { datacenter: name("dc2"), cluster: Uuid::from_u128(9), part });

    let others = [
        Command::SetSuccessionKey(Some(Box::new(new_root()))),
        Command::Promote { root_key: Some((KeyId([10; 20]), sealed())) },
        Command::Reattach { primary: Box::new(datacenter()), is_successor: true },
        Command::ReattachDatacenter(Box::new(AdmitDatacenter { secret: Digest([11; 32]), facts: facts() })),
        Command::Supersede { datacenter: name("dc2"), cluster: Uuid::from_u128(12) },
        Command::DismissLostServers,
        Command::PromotePaused,
        Command::LimitPromotion(PromotionLimit::Forbid(name("dc2"))),
        Command::LimitPromotion(PromotionLimit::Allow(name("dc2"))),
        Command::LimitPromotion(PromotionLimit::ConfirmServerCa {
            datacenter: name("dc2"),
            cluster: Uuid::from_u128(20),
            servers: [NodeId(21)].into(),
        }),
        Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
            primary: Uuid::from_u128(22),
            table: Table::Datacenters,
            from: Cursor::default(),
            to: Cursor::default(),
            change: Change::DatacentersAndLimits(Vec::new(), [name("dc2")].into()),
            is_all: true,
        })),
        Command::StartRotation(Box::new(rotations::request(RotationCause::LostKey, rotations::generated_root()))),
        Command::RemoveLostServer { node: NodeId(34) },
    ];

    let switchover = switchover_steps().map(Command::from);
    parts.into_iter().chain(others).chain([with_settings]).chain(switchover).chain(succession::commands()).collect()
}

fn ca_with_settings(table: CaTable) -> Command {
    let settings = RotationSettings {
        period: Some(Duration::from_secs(28)),
        linkerd: LinkerdAnchors::Overridden,
        istio: Some(IstioAnchors { roots: [KeyId([29; 20])].into(), is_after_revocation: true }),
        leaf_lifetimes: super::extended_names::LIFETIMES,
    };

    Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
        primary: Uuid::from_u128(30),
        table: Table::Ca,
        from: Cursor::default(),
        to: Cursor::default(),
        change: Change::ca(table, EmergencyControls::default(), settings),
        is_all: true,
    }))
}

fn switchover_id() -> SwitchoverId {
    SwitchoverId { from: name("dc1"), to: name("dc2"), revision: Revision(31) }
}

fn switchover_steps() -> [SwitchoverCommand; 7] {
    [
        SwitchoverCommand::Freeze { to: name("dc2") },
        SwitchoverCommand::Abandon,
        SwitchoverCommand::Verify(switchover_id()),
        SwitchoverCommand::Fence { id: switchover_id(), cursors: [(Table::Tokens, Cursor::default())].into() },
        SwitchoverCommand::Promote { id: switchover_id(), root_key: Some((KeyId([32; 20]), sealed())) },
        SwitchoverCommand::Confirm(switchover_id()),
        SwitchoverCommand::Reattach { id: switchover_id(), primary: datacenter() },
    ]
}

pub(crate) fn records() -> Vec<StateRecord> {
    let takeover = |lost| {
        StateRecord::Takeover(Arc::new(Takeover {
            lost,
            addresses: vec!["a:8503".into()],
            at: Timestamp(13),
            revision: Revision(14),
            roots: [KeyId([15; 20])].into(),
            position: POSITION,
            is_dismissed: true,
        }))
    };
    let credentials = CredentialVersion { known_since: Revision(25), is_exposed_by_former_primary: true };

    let mut records = vec![
        StateRecord::SuccessionKey(Arc::new(new_root())),
        takeover(LostServers::Own(Some(GenerationCertificate { first_node: NodeId(16), signature: vec![17] }))),
        takeover(LostServers::Primary(name("dc1"), Uuid::from_u128(18))),
        StateRecord::AwaitedHandback(name("dc3")),
        StateRecord::FormerPosition(POSITION),
        StateRecord::SupersededBy(name("dc2")),
        StateRecord::ForbiddenPromotion(name("dc2")),
        StateRecord::ReplacedServerCa(RevokedServer { cluster: Uuid::from_u128(23), node: NodeId(24) }),
        StateRecord::UnloggedRoot(KeyId([19; 20])),
        StateRecord::CredentialHistory(Arc::new(CredentialHistory {
            versions: [("vault-1".into(), [(Revision(26), credentials)].into())].into(),
            dismissed_servers: [NodeId(27)].into(),
        })),
        StateRecord::CredentialHolders(Arc::new(CredentialHolders {
            inherited: [Revision(35)].into(),
            lost_servers: [NodeId(36)].into(),
            dismissed: [
                CredentialHolder::RevokedServer(Uuid::from_u128(37), NodeId(38)),
                CredentialHolder::RevokedDatacenter(name("dc2"), Revision(39)),
                CredentialHolder::RemovedDatacenter(name("dc3"), Revision(40)),
                CredentialHolder::LostPrimary(name("dc4"), Revision(41)),
                CredentialHolder::LostGeneration(Revision(42)),
                CredentialHolder::LostServer(NodeId(43)),
            ]
            .into(),
            next_node_as_primary: NodeId(44),
        })),
    ];

    for phase in SwitchoverPhase::ALL {
        records.push(StateRecord::Switchover(Arc::new(Switchover {
            id: switchover_id(),
            phase,
            since: Timestamp(33),
        })));
    }
    records.extend(succession::records());
    records
}
