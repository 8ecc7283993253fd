//! Rotates the mesh CA's root, one step at a time. The new root is created, published and cross-signed. It is activated
//! once every reachable participant has it. A secondary datacenter switches to the root that the primary has activated
//! once its own agents and servers are ready.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::{KeyId, Revision},
    key::KeyKind,
    plan::{
        rotate::{RotationStep, due_rotation, ready_activation, rotate},
        waits::{Presence, Waits, time_to_next_deadline},
    },
    roots::{root::Ca, rotation::RotationRequest},
};
use carrack_base::log;
use carrack_integrations::provider::{CrossCertToSign, Providers, RootRequest};
use carrack_keys::serial::random_serial;
use carrack_ports::Entropy;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::{
    cluster::absent_servers::ServerPresence,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// The name of this task in `status`.
pub const ROTATE: &str = "rotate the root";

/// Interval for polling which servers are reachable. No event signals that a server has been down for long enough to be
/// skipped.
const PRESENCE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The leader task that executes the steps of a root rotation.
pub struct RotateTask {
    pub replica: Replica,
    pub providers: Providers,
    pub entropy: Arc<dyn Entropy>,
    pub presence: Arc<ServerPresence>,
    /// The refresh hint of this server's bundle endpoint, if federation partners poll it.
    pub polled_refresh_hint: Option<Duration>,
}

impl Task for RotateTask {
    fn name(&self) -> &'static str {
        ROTATE
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[
            WatchKey::Rotation,
            WatchKey::Roots(Ca::Mesh),
            WatchKey::Issuers,
            WatchKey::Acknowledgements,
            WatchKey::Members,
            WatchKey::Datacenters,
            WatchKey::RevokedIssuers,
        ]
    }

    fn error_watch_key(&self) -> Option<WatchKey> {
        Some(WatchKey::Rotation)
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let now = self.replica.cluster_time();
            let presence = self.presence.observe(&self.replica, self.polled_refresh_hint);

            if let Some(activation) = ready_activation(state, now, &presence) {
                propose(&self.replica, Command::FollowActivation { activation }).await?;
                log::info!(
                    activation,
                    "this datacenter now issues leaves under the root that the primary has activated"
                );
                return Ok(Step::Acted);
            }

            if let Some(request) = due_rotation(state, now) {
                self.check_can_cross_sign(state, &request)?;
                let cause = request.cause.as_str();
                propose(&self.replica, Command::StartRotation(Box::new(request))).await?;
                log::info!(why = cause, "starting an automatic root rotation");
                return Ok(Step::Acted);
            }

            let next = rotate(state, now, &presence);
            match next.step {
                Some(step) => self.execute_step(state, step).await.map(|()| Step::Acted),
                None => Ok(Step::Idle(time_to_next_deadline(&next.waits, now, PRESENCE_POLL_INTERVAL))),
            }
        }
        .boxed()
    }
}

impl RotateTask {
    /// Fails if an automatic rotation needs a cross-signed certificate that the provider cannot create. Verifiers fail
    /// without one, so only an operator may decide to skip it.
    fn check_can_cross_sign(&self, state: &State, request: &RotationRequest) -> Result<(), StepError> {
        let active = state.roots().mesh().active().ok_or("there is no active root")?;
        if let Some(blocker) = self.providers.schedule_blocker(state).filter(|_| request.is_cross_signed) {
            return Err(format!("a rotation is due ({}), but {blocker}", request.cause.as_str()).into());
        }
        if !request.is_cross_signed || self.providers.for_root(state, active)?.can_cross_sign() {
            return Ok(());
        }

        let cause = request.cause.as_str();
        Err(format!(
            "a rotation is due ({cause}), but the CA provider `{}` cannot cross-sign the next root; run `carrack ca \
             rotate --without-cross-signing` to rotate anyway, or change the schedule with `carrack ca schedule`",
            active.material.provider
        )
        .into())
    }

