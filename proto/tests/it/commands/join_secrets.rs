//! The commands and records of the shared join secret.

use std::sync::Arc;

use carrack_authority::{
    Command,
    cluster::{
        join_secret::{JoinSecrets, Retirement},
        member::{Addresses, AdmitServer},
    },
    id::{Digest, FeatureLevel, StoreId},
    state::StateRecord,
};

use super::name;

pub(crate) fn commands() -> Vec<Command> {
    let server = AdmitServer {
        secret: Digest([1; 32]),
        name: name("b"),
        store: StoreId([2; 16]),
        addresses: Addresses { raft: "b:8300".into(), grpc: "b:8503".into(), wan: None },
        sealing_recipient: "age1".into(),
        supports: FeatureLevel(3),
        csr: vec![3].into(),
        public_key: Digest([4; 32]),
    };

    vec![
        Command::ActivateJoinSecret { fingerprint: Digest([5; 32]) },
        Command::DisableJoinSecret,
        Command::AdmitServerWithSecret(Box::new(server)),
    ]
}

pub(crate) fn records() -> Vec<StateRecord> {
    let retired =
        [Retirement::Replaced, Retirement::Disabled, Retirement::Compromised].map(|reason| (Digest([6; 32]), reason));
    vec![StateRecord::JoinSecrets(Arc::new(JoinSecrets { active: Some(Digest([7; 32])), retired: retired.into() }))]
}
