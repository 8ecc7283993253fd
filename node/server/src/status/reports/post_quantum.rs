//! Finds the certificate consumers in this datacenter that an ML-DSA root could break.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    State,
    issuance::{Grant, HolderId, Issuance},
    spiffe::{Identity, SpiffeId, SpiffePath},
};
use carrack_proto::server::PostQuantumReadiness;

use crate::service::login::LoginContext;

/// The number of recent certificates that a periodic report examines.
pub(super) const REPORTED_RECORDS_MAX: usize = 2000;
pub(super) const CONSUMER_KINDS_MAX: usize = 16;
/// Maximum number of names in one list.
const NAMED_MAX: usize = 10;

/// Examines the settings and the latest `records_max` certificates.
pub fn readiness(login: &LoginContext, state: &State, records_max: usize) -> PostQuantumReadiness {
    let log = state.issuance().log();
    let mut services = BTreeMap::<&str, BTreeSet<&str>>::new();
    for record in log.before(u64::MAX).take(records_max).filter(|record| log.is_in_use(record)) {
        if let Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) = &*record.issuance.identity
        {
            let names = services.entry(consumer_kind(state, &record.issuance)).or_default();
            if names.len() <= NAMED_MAX {
                names.insert(service.as_str());
            }
        }
    }

    let mut consumers =
        Vec::from_iter(services.into_iter().filter_map(|(kind, names)| Some(format!("{kind}: {}", list(names)?))));
    let meshes = login.kubernetes.meshes();
    consumers.extend(meshes.linkerd.as_ref().map(|_| "Linkerd proxies, which cannot verify ML-DSA".into()));
    consumers.extend(meshes.istio.as_ref().map(|_| "Istio proxies, of which ztunnel cannot verify ML-DSA".into()));
    if log.unexpired() > records_max {
        consumers.push(format!("possibly others, because only the latest {records_max} certificates were examined"));
    }

    PostQuantumReadiness { consumers }
}

fn consumer_kind(state: &State, issuance: &Issuance) -> &'static str {
    let is_login =
        |accessor| state.access().acl().token(accessor, state.now()).is_some_and(|token| token.auth_method.is_some());

    match (&issuance.holder.id, &*issuance.grant) {
        (HolderId::Pod(_), _) => "pods that read certificate files from the kubelet",
        (HolderId::Login(_), _) => "file consumers without an agent, such as nginx or users of cert-manager",
        (HolderId::Agent(_), Grant::Token(accessor)) if is_login(*accessor) => {
            "workloads that log in at an agent, such as Envoy and SPIFFE libraries"
        }
        (HolderId::Agent(_) | HolderId::Server(_), _) => "clients of an agent's HTTP API or files",
    }
}

/// Lists the first names. Returns `None` if there are none.
fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let mut names = names.into_iter();
    let named = Vec::from_iter(names.by_ref().take(NAMED_MAX));
    (!named.is_empty()).then(|| named.join(", ") + names.next().map_or("", |_| " and more"))
}
