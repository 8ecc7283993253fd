//! Renews the client certificate that the agent presents to its servers. It is renewed at about half of its lifetime,
//! and when its root is no longer active. The key never changes: the servers identify the agent by its key, so an agent
//! that was suspended past the certificate's expiry can still renew.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    backoff::Backoff,
    id::KeyId,
    plan::renew::renew_at,
    root::RootPhase,
    time::Timestamp,
    x509::{CertificateFacts, pem},
};
use carrack_base::{
    jitter,
    keys::{secret::KeyFactory, server_keys::ServerCredential},
    log,
    tls::identity::ServerIdentity,
};
use carrack_raft::{error_chain::format_chain, ports::Entropy};
use tokio::time::{sleep, timeout};

use super::{
    data_directory::{AgentDirectory, AgentIdentity},
    join::{build_agent_csr, chain_from_response},
    server_connection::ServerLink,
    state_cache::{CachedBundle, StateCache},
};
use crate::server::reconciler::StepError;

/// Maximum interval between checks while no renewal is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a successful renewal.
const DELAY_AFTER_RENEWAL: Duration = Duration::from_secs(5);
/// Initial backoff after a failed renewal. It doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Maximum backoff after a failed renewal.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The task that renews the agent's client certificate.
pub struct CertificateRenewalTask {
    pub identity: AgentIdentity,
    pub directory: Arc<AgentDirectory>,
    pub shown: Arc<ServerIdentity>,
    pub link: Arc<ServerLink>,
    pub state_cache: Arc<StateCache>,
    pub key_maker: Arc<dyn KeyFactory>,
    pub entropy: Arc<dyn Entropy>,
}

impl CertificateRenewalTask {
    /// Runs the renewal loop until the future is dropped.
    pub async fn run(&self) {
        let mut bundles = self.state_cache.bundles();
        let mut spread = jitter::spread(&*self.entropy);
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        let kept = self.directory.credential(&*self.key_maker);
        let mut root = kept.ok().and_then(|kept| chain_root_id(&kept.chain_pem));
        // The time at which the certificate's root was first seen to be inactive.
        let mut left_at = None;
        // If the clock is far ahead, a new certificate is due immediately. Its renewal is deferred until this time.
        let mut rests_until = Timestamp::EPOCH;
        loop {
            let bundle = bundles.borrow_and_update().clone();
            let due = bundle.as_ref().and_then(|bundle| self.due_at(bundle, root, spread, rests_until, &mut left_at));
            let left = due.map_or(CHECK_INTERVAL, |due| due.since(self.state_cache.now()).min(CHECK_INTERVAL));
            if due.is_none() || !left.is_zero() {
                // Ignore the result: either the timeout elapsed or the agent is shutting down.
                drop(timeout(left.max(Duration::from_millis(10)), bundles.changed()).await);
                continue;
            }
            match self.renew().await {
                Ok(chain_pem) => {
                    root = chain_root_id(&chain_pem);
                    (spread, left_at) = (jitter::spread(&*self.entropy), None);
                    backoff.reset();
                    let now = self.state_cache.now();
                    let facts = self.shown.facts().filter(|facts| regular_renewal_time(facts, spread) <= now);
                    rests_until = facts.map_or(Timestamp::EPOCH, |facts| now.plus(facts.not_after.since(now) / 2));
                    sleep(DELAY_AFTER_RENEWAL).await;
                }
                Err(error) => {
                    log::warn!(error = %carrack_raft::error_chain::describe(&*error), "cannot renew the agent's client certificate; retrying");
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Returns the time at which to renew the current certificate, or `None` if no active root or no certificate is
    /// known.
    fn due_at(
        &self,
        bundle: &CachedBundle,
        root: Option<KeyId>,
        spread: u8,
        rests_until: Timestamp,
        left_at: &mut Option<Timestamp>,
    ) -> Option<Timestamp> {
        let active = bundle.roots().iter().find(|root| root.phase == RootPhase::Active)?;
        let facts = self.shown.facts()?;
        let in_time = regular_renewal_time(&facts, spread);
        // Ignore the deferral if the clock has since moved back, because the regular schedule applies again.
        let in_time = if in_time <= self.state_cache.now() { in_time.max(rests_until) } else { in_time };
        if root == Some(active.made.id) {
            return Some(in_time);
        }
        // Spread the renewals like those of leaves, because all agents of the datacenter renew now.
        let within = self.shown.issuer().and_then(|issuer| bundle.told.leaving.get(&issuer).copied());
        let left_at = *left_at.get_or_insert(self.state_cache.now());
        let paced = left_at.plus(within.unwrap_or_default() / u32::from(u8::MAX) * u32::from(spread));
        Some(paced.min(in_time))
    }

    /// Requests a new certificate, starts presenting it, and returns its chain.
    async fn renew(&self) -> Result<String, StepError> {
        let key = self.directory.load_or_generate_key(&*self.key_maker)?;
        let csr = build_agent_csr(&self.identity, &key, &*self.key_maker)?;
        let answer = self.link.renew(&csr).await?;
        let chain_pem = chain_from_response(&answer, &key, &*self.key_maker)?;
        let chain_pem = chain_pem.ok_or("the certificate from the server does not match this agent's key")?;
        self.shown.set_credential(&ServerCredential { key, chain_pem: chain_pem.clone() })?;
        log::info!("renewed the agent's client certificate");
        // For example, the disk is full. After a restart the agent presents its previous certificate, and the servers
        // still recognize its key.
        if let Err(error) = self.directory.save_certificate(&chain_pem) {
            log::warn!(error = %format_chain(&error), "cannot save the agent's client certificate; the agent will use the previous one after a restart");
        }
        Ok(chain_pem)
    }
}

/// Returns the regular renewal time of a certificate whose root stays active.
fn regular_renewal_time(facts: &CertificateFacts, spread: u8) -> Timestamp {
    renew_at(facts.not_before, facts.not_after, &[spread])
}

/// Returns the ID of a chain's root, taken from the authority key identifier of its issuer.
fn chain_root_id(chain_pem: &str) -> Option<KeyId> {
    let chain = pem::decode_certificates(chain_pem).ok()?;
    CertificateFacts::read(chain.get(1)?.as_bytes()).ok()?.authority_key_id
}
