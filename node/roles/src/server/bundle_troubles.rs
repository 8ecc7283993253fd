//! When each bundle of another trust domain is asked for again, and why it was not renewed the last time.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use carrack_authority::{
    State,
    plan::renew::LOOK_AGAIN,
    spiffe::TrustDomain,
    trust::{BundleEndpoint, FederatedBundle},
};
use tokio::time::Instant;

/// What the server that leads knows of them.
#[derive(Default)]
pub struct BundleTroubles(Mutex<BTreeMap<TrustDomain, Asked>>);

struct Asked {
    next: Instant,
    /// Where, and what it came to, or else by which bundle: who replaces either wants to know at once how it is with the new one.
    endpoint: BundleEndpoint,
    document: String,
    trouble: Option<String>,
}

impl Asked {
    fn is_about(&self, bundle: &FederatedBundle) -> bool {
        bundle.endpoint.as_ref() == Some(&self.endpoint) && bundle.document == self.document
    }
}

/// What to do next.
pub enum Due {
    /// Ask for this one, there.
    Now(Arc<FederatedBundle>, BundleEndpoint),
    /// Wait.
    In(Duration),
}

impl BundleTroubles {
    /// Why this one was not renewed.
    pub fn of(&self, bundle: &FederatedBundle) -> Option<String> {
        let all = self.lock();
        all.get(&bundle.trust_domain).filter(|asked| asked.is_about(bundle)).and_then(|asked| asked.trouble.clone())
    }

    pub fn due(&self, state: &State) -> Due {
        self.lock().retain(|trust_domain, _| state.federated_bundle(trust_domain).is_some());
        let mut pause = LOOK_AGAIN;
        for bundle in state.federated_bundles() {
            let Some(endpoint) = &bundle.endpoint else { continue };
            match self.pause_of(bundle) {
                Some(left) => pause = pause.min(left),
                None => return Due::Now(bundle.clone(), endpoint.clone()),
            }
        }
        Due::In(pause)
    }

    /// How long it is until this one is asked for again; `None`: it is now.
    fn pause_of(&self, bundle: &FederatedBundle) -> Option<Duration> {
        let all = self.lock();
        let asked = all.get(&bundle.trust_domain).filter(|asked| asked.is_about(bundle))?;
        Some(asked.next.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero())
    }

    /// It was asked for there, is this one now, and is asked for again after `pace`.
    pub fn asked(
        &self,
        trust_domain: TrustDomain,
        endpoint: BundleEndpoint,
        document: String,
        pace: Duration,
        trouble: Option<String>,
    ) {
        self.lock().insert(trust_domain, Asked { next: Instant::now() + pace, endpoint, document, trouble });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TrustDomain, Asked>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{id::Revision, time::Timestamp, trust::BundleProfile};

    use super::*;

    #[test]
    fn a_bundle_that_somebody_has_replaced_is_asked_for_at_once() {
        let endpoint = BundleEndpoint { url: "https://a.example/bundle".into(), profile: BundleProfile::Web };
        let bundle = |document: &str| FederatedBundle {
            trust_domain: "a.example".parse().unwrap(),
            document: document.into(),
            endpoint: Some(endpoint.clone()),
            came_at: Timestamp::EPOCH,
            created: Revision(1),
            modified: Revision(1),
        };
        let troubles = BundleTroubles::default();
        let (wrong, right) = (bundle("wrong"), bundle("right"));
        let why = Some("UnknownIssuer".to_owned());
        troubles.asked(wrong.trust_domain.clone(), endpoint.clone(), wrong.document.clone(), LOOK_AGAIN, why.clone());
        assert!(troubles.pause_of(&wrong).is_some() && troubles.pause_of(&right).is_none());
        assert_eq!((troubles.of(&wrong), troubles.of(&right)), (why, None));
    }
}
