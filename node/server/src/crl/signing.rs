//! Signs the CRLs of this server's issuers.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    issuance::issuer::Issuer,
    plan::{
        renew::RECHECK_INTERVAL,
        sign_crl::{next_issuer_crl, unlisted_revocations},
    },
    revocation::crl::{CrlCommand, CrlRecord},
    x509::{CertificateFacts, crl::CrlContents},
};
use carrack_keys::server_keys::IssuerKeys;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, sleep};

use super::commit;
use crate::{
    context::ServerContext,
    reconciler::{ItemFailures, PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope},
};

/// Minimum interval between two CRLs of one issuer. `thisUpdate` must increase, and has a resolution of one second.
const SIGNING_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two scans of the revocations, which can change with every log entry.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct IssuerCrlTask {
    pub(super) context: Arc<ServerContext>,
    pub(super) keys: IssuerKeys,
}

impl Task for IssuerCrlTask {
    fn name(&self) -> &'static str {
        "sign the CRLs of this server's issuers"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Revocations, WatchKey::Issuers, WatchKey::Crls, WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            if self.due(&observed.state)?.is_empty() {
                sleep(SCAN_INTERVAL).await;
                return Ok(Step::Idle(RECHECK_INTERVAL));
            }

            // A restarted server may not have applied its own latest CRL yet, and would reuse that number.
            let read = self.context.replica.read_linearizable(Instant::now() + PROPOSE_TIMEOUT).await?;
            let mut failures = ItemFailures::default();
            for (issuer, contents) in self.due(&read.state)? {
                failures.check(format!("issuer {}", issuer.id), self.sign(&read.state, &issuer, &contents).await);
            }

            sleep(SIGNING_INTERVAL).await;
            failures.into_result(Step::Acted)
        }
        .boxed()
    }
}

impl IssuerCrlTask {
    /// Returns the CRLs to sign. `carrack status` reports the revocations of an issuer whose key is missing.
    fn due(&self, state: &State) -> Result<Vec<(Arc<Issuer>, CrlContents)>, StepError> {
        let node = self.context.identity.node;
        let mut unlisted = unlisted_revocations(state);
        let mut due = Vec::new();

        for issuer in
            state.issuance().issuers().filter(|issuer| issuer.node == node && state.cluster().member(node).is_some())
        {
            let serials = unlisted.remove(&issuer.id).unwrap_or_default();
            if let Some(contents) = next_issuer_crl(state, issuer, serials, self.context.now())?
                && self.keys.held_issuer(issuer.id)?.is_some()
            {
                due.push((issuer.clone(), contents));
            }
        }
        Ok(due)
    }

    async fn sign(&self, state: &State, issuer: &Issuer, contents: &CrlContents) -> Result<(), StepError> {
        let key = self.keys.held_issuer(issuer.id)?.ok_or("the issuer's key has been deleted")?;
        let root = state.roots().mesh().find(&issuer.root).ok_or("the issuer's root has left the trust bundle")?;

        let crl = contents.sign(&CertificateFacts::read(issuer.certificate.as_bytes())?, &*self.keys.signer(&key)?)?;
        let record = CrlRecord::verify(&root.material, Some(issuer.certificate.clone()), crl)?;
        commit(&self.context.replica, Command::Crl(CrlCommand::Publish(record.into()))).await
    }
}
