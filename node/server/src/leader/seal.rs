//! Reseals secrets when the set of servers or the recovery recipients change.
//! A new server becomes a recipient before it is promoted to voter,
//! and a removed server stops being one.

use std::sync::Arc;

use carrack_authority::{
    Command, WatchKey,
    access::{acl::secrets::TokenSecretKey, acme::AcmeCommand},
    plan::{
        renew::RECHECK_INTERVAL,
        seal::{Reseal, SealedRecord, plan},
    },
    roots::{
        external_ca::{ExternalProvider, RequestedRoot},
        root::{Ca, SealedKey},
    },
};
use carrack_integrations::provider::SealRecipients;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::{
    keys::Resealer,
    reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose},
};

/// The leader task that keeps root keys and CA provider settings sealed to exactly the current servers.
pub struct SealTask {
    pub replica: Replica,
    pub resealer: Resealer,
}

impl Task for SealTask {
    fn name(&self) -> &'static str {
        "re-encrypt root keys for the current servers"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[
            WatchKey::Cluster,
            WatchKey::Members,
            WatchKey::Roots(Ca::Mesh),
            WatchKey::Roots(Ca::Server),
            WatchKey::CaConfig,
            WatchKey::Rotation,
        ]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let reseals = plan(&observed.state);
            if reseals.is_empty() {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            }

            let mut failures = ItemFailures::default();
            for reseal in reseals {
                let item = reseal.sealed.to_string();
                failures.check(item, self.reseal(reseal).await);
            }
            failures.into_result(Step::Acted)
        }
        .boxed()
    }
}

impl SealTask {
    async fn reseal(&self, reseal: Reseal) -> Result<(), StepError> {
        let Some(former) = reseal.sealed.key() else { return Ok(()) };
        let seal_to = SealRecipients { slots: reseal.slots, recovery: reseal.recovery };
        let sealed = self.resealer.reseal(former, &seal_to).map_err(|error| error.to_string())?;
        propose(&self.replica, reseal_command(reseal.sealed, sealed)).await?;
        Ok(())
    }
}

/// Returns the command that replaces the sealed secret in `record` with `sealed`.
pub(crate) fn reseal_command(record: SealedRecord, sealed: SealedKey) -> Command {
    match record {
        SealedRecord::Root(ca, root) => {
            Command::ResealRoot { ca, root: root.material.id, expected: root.modified, sealed }
        }
        SealedRecord::TokenSecretKey(key) => {
            let resealed = TokenSecretKey { sealed, ..*key };
            Command::SetTokenSecretKey { expected: key.modified, key: Some(Box::new(resealed)) }
        }
        SealedRecord::AcmeKey(key) => Command::Acme(AcmeCommand::ResealKey { expected: key.modified, sealed }),
        SealedRecord::Provider(provider) => {
            let expected = provider.modified;
            let provider = Box::new(ExternalProvider { settings: sealed, ..ExternalProvider::clone(&provider) });
            Command::PutExternalProvider { expected, provider }
        }
        SealedRecord::RequestedRoot(requested) => {
            let expected = requested.modified;
            let requested = Box::new(RequestedRoot { sealed_key: Some(sealed), ..RequestedRoot::clone(&requested) });
            Command::PutRequestedRoot { expected, requested }
        }
    }
}
