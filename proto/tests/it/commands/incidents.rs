//! The commands and records of destroyed hosts and of the waits for a withdrawal.

use std::sync::Arc;

use carrack_authority::{
    Command,
    access::acl::AccessorId,
    id::{KeyId, Revision, Serial},
    issuance::issuer::IssuerReference,
    revocation::crl::subscriber::SubscriberId,
    roots::party::{GoneParty, KeyRemoval, PartyCommand, PartyDetails, PartyId, RemovedTrust},
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::name;

fn agent() -> PartyId {
    PartyId::Agent(name("host"))
}

pub(super) fn commands() -> [Command; 4] {
    let gone = GoneParty { id: agent(), leaves: vec![Serial([1; 20])] };
    let issuer = IssuerReference {
        id: KeyId([3; 20]),
        key_identifier: KeyId([4; 20]),
        root: KeyId([5; 20]),
        serial: Serial([6; 20]),
        not_after: Timestamp(7),
    };

    [
        Command::Party(PartyCommand::DismissGone(vec![gone])),
        Command::Party(PartyCommand::ReportIssuers(vec![(agent(), [KeyId([2; 20])].into())])),
        Command::ForceIssuerWithdrawal(issuer),
        Command::Party(PartyCommand::RenameProgram { from: SubscriberId("a".into()), to: SubscriberId("b".into()) }),
    ]
}

pub(super) fn records() -> [StateRecord; 4] {
    let details = PartyDetails {
        is_gone: true,
        presented_issuers: [KeyId([8; 20])].into(),
        reporter: Some(AccessorId(Uuid::from_u128(9))),
    };
    let removal = KeyRemoval { revision: Revision(10), at: Timestamp(11) };

    [
        StateRecord::PartyDetails(agent(), Arc::new(details)),
        StateRecord::TrustRemoval(RemovedTrust::Issuer, removal),
        StateRecord::TrustRemoval(RemovedTrust::Partner, removal),
        StateRecord::GoneLeaf(12, agent()),
    ]
}
