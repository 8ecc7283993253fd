//! The commands and records of parties.

use std::sync::Arc;

use carrack_authority::{
    Command,
    access::acl::AccessorId,
    id::{KeyId, NodeId, Revision},
    revocation::crl::{
        CrlCommand, CrlStateRecord,
        subscriber::{Subscriber, SubscriberId},
    },
    roots::party::{
        KeyRemoval, LoadedTrust, PartyCommand, PartyConnection, PartyDisconnection, PartyId, PartyRecord, PartyReport,
        ProgramToken,
    },
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::name;

const TOKEN: ProgramToken = ProgramToken { accessor: AccessorId(Uuid::from_u128(16)), expires_at: Some(Timestamp(17)) };

fn program() -> SubscriberId {
    SubscriberId::for_service(&name("web"), "nginx")
}

fn trust() -> Arc<LoadedTrust> {
    Arc::new(LoadedTrust {
        trusted_by_all: [KeyId([1; 20])].into(),
        trusted_by_any: [KeyId([2; 20])].into(),
        presented: [KeyId([3; 20])].into(),
        renewed: Some([KeyId([4; 20])].into()),
        authorizes: true,
    })
}

pub(super) fn commands() -> [Command; 4] {
    let subscriber = Subscriber::new(program(), Revision(18), Timestamp(19));
    let report =
        PartyReport { id: PartyId::Program(program()), trust: trust(), expires_at: Timestamp(5), token: Some(TOKEN) };
    let lost = PartyDisconnection { id: PartyId::Server(name("a")), server: NodeId(6), last_contact: Revision(7) };
    let dismissed = vec![PartyId::Agent(name("host")), PartyId::Datacenter(name("dc1"))];

    [
        Command::Party(PartyCommand::Report(vec![report])),
        Command::Party(PartyCommand::Disconnect(vec![lost])),
        Command::Party(PartyCommand::Dismiss(dismissed)),
        Command::Crl(CrlCommand::SubscribeWithToken(subscriber, TOKEN)),
    ]
}

pub(super) fn records() -> [StateRecord; 5] {
    let party = |connection| {
        StateRecord::Party(Arc::new(PartyRecord {
            id: PartyId::Agent(name("host")),
            trust: trust(),
            connection,
            last_contact: Revision(8),
            expires_at: Timestamp(9),
            is_dismissed: true,
            token: Some(TOKEN),
        }))
    };

    [
        party(PartyConnection::Connected(NodeId(10))),
        party(PartyConnection::Disconnected(Timestamp(11))),
        party(PartyConnection::Left(Timestamp(15))),
        StateRecord::KeyRemoval(KeyId([12; 20]), KeyRemoval { revision: Revision(13), at: Timestamp(14) }),
        StateRecord::Crl(CrlStateRecord::SubscriberToken(program(), TOKEN)),
    ]
}
