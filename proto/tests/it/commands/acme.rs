//! The commands and records of the ACME server.

use carrack_authority::{
    Command,
    access::acme::*,
    id::{Digest, NodeId, Revision, Serial},
    roots::root::SealedKey,
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::{der, issuances, name, token};

fn sealed() -> SealedKey {
    SealedKey { ciphertext: der("sealed"), slots: vec![(NodeId(1), "age1a".into())], recovery: None }
}

fn credential() -> AcmeCredential {
    AcmeCredential { id: token().accessor, service: name("web"), salt: [2; 32], is_exposed: true }
}

fn account() -> AcmeAccount {
    let id = Uuid::from_u128(3);
    let key = AccountKey("{}".into());
    let contacts = vec!["mailto:a@example.org".into()];
    AcmeAccount { id, credential: token().accessor, key, contacts, is_deactivated: true, busy_until: Timestamp(4) }
}

fn order() -> AcmeOrder {
    AcmeOrder {
        id: Uuid::from_u128(5),
        account: Uuid::from_u128(3),
        names: ["web.internal".parse().unwrap()].into(),
        not_after: Some(Timestamp(6)),
        replaces: Some("a.b".into()),
        expires_at: Timestamp(7),
        leaf: Some((Serial([8; 20]), der("leaf"))),
    }
}

pub(crate) fn commands() -> [Command; 7] {
    let issuance = issuances()[0].clone();
    let names = ["web.internal".parse().unwrap()].into();

    let all = [
        AcmeCommand::CreateCredential(
            NewCredential { token: token(), credential: credential(), key: Some(sealed()) }.into(),
        ),
        AcmeCommand::ResealKey { expected: Revision(9), sealed: sealed() },
        AcmeCommand::CreateAccount(account().into()),
        AcmeCommand::UpdateAccount { account: account().into(), signed_by: Digest([10; 32]) },
        AcmeCommand::CreateOrder(order().into()),
        AcmeCommand::Finalize(Finalization { order: order().id, issuance, names, certificate: der("leaf") }.into()),
        AcmeCommand::Revoke { serial: Serial([8; 20]), reason: "superseded".into() },
    ];
    all.map(Command::Acme)
}

pub(crate) fn records() -> [StateRecord; 6] {
    let serial = Serial([8; 20]);
    let compromised_key = Some(Digest([11; 32]));
    let until = Timestamp(12);

    let all = [
        AcmeRecord::Key(AcmeKey { sealed: sealed(), modified: Revision(13) }.into()),
        AcmeRecord::Credential(credential().into()),
        AcmeRecord::Account(account().into()),
        AcmeRecord::Order(order().into()),
        AcmeRecord::DeletedCredential(until, credential().into()),
        AcmeRecord::Revocation(
            AcmeRevocation { serial, credential: token().accessor, service: name("web"), compromised_key, until }
                .into(),
        ),
    ];
    all.map(StateRecord::Acme)
}
