//! The commands and records of pod certificates.

use carrack_authority::{
    Command,
    access::{acl::AccessorId, login::PodBundle},
    id::{KeyId, Revision, Serial},
    issuance::{Grant, HolderId, ServedPod, ServiceAccount},
    spiffe::SpiffePath,
    state::StateRecord,
};

use super::{issuance, issuances, name};

fn served_pod() -> ServedPod {
    ServedPod {
        method: name("k8s"),
        node: "n1".into(),
        namespace: "shop".into(),
        name: "web-1".into(),
        uid: "u".into(),
    }
}

pub(crate) fn commands() -> Vec<Command> {
    let grant = Grant::ServiceAccount(ServiceAccount { method: name("k8s"), name: "shop/web".into() }.into());
    let path = SpiffePath::Service { datacenter: name("dc1"), service: name("web") };
    vec![
        Command::RecordPodBundle(PodBundle {
            method: name("k8s"),
            expected: Revision(1),
            roots: Some([KeyId([2; 20])].into()),
        }),
        Command::RecordIssuance(issuance(path, grant, HolderId::Pod("shop/web-1".into()))),
        Command::RecordPodLeaf(issuances()[0].clone(), ["web.internal".parse().unwrap()].into(), served_pod().into()),
        Command::Release { logins: vec![AccessorId(uuid::Uuid::from_u128(3))], leaves: vec![Serial([4; 20])] },
    ]
}

pub(crate) fn records() -> Vec<StateRecord> {
    vec![StateRecord::PodBundle(name("k8s"), [KeyId([2; 20])].into()), StateRecord::LeafPod(5, served_pod().into())]
}
