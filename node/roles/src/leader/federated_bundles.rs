//! The bundles of other trust domains are asked for again and again, each at its own pace: one that does not answer keeps no other waiting.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, WatchKey,
    plan::renew::LOOK_AGAIN,
    trust::{BUNDLE_BYTES_MAX, BundleEndpoint, BundleProfile, FederatedBundle},
};
use carrack_host::{
    jwt::document,
    keys::public::expect_public,
    log,
    tls::{clock::TlsClock, foreign::foreign_client},
};
use carrack_outside::platform::remote::{Remote, body_of, failed};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt, join_all};
use serde_json::Value;

use crate::server::{
    bundle_troubles::{BundleTroubles, Due},
    task::{Runs, Step, StepError, Task, propose},
};

/// How long a server of another trust domain may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How often a bundle is asked for whose servers name no pace, and the shortest and the longest pace that they may name.
const PACE: Duration = Duration::from_secs(300);
const PACE_MIN: Duration = Duration::from_secs(30);
const PACE_MAX: Duration = Duration::from_secs(6 * 3600);

/// See the module.
pub struct FederatedBundlesTask {
    pub replica: Replica,
    pub clock: TlsClock,
    pub troubles: Arc<BundleTroubles>,
}

impl Task for FederatedBundlesTask {
    fn name(&self) -> &'static str {
        "bundles of other trust domains"
    }

    fn runs(&self) -> Runs {
        Runs::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::FederatedBundles]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            if state.primary().is_some() {
                return Ok(Step::Idle(LOOK_AGAIN));
            }
            // All due bundles are fetched together. In sequence, a few endpoints that time out would be due again before the rest had a turn.
            let mut refreshes = Vec::new();
            for _ in state.federated_bundles() {
                let Due::Now(bundle, endpoint) = self.troubles.due(state) else { break };
                // Postponing it makes `due` return the next one.
                let (trust_domain, error) = (bundle.trust_domain.clone(), self.troubles.of(&bundle));
                self.troubles.asked(trust_domain, endpoint.clone(), bundle.document.clone(), PACE_MIN, error);
                refreshes.push(self.refresh(bundle, endpoint));
            }
            if refreshes.is_empty()
                && let Due::In(pause) = self.troubles.due(state)
            {
                return Ok(Step::Idle(pause));
            }
            join_all(refreshes).await;
            Ok(Step::Acted)
        }
        .boxed()
    }
}

impl FederatedBundlesTask {
    /// Renews a bundle, and records the result and the time of the next attempt.
    async fn refresh(&self, bundle: Arc<FederatedBundle>, endpoint: BundleEndpoint) {
        let (document, pace, trouble) = match self.renew(&bundle, &endpoint).await {
            Ok((document, pace)) => (document, pace, None),
            Err(why) => (bundle.document.clone(), PACE_MIN, Some(why)),
        };
        let trust_domain = bundle.trust_domain.clone();
        if let Some(why) = trouble.as_ref().filter(|why| self.troubles.of(&bundle).as_ref() != Some(*why)) {
            log::warn!(%trust_domain, url = endpoint.url, why, "a bundle is not renewed: the one from before counts");
        }
        self.troubles.asked(trust_domain, endpoint, document, pace, trouble);
    }

    /// Asks for a bundle, and records it if it is another one; what it is, and when to ask again.
    async fn renew(&self, bundle: &FederatedBundle, endpoint: &BundleEndpoint) -> Result<(String, Duration), String> {
        let client = match &endpoint.profile {
            BundleProfile::Web => Remote { url: endpoint.url.clone(), ca: None }.client(ANSWER_WITHIN)?,
            BundleProfile::Spiffe(id) => {
                let known = document::read(&bundle.document)?;
                foreign_client(known.roots, id.clone(), &self.clock, ANSWER_WITHIN)?
            }
        };
        let answer = client.get(&endpoint.url).send().await.map_err(failed)?;
        if !answer.status().is_success() {
            return Err(format!("the answer has the status {}", answer.status().as_u16()));
        }
        let text = String::from_utf8(body_of(answer, BUNDLE_BYTES_MAX).await?).map_err(|_| "the answer is no text")?;
        let read = document::read(&text)?;
        expect_public(&text).map_err(|why| why.to_string())?;
        let former = document::read(&bundle.document).unwrap_or_default();
        // A server that was restored from a copy says again what it has said before.
        if read.sequence < former.sequence {
            return Err(format!("its number {:?} is below {:?}, which came before", read.sequence, former.sequence));
        }
        if text != bundle.document {
            let next = FederatedBundle { document: text.clone(), ..bundle.clone() };
            let command = Command::PutFederatedBundle { expected: bundle.modified, bundle: Box::new(next) };
            propose(&self.replica, command).await.map_err(|error| error.to_string())?;
            log::info!(trust_domain = %bundle.trust_domain, "another trust domain has a new bundle");
        }
        let hint = serde_json::from_str::<Value>(&text).ok().and_then(|set| set["spiffe_refresh_hint"].as_u64());
        Ok((text, hint.map_or(PACE, Duration::from_secs).clamp(PACE_MIN, PACE_MAX)))
    }
}
