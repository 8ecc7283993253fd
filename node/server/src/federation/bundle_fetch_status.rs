//! The result of this server's last fetch of each federated bundle, and the time of the next one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{State, issuance::trust::FederatedBundle, spiffe::TrustDomain};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The result of the last fetch of each federated bundle. It is kept in memory only.
#[derive(Default)]
pub struct BundleFetchStatus(Mutex<BTreeMap<TrustDomain, LastFetch>>);

pub(crate) struct LastFetch {
    /// The federated trust bundle as it was stored after this fetch. The fetch result no longer applies once the
    /// bundle's endpoint or document is replaced.
    pub(crate) bundle: Arc<FederatedBundle>,
    /// Whether this server was the leader during the fetch. A follower does not commit the fetched bundle, so it
    /// fetches again as soon as it becomes the leader.
    pub(crate) was_leader: bool,
    pub(crate) next: Instant,
    pub(crate) error: Option<String>,
}

impl LastFetch {
    fn applies_to(&self, bundle: &FederatedBundle) -> bool {
        let own = &self.bundle;
        (own.created, &own.endpoint, &own.document) == (bundle.created, &bundle.endpoint, &bundle.document)
    }
}

impl BundleFetchStatus {
    /// Returns the error of the last fetch of this bundle, if that fetch failed.
    pub fn last_error(&self, bundle: &FederatedBundle) -> Option<String> {
        self.0.lock().get(&bundle.trust_domain).filter(|last| last.applies_to(bundle))?.error.clone()
    }

    /// Returns the time until the next fetch of this bundle. Zero means that the fetch is due.
    pub(crate) fn due_in(&self, bundle: &FederatedBundle, is_leader: bool) -> Duration {
        let fetches = self.0.lock();
        let last =
            fetches.get(&bundle.trust_domain).filter(|last| last.applies_to(bundle) && (last.was_leader || !is_leader));
        last.map_or(Duration::ZERO, |last| last.next.saturating_duration_since(Instant::now()))
    }

    pub(crate) fn record(&self, fetch: LastFetch) {
        self.0.lock().insert(fetch.bundle.trust_domain.clone(), fetch);
    }

    pub(crate) fn forget_deleted(&self, state: &State) {
        self.0.lock().retain(|trust_domain, _| state.federation().federated_bundle(trust_domain).is_some());
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        id::Revision,
        issuance::trust::{BundleEndpoint, BundleProfile},
        time::Timestamp,
    };

    use super::*;

    #[test]
    fn a_replaced_bundle_or_a_new_leader_causes_a_fetch() {
        let bundle = |document: &str| FederatedBundle {
            trust_domain: "a.example".parse().unwrap(),
            document: document.into(),
            endpoint: Some(BundleEndpoint { url: "https://a.example/bundle".into(), profile: BundleProfile::Web }),
            received_at: Timestamp::EPOCH,
            created: Revision(1),
            modified: Revision(1),
        };
        let status = BundleFetchStatus::default();
        let old = Arc::new(bundle("old"));
        let new = bundle("new");
        let next = Instant::now() + Duration::from_secs(3600);
        let error = Some("unreachable".to_owned());

        status.record(LastFetch { bundle: old.clone(), was_leader: false, next, error: error.clone() });

        assert!(!status.due_in(&old, false).is_zero());
        assert!(status.due_in(&old, true).is_zero() && status.due_in(&new, false).is_zero());
        assert_eq!((status.last_error(&old), status.last_error(&new)), (error, None));
    }
}
