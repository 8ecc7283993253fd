//! Monitors external CA providers. The leader keeps a session alive with each provider that holds a root. It reports
//! failures of the active root's provider in `status`, and rotates to a new root that appears in that provider.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::KeyId,
    issuer::IssuerPhase,
    levels::OUTSIDE_ROOTS,
    root::{Ca, Root},
    rotation::{ACK_TIMEOUT, RotationCause, RotationRequest, WantedRoot},
    time::Timestamp,
    x509::supplied::can_bridge,
};
use carrack_base::log;
use carrack_integrations::provider::{Adoption, Outlook, Providers, RootRequest};
use carrack_raft::{AppliedState, Replica, error_chain::chain_of};
use futures::future::{BoxFuture, FutureExt, join, join_all};

use crate::server::reconciler::{Runs, Step, StepError, Task, propose};

/// Interval between provider health checks. It is short enough to renew a token with a TTL of one minute.
const LOOK_AGAIN: Duration = Duration::from_secs(20);

/// Interval between checks while no external provider is in use. A change to the state wakes the task earlier.
const REST: Duration = Duration::from_secs(3600);

/// The leader task that monitors external CA providers.
pub struct WatchProviderTask {
    pub replica: Replica,
    pub providers: Providers,
}

impl Task for WatchProviderTask {
    fn name(&self) -> &'static str {
        "watch the CA provider"
    }

    fn runs(&self) -> Runs {
        Runs::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::CaConfig, WatchKey::Roots(Ca::Mesh), WatchKey::Rotation]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let active = state.roots(Ca::Mesh).active();
            let active = active.filter(|active| state.outside_provider(&active.made.provider).is_some());
            let others = others(state);
            if active.is_none() && others.is_empty() {
                return Ok(Step::Idle(REST));
            }
            let (seen, ()) =
                join(self.look_after(state, active.map(|active| &**active)), self.keep(state, &others)).await;
            let (Some(active), seen) = (active, seen?) else { return Ok(Step::Idle(LOOK_AGAIN)) };
            let step = match seen.newer_root.filter(|root| is_followed(state, active, root)) {
                None => Ok(Step::Idle(LOOK_AGAIN)),
                Some(root) => self.follow(state, active, root).await,
            };
            match (step, seen.warning) {
                (Ok(Step::Idle(_)), Some(warning)) => Err(warning.into()),
                (Err(error), Some(warning)) => Err(format!("{warning}; also, {}", chain_of(&*error)).into()),
                (step, _) => step,
            }
        }
        .boxed()
    }
}

impl WatchProviderTask {
    async fn look_after(&self, state: &State, active: Option<&Root>) -> Result<Outlook, StepError> {
        let Some(active) = active else { return Ok(Outlook::default()) };
        let seen = self.providers.of(state, active)?.watch(Some(active)).await;
        Ok(seen.map_err(|error| {
            let until = issues_until(state, active);
            format!("the CA provider's health check failed; leaves are issued without it until {until}: {}", chain_of(&error))
        })?)
    }

    /// Keeps sessions alive with providers whose roots may become active. Otherwise their tokens would expire before
    /// they are needed. Failures are only logged.
    async fn keep(&self, state: &State, others: &BTreeSet<&str>) {
        let keep = others.iter().map(|id| async move {
            let kept = match self.providers.named(state, id) {
                Ok(provider) => provider.watch(None).await.map(drop),
                Err(error) => Err(error),
            };
            if let Err(error) = kept {
                log::debug!(provider = id, error = chain_of(&error), "cannot keep the session with a CA provider alive");
            }
        });
        join_all(keep).await;
    }

    async fn follow(&self, state: &State, active: &Root, root: KeyId) -> Result<Step, StepError> {
        let provider = self.providers.of(state, active)?;
        let cluster = state.cluster().ok_or("the datacenter is not initialized yet")?;
        let mut next = RootRequest::new(state, cluster, self.replica.log_time(), format!("next-{}", state.index()));
        next.history.adoption = Adoption::Required;
        // A rotation that cannot finish would block all others, and would start again after each rollback.
        provider.try_next(&next).await.map_err(|error| {
            format!("cannot rotate to the provider's new root {root}: {}", chain_of(&error))
        })?;
        if !provider.can_cross_sign() || !can_bridge(&active.made) {
            return Err(format!(
                "the CA provider `{}` has the new root {root}, but the active root cannot cross-sign it; run `carrack ca rotate --without-cross-signing` to rotate anyway",
                active.made.provider
            )
            .into());
        }
        let (provider, key_kind) = (active.made.provider.clone(), state.ca_config().config.key_kind);
        let request = RotationRequest {
            cause: RotationCause::FollowsProvider,
            expected_active: active.made.id,
            wanted: WantedRoot::Made { provider, key_kind },
            is_bridged: true,
            pauses_before_activation: false,
            ack_timeout: ACK_TIMEOUT,
        };
        propose(&self.replica, Command::StartRotation(Box::new(request))).await?;
        log::info!(%root, "starting a rotation, because the CA provider has a new root");
        Ok(Step::Acted)
    }
}

/// Returns the external providers, other than the active root's, that hold a root in the trust bundle or are the target
/// of a rotation.
fn others(state: &State) -> BTreeSet<&str> {
    let roots = state.roots(Ca::Mesh);
    let active = roots.active().map(|active| active.made.provider.as_str());
    let bundle = roots.bundle();
    let next = state.rotation().and_then(|rotation| rotation.to_make.as_ref()).map(|(provider, _)| provider.as_str());
    let is_other =
        |id: &&str| active != Some(*id) && (next == Some(*id) || bundle.iter().any(|root| root.made.provider == **id));
    state.outside_providers().map(|record| record.id.as_str()).filter(is_other).collect()
}

/// Returns the time until which every server of this datacenter can issue leaves without the CA provider.
fn issues_until(state: &State, active: &Root) -> Timestamp {
    let is_live = |phase: IssuerPhase| phase == IssuerPhase::Live;
    let live = state.issuers().filter(|issuer| is_live(issuer.phase) && issuer.root == active.made.id);
    live.map(|issuer| issuer.not_after).min().unwrap_or(state.now())
}

/// Returns whether to rotate to a root that has appeared in the provider. Roots that are already in the trust bundle,
/// and roots that an operator has rolled back, are skipped.
fn is_followed(state: &State, active: &Root, root: &KeyId) -> bool {
    let is_known = state.roots(Ca::Mesh).find(root).is_some();
    let was_taken_back = state.taken_back().is_some_and(|taken| taken.rotation.root == Some(*root));
    let is_free = state.check_may_rotate().is_ok() && !state.clock().is_in_doubt(state.now());
    state.supports(OUTSIDE_ROOTS) && is_free && !is_known && !was_taken_back && *root != active.made.id
}
