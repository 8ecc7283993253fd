//! The commands and records of annotated ACL objects.

use carrack_authority::{
    Command,
    access::acl::{
        Token,
        annotations::{AclObject, AnnotatedObject, Annotations, TemplatedPolicy, WrittenForm},
        secrets::{EncryptedSecret, TokenSecretKey},
    },
    id::Revision,
    state::StateRecord,
};
use uuid::Uuid;

use super::{name, sealed};

pub(crate) fn object() -> AnnotatedObject {
    let templates = vec![TemplatedPolicy { is_node: true, name: name("n"), datacenters: vec![name("dc1")] }];
    let form = WrittenForm { names_namespace: true, templates, ..WrittenForm::default() };
    let secret = Some(EncryptedSecret { key: key().id, nonce: [2; 12], ciphertext: [3; 32] });
    AnnotatedObject { object: AclObject::Token(Token::anonymous()), annotations: Annotations { form, secret } }
}

fn key() -> TokenSecretKey {
    TokenSecretKey { id: Uuid::from_u128(1), sealed: sealed(), modified: Revision(4) }
}

pub(crate) fn commands() -> Vec<Command> {
    let expected = Revision(5);
    vec![
        Command::PutAnnotated { expected, object: object().into() },
        Command::SetTokenSecretKey { expected, key: Some(key().into()) },
    ]
}

pub(crate) fn records() -> Vec<StateRecord> {
    vec![
        StateRecord::Annotations(object().object.id(), object().annotations.into()),
        StateRecord::TokenSecretKey(key().into()),
    ]
}