    async fn execute_step(&self, state: &State, step: RotationStep) -> Result<(), StepError> {
        match step {
            RotationStep::GenerateRoot { rotation, expected, provider, key_kind } => {
                self.create_root(state, rotation, expected, &provider, key_kind).await
            }
            RotationStep::CrossSign { root, expected, signed_by } => {
                self.cross_sign(state, root, expected, signed_by).await
            }
            RotationStep::Activate { root, expected, expected_active } => {
                let command = Command::ActivateRoot { ca: Ca::Mesh, root, expected, expected_active };
                propose(&self.replica, command).await?;
                log::info!(%root, "activated the new root; leaves are now issued under it");

                let subscribers = Waits::new(state, state.now(), &Presence::default()).subscribers_without_root(&root);
                if subscribers.count > 0 {
                    log::warn!(%subscribers, "CRL subscribers reject new certificates until they load the new CRLs");
                }
                Ok(())
            }
            RotationStep::Abandon { rotation, valid_from } => {
                propose(&self.replica, Command::RollBack { rotation }).await?;
                log::warn!(
                    %rotation,
                    begins_at = %valid_from,
                    "the rotation was abandoned, and the active root is unchanged: the new root was created while \
                     the clocks were ahead, and is not valid yet. A scheduled rotation or one after a compromise \
                     restarts automatically; otherwise repeat the `carrack ca rotate` or `carrack ca config` command \
                     that started it"
                );
                Ok(())
            }
            RotationStep::Finish { rotation, expected } => {
                propose(&self.replica, Command::FinishRotation { rotation, expected }).await?;
                log::info!(%rotation, "the rotation is complete; agents are renewing the leaves that were issued under the retired root");
                Ok(())
            }
        }
    }

    async fn create_root(
        &self,
        state: &State,
        rotation: Revision,
        expected: Revision,
        provider: &str,
        key_kind: KeyKind,
    ) -> Result<(), StepError> {
        let provider = self.providers.by_name(state, provider).map_err(|error| {
            format!(
                "rotation {rotation} needs a root from another CA provider: {error}; run `carrack ca rollback` to \
                 cancel the rotation"
            )
        })?;
        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;

        let active = state.roots().mesh().active().map(|active| self.providers.for_root(state, active)).transpose();
        // If the previous provider is unavailable, cross-signing is impossible, but the root can still be created.
        let is_named_by_sha1 = active.ok().flatten().is_some_and(|active| active.needs_cross_sign_csr());
        let request = RootRequest {
            key_kind,
            is_named_by_sha1,
            ..RootRequest::new(state, cluster, self.replica.cluster_time(), rotation)
        };
        let root = Box::new(provider.create_root(request).await?);

        let id = root.id;
        propose(&self.replica, Command::PublishRotationRoot { rotation, expected, root }).await?;
        log::info!(%rotation, root = %id, "published the new root in the trust bundle");
        Ok(())
    }

    async fn cross_sign(
        &self,
        state: &State,
        root: KeyId,
        expected: Revision,
        signed_by: KeyId,
    ) -> Result<(), StepError> {
        let roots = state.roots().mesh();
        let removed = "a root was removed from the trust bundle after this step was planned";
        let former = roots.find(&signed_by).ok_or(removed)?;
        let new = roots.find(&root).ok_or(removed)?;
        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
        let provider = self.providers.for_root(state, former)?;

        let request = if provider.needs_cross_sign_csr() {
            self.providers.for_root(state, new)?.create_cross_sign_csr(new, &cluster.trust_domain).await?
        } else {
            None
        };
        let to_sign = CrossCertToSign {
            request,
            next_root: new.material.certificate.clone(),
            trust_domain: cluster.trust_domain.clone(),
            now: self.replica.cluster_time(),
            serial: random_serial(&*self.entropy),
        };
        let cross_cert = Box::new(provider.cross_sign(former, to_sign).await?);

        propose(&self.replica, Command::CrossSignRoot { root, expected, cross_cert }).await?;
        log::info!(%root, %signed_by, "the active root has cross-signed the new root");
        Ok(())
    }
}
