//! Monitors external CA providers. The leader keeps a session alive with each provider that holds a root. It reports
//! failures of the active root's provider in `status`, and rotates to a new root that appears in that provider.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::KeyId,
    issuance::issuer::IssuerPhase,
    roots::{
        root::{Ca, Root},
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    },
    time::Timestamp,
    x509::supplied::can_cross_sign,
};
use carrack_base::log;
use carrack_integrations::provider::{Adoption, ProviderCheck, Providers, RootRequest};
use carrack_ports::error_chain::format_chain;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt, join, join_all};

use crate::reconciler::{Step, StepError, Task, TaskScope, propose};

/// Interval between provider health checks. It is short enough to renew a token with a TTL of one minute.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// Interval between checks while no external provider is in use. A change to the state wakes the task earlier.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);

/// The leader task that monitors external CA providers.
pub struct ProviderHealthTask {
    pub replica: Replica,
    pub providers: Providers,
}

impl Task for ProviderHealthTask {
    fn name(&self) -> &'static str {
        "check the CA provider's health"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::CaConfig, WatchKey::Roots(Ca::Mesh), WatchKey::Rotation]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let active = state.roots().mesh().active();
            let active = active.filter(|active| state.roots().external_provider(&active.material.provider).is_some());
            let standby = standby_providers(state);

            if active.is_none() {
                self.providers.credentials.lock().clear();
            }
            if active.is_none() && standby.is_empty() {
                return Ok(Step::Idle(IDLE_INTERVAL));
            }

            let (health, ()) = join(
                self.check_active_provider(state, active.map(|active| &**active)),
                self.keep_sessions_alive(state, &standby),
            )
            .await;
            let health = health?;
            let Some(active) = active else { return Ok(Step::Idle(CHECK_INTERVAL)) };
            *self.providers.credentials.lock() = health.credentials;

            let step = match health.newer_root.filter(|root| should_rotate_to(state, active, root)) {
                None => Ok(Step::Idle(CHECK_INTERVAL)),
                Some(root) => self.rotate_to_new_root(state, active, root).await,
            };
            match (step, health.warning) {
                (Ok(Step::Idle(_)), Some(warning)) => Err(warning.into()),
                (Err(error), Some(warning)) => Err(format!("{warning}; also, {}", format_chain(&*error)).into()),
                (step, _) => step,
            }
        }
        .boxed()
    }
}

impl ProviderHealthTask {
    async fn check_active_provider(&self, state: &State, active: Option<&Root>) -> Result<ProviderCheck, StepError> {
        let Some(active) = active else { return Ok(ProviderCheck::default()) };

        let health = self.providers.for_root(state, active)?.check_health(Some(active)).await;
        Ok(health.map_err(|error| {
            let until = issues_until(state, active);
            format!(
                "the CA provider's health check failed; leaves are issued without it until {until}: {}",
                format_chain(&error)
            )
        })?)
    }

    /// Keeps sessions alive with providers whose roots may become active. Otherwise their tokens would expire before
    /// they are needed. Failures are only logged.
    async fn keep_sessions_alive(&self, state: &State, standby: &BTreeSet<&str>) {
        let checks = standby.iter().map(|id| async move {
            let result = match self.providers.by_name(state, id) {
                Ok(provider) => provider.check_health(None).await.map(drop),
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                log::debug!(
                    provider = id,
                    error = format_chain(&error),
                    "cannot keep the session with a CA provider alive"
                );
            }
        });
        join_all(checks).await;
    }

    async fn rotate_to_new_root(&self, state: &State, active: &Root, root: KeyId) -> Result<Step, StepError> {
        let provider = self.providers.for_root(state, active)?;
        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
        let mut next = RootRequest::new(state, cluster, self.replica.cluster_time(), format!("next-{}", state.index()));
        next.history.adoption = Adoption::Required;

        // A rotation that cannot finish would block all others, and would start again after each rollback.
        provider
            .check_next_root(&next)
            .await
            .map_err(|error| format!("cannot rotate to the provider's new root {root}: {}", format_chain(&error)))?;
        if !provider.can_cross_sign() || !can_cross_sign(&active.material) {
            return Err(format!(
                "the CA provider `{}` has the new root {root}, but the active root cannot cross-sign it; run \
                 `carrack ca rotate --without-cross-signing` to rotate anyway",
                active.material.provider
            )
            .into());
        }

        let provider = active.material.provider.clone();
        let key_kind = state.roots().ca_config().config.key_kind;
        let request = RotationRequest {
            cause: RotationCause::FollowsProvider,
            expected_active: active.material.id,
            source: RootSource::Generated { provider, key_kind },
            is_cross_signed: true,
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
fn standby_providers(state: &State) -> BTreeSet<&str> {
    let roots = state.roots().mesh();
    let active = roots.active().map(|active| active.material.provider.as_str());
    let bundle = roots.bundle();
    let next = state
        .roots()
        .rotation()
        .and_then(|rotation| rotation.root_to_generate.as_ref())
        .map(|(provider, _)| provider.as_str());

    let is_standby = |id: &&str| {
        active != Some(*id) && (next == Some(*id) || bundle.iter().any(|root| root.material.provider == **id))
    };
    state.roots().external_providers().map(|record| record.id.as_str()).filter(is_standby).collect()
}

/// Returns the time until which every server of this datacenter can issue leaves without the CA provider.
fn issues_until(state: &State, active: &Root) -> Timestamp {
    let is_live = |phase: IssuerPhase| phase == IssuerPhase::Live;
    let live = state.issuance().issuers().filter(|issuer| is_live(issuer.phase) && issuer.root == active.material.id);
    live.map(|issuer| issuer.not_after).min().unwrap_or(state.now())
}

/// Returns whether to rotate to a root that has appeared in the provider. Roots that are already in the trust bundle,
/// and roots that an operator has rolled back, are skipped.
fn should_rotate_to(state: &State, active: &Root, root: &KeyId) -> bool {
    let is_known = state.roots().mesh().find(root).is_some();
    let was_rolled_back =
        state.roots().last_rolled_back().is_some_and(|rollback| rollback.rotation.root == Some(*root));
    let may_rotate =
        state.roots().check_may_rotate(state.cluster()).is_ok() && !state.cluster().clock().is_unreliable(state.now());

    may_rotate && !is_known && !was_rolled_back && *root != active.material.id
}
