//! The commands and records of parties.

use std::sync::Arc;

use carrack_authority::{
    Command,
    crl::subscriber::SubscriberId,
    id::{KeyId, NodeId, Revision},
    party::{
        KeyRemoval, LoadedTrust, PartyCommand, PartyConnection, PartyDisconnection, PartyId, PartyRecord, PartyReport,
    },
    state::StateRecord,
    time::Timestamp,
};

use super::name;

fn trust() -> Arc<LoadedTrust> {
    Arc::new(LoadedTrust {
        trusted_by_all: [KeyId([1; 20])].into(),
        trusted_by_any: [KeyId([2; 20])].into(),
        presented: [KeyId([3; 20])].into(),
        renewed: Some([KeyId([4; 20])].into()),
        authorizes: true,
    })
}

pub(super) fn commands() -> [Command; 3] {
    let program = PartyId::Program(SubscriberId::for_service(&name("web"), "nginx"));
    let report = PartyReport { id: program, trust: trust(), expires_at: Timestamp(5) };
    let lost = PartyDisconnection { id: PartyId::Server(name("a")), server: NodeId(6), last_contact: Revision(7) };
    let dismissed = vec![PartyId::Agent(name("host")), PartyId::Datacenter(name("dc1"))];

    [PartyCommand::Report(vec![report]), PartyCommand::Disconnect(vec![lost]), PartyCommand::Dismiss(dismissed)]
        .map(Command::Party)
}

pub(super) fn records() -> [StateRecord; 4] {
    let party = |connection| {
        StateRecord::Party(Arc::new(PartyRecord {
            id: PartyId::Agent(name("host")),
            trust: trust(),
            connection,
            last_contact: Revision(8),
            expires_at: Timestamp(9),
            is_dismissed: true,
        }))
    };

    [
        party(PartyConnection::Connected(NodeId(10))),
        party(PartyConnection::Disconnected(Timestamp(11))),
        party(PartyConnection::Left(Timestamp(15))),
        StateRecord::KeyRemoval(KeyId([12; 20]), KeyRemoval { revision: Revision(13), at: Timestamp(14) }),
    ]
}
