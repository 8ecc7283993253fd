//! The commands and records of pod certificates.

use carrack_authority::{
    Command,
    id::{KeyId, Revision},
    issuance::{Grant, Keeper, ServiceAccount},
    login::PodBundle,
    spiffe::SpiffePath,
    state::StateRecord,
};

use super::{issuance, name};

pub(crate) fn commands() -> Vec<Command> {
    let grant = Grant::ServiceAccount(ServiceAccount { method: name("k8s"), name: "shop/web".into() }.into());
    let path = SpiffePath::Service { datacenter: name("dc1"), service: name("web") };
    vec![
        Command::RecordPodBundle(PodBundle {
            method: name("k8s"),
            expected: Revision(1),
            roots: Some([KeyId([2; 20])].into()),
        }),
        Command::RecordIssuance(issuance(path, grant, Keeper::Pod("shop/web-1".into()))),
    ]
}

pub(crate) fn records() -> Vec<StateRecord> {
    vec![StateRecord::PodBundle(name("k8s"), [KeyId([2; 20])].into())]
}
