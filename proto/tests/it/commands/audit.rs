//! The commands, records and origins of the audit log.

use carrack_authority::{
    Command, Entry,
    access::acl::{AccessorId, Token},
    audit::{Actor, LoginIdentity, Origin},
    id::{FeatureLevel, RequestId},
    state::StateRecord,
    time::Timestamp,
};
use carrack_proto::stored::{Kind, Schema, decode_entry, encode};

use super::name;

pub(crate) fn commands() -> Vec<Command> {
    let token = Token { auth_method: Some(name("ci")), ..Token::anonymous() };
    vec![Command::PutLoginToken { token, subject: "alice".into() }]
}

pub(crate) fn records() -> Vec<StateRecord> {
    vec![StateRecord::LoginSubject(AccessorId::ANONYMOUS, "alice".into())]
}

#[test]
fn an_entry_is_decoded_with_or_without_origins() {
    let login = Some(LoginIdentity { method: name("ci"), subject: "alice".into() });
    let actor = Actor::Token { accessor: AccessorId::ANONYMOUS, description: "d".into(), login };
    let request = RequestId([1; 12]);
    let action = "token.create".into();
    let address = Some("192.0.2.1".into());
    let origins = vec![None, Some(Origin { request, action, target: None, actor, address, via: None })];
    let entry = Entry { stamp: Timestamp(2), proposals: Vec::new() };

    let attributed = encode(Kind::AttributedCommands, Schema::for_level(FeatureLevel(3)), &(&entry, &origins)).unwrap();
    assert_eq!(decode_entry(&attributed).unwrap(), (entry.clone(), origins));
    assert_eq!(decode_entry(&encode(Kind::Commands, Schema::FIRST, &entry).unwrap()).unwrap(), (entry, Vec::new()));
    assert!(decode_entry(&encode(Kind::Origins, Schema::FIRST, &0).unwrap()).is_err());
}
