//! Roots outside of the servers: the leader keeps the way to each provider open that has one, says in status when that of the active root
//! fails, and follows a new root that appears there.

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

/// How often the provider is asked: a token that lives for a minute is renewed in time.
const LOOK_AGAIN: Duration = Duration::from_secs(20);

/// Where the servers hold the root there is nothing to look after, until that changes.
const REST: Duration = Duration::from_secs(3600);

/// See the module.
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
            format!("leaves are issued without it until {until}: {}", chain_of(&error))
        })?)
    }

    /// Keeps the access to providers whose roots may become active: a token that nobody renews would have ended by then. Nothing waits for one
    /// that does not answer.
    async fn keep(&self, state: &State, others: &BTreeSet<&str>) {
        let keep = others.iter().map(|id| async move {
            let kept = match self.providers.named(state, id) {
                Ok(provider) => provider.watch(None).await.map(drop),
                Err(error) => Err(error),
            };
            if let Err(error) = kept {
                log::debug!(provider = id, error = chain_of(&error), "the access to a CA provider is not kept");
            }
        });
        join_all(keep).await;
    }

    async fn follow(&self, state: &State, active: &Root, root: KeyId) -> Result<Step, StepError> {
        let provider = self.providers.of(state, active)?;
        let cluster = state.cluster().ok_or("the datacenter has not begun")?;
        let mut next = RootRequest::new(state, cluster, self.replica.log_time(), format!("next-{}", state.index()));
        next.history.adoption = Adoption::Required;
        // A rotation that cannot finish would block all others, and would start again after each rollback.
        provider.try_next(&next).await.map_err(|error| {
            format!("carrack does not rotate to the provider's new root {root}: {}", chain_of(&error))
        })?;
        if !provider.can_cross_sign() || !can_bridge(&active.made) {
            return Err(format!(
                "the CA provider `{}` has the new root {root}, and the active one cannot cross-sign it: `carrack ca rotate \
                 --without-cross-signing` rotates to it all the same",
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
        log::info!(%root, "a rotation begins: the CA provider has a new root");
        Ok(Step::Acted)
    }
}

/// The providers outside of the servers that have a root which is not active, or to which a rotation leads.
fn others(state: &State) -> BTreeSet<&str> {
    let roots = state.roots(Ca::Mesh);
    let active = roots.active().map(|active| active.made.provider.as_str());
    let bundle = roots.bundle();
    let next = state.rotation().and_then(|rotation| rotation.to_make.as_ref()).map(|(provider, _)| provider.as_str());
    let is_other =
        |id: &&str| active != Some(*id) && (next == Some(*id) || bundle.iter().any(|root| root.made.provider == **id));
    state.outside_providers().map(|record| record.id.as_str()).filter(is_other).collect()
}

/// Until when every server of this datacenter can issue without its provider.
fn issues_until(state: &State, active: &Root) -> Timestamp {
    let is_live = |phase: IssuerPhase| phase == IssuerPhase::Live;
    let live = state.issuers().filter(|issuer| is_live(issuer.phase) && issuer.root == active.made.id);
    live.map(|issuer| issuer.not_after).min().unwrap_or(state.now())
}

/// Whether a root that has appeared at the provider is rotated to: not one that the bundle has, and not one that an operator has taken back.
fn is_followed(state: &State, active: &Root, root: &KeyId) -> bool {
    let is_known = state.roots(Ca::Mesh).find(root).is_some();
    let was_taken_back = state.taken_back().is_some_and(|taken| taken.rotation.root == Some(*root));
    let is_free = state.check_may_rotate().is_ok() && !state.clock().is_in_doubt(state.now());
    state.supports(OUTSIDE_ROOTS) && is_free && !is_known && !was_taken_back && *root != active.made.id
}
