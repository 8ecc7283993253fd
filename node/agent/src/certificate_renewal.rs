//! Renews the client certificate that the agent presents to its servers. It is renewed at about half of its lifetime,
//! and when its root is no longer active. The key never changes: the servers identify the agent by its key, so an agent
//! that was suspended past the certificate's expiry can still renew. With `listen.https`, the agent also presents this
//! certificate to local clients, so it needs the loopback names and is replaced if it is revoked.

use std::{error::Error, sync::Arc, time::Duration};

use carrack_authority::{
    backoff::Backoff,
    id::KeyId,
    plan::renew::renew_at,
    roots::root::RootPhase,
    time::Timestamp,
    x509::{CertificateFacts, dns_name::LOCALHOST, pem, request::RequestedName},
};
use carrack_base::{
    jitter,
    keys::secret::KeyFactory,
    log,
    tls::identity::{ServerCredential, ServerIdentity},
};
use carrack_ports::{Entropy, error_chain::format_chain};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tonic::Code;

use crate::{
    data_directory::{AgentDirectory, AgentIdentity},
    join::{build_agent_csr, chain_from_response},
    server_connection::ServerLink,
    state_cache::{CachedBundle, StateCache},
};

/// Maximum interval between checks while no renewal is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a successful renewal.
const DELAY_AFTER_RENEWAL: Duration = Duration::from_secs(5);
/// Initial backoff after a failed renewal. It doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Maximum backoff after a failed renewal.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Minimum interval between checks of the revocation list.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Holds the reason while the agent's certificate lacks the loopback names that `listen.https` needs.
pub type HttpsProblem = watch::Sender<Option<String>>;

/// Returns the problem of the certificate that the agent has at startup.
pub fn initial_https_problem(identity: &ServerIdentity) -> HttpsProblem {
    let has_names = identity.facts().is_some_and(|facts| facts.dns_names == [LOCALHOST]);
    watch::Sender::new((!has_names).then(|| "listen.https is waiting for a certificate for localhost".into()))
}

/// The task that renews the agent's client certificate.
pub struct CertificateRenewalTask {
    pub identity: AgentIdentity,
    pub directory: Arc<AgentDirectory>,
    pub tls_identity: Arc<ServerIdentity>,
    pub link: Arc<ServerLink>,
    pub state_cache: Arc<StateCache>,
    pub key_factory: Arc<dyn KeyFactory>,
    pub entropy: Arc<dyn Entropy>,
    /// `None` if `listen.https` is disabled.
    pub https_problem: Option<HttpsProblem>,
}

impl CertificateRenewalTask {
    /// Runs the renewal loop until the future is dropped.
    pub async fn run(&self) {
        let mut bundles = self.state_cache.bundles();
        let mut spread = jitter::spread(&*self.entropy);
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        let credential = self.directory.credential(&*self.key_factory);
        let mut root = credential.ok().and_then(|credential| chain_root_id(&credential.chain_pem));
        // The time at which the certificate was first seen to need an early renewal.
        let mut early_since = None;
        // If the clock is far ahead, a new certificate is due immediately. Its renewal is deferred until this time.
        let mut deferred_until = Timestamp::EPOCH;

        loop {
            let bundle = bundles.borrow_and_update().clone();
            let due =
                bundle.as_ref().and_then(|bundle| self.due_at(bundle, root, spread, deferred_until, &mut early_since));
            let remaining = due.map_or(CHECK_INTERVAL, |due| due.since(self.state_cache.now()).min(CHECK_INTERVAL));

            // Subscribe before checking the certificate, so that no revocation is missed.
            let trust_change = self.https_problem.as_ref().map(|_| self.state_cache.next_trust_change());
            let is_due = due.is_some()
                && (remaining.is_zero() || bundle.is_some_and(|bundle| self.is_revoked_for_https(&bundle)));
            let needs_loopback_names = self.https_problem.as_ref().is_some_and(|problem| problem.borrow().is_some());
            if due.is_none() || !(is_due || needs_loopback_names) {
                let changed = async {
                    match trust_change {
                        Some(change) => drop(tokio::join!(change, sleep(REVOCATION_CHECK_INTERVAL))),
                        // An error means that the agent is shutting down.
                        None => drop(bundles.changed().await),
                    }
                };
                // The certificate is checked again after a timeout too.
                let _ = timeout(remaining.max(Duration::from_millis(10)), changed).await;
                continue;
            }

            match self.renew(is_due).await {
                Ok(chain_pem) => {
                    root = chain_root_id(&chain_pem);
                    spread = jitter::spread(&*self.entropy);
                    early_since = None;
                    backoff.reset();

                    let now = self.state_cache.now();
                    let facts = self.tls_identity.facts().filter(|facts| regular_renewal_time(facts, spread) <= now);
                    deferred_until = facts.map_or(Timestamp::EPOCH, |facts| now.plus(facts.not_after.since(now) / 2));
                    sleep(DELAY_AFTER_RENEWAL).await;
                }
                Err(error) => {
                    log::warn!(error = %carrack_ports::error_chain::describe(&*error), "cannot renew the agent's client certificate; retrying");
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
        deferred_until: Timestamp,
        early_since: &mut Option<Timestamp>,
    ) -> Option<Timestamp> {
        let active = bundle.roots().iter().find(|root| root.phase == RootPhase::Active)?;
        let facts = self.tls_identity.facts()?;
        if self.state_cache.is_postdated(facts.not_before) {
            return Some(self.state_cache.now());
        }

        let regular = regular_renewal_time(&facts, spread);
        // Ignore the deferral if the clock has since moved back, because the regular schedule applies again.
        let regular = if regular <= self.state_cache.now() { regular.max(deferred_until) } else { regular };

        let window = self.tls_identity.issuer().and_then(|issuer| bundle.update.leaving.get(&issuer).copied());
        if root == Some(active.material.id) && window.is_none() {
            return Some(regular);
        }

        // Spread the renewals like those of leaves, because all agents of the datacenter renew now.
        let early_since = *early_since.get_or_insert(self.state_cache.now());
        let paced = early_since.plus(window.unwrap_or_default() / u32::from(u8::MAX) * u32::from(spread));
        Some(paced.min(regular))
    }

    /// Returns whether HTTPS clients that check CRLs would reject the certificate. The servers check only its key.
    fn is_revoked_for_https(&self, bundle: &CachedBundle) -> bool {
        if self.https_problem.is_none() {
            return false;
        }

        self.tls_identity.facts().is_some_and(|facts| self.state_cache.is_revoked(&facts.serial))
            || self.tls_identity.issuer().is_some_and(|issuer| bundle.update.revoked_issuers.find(&issuer).is_some())
    }

    /// Requests a new certificate, starts presenting it, and returns its chain. If the servers refuse the loopback
    /// names, a certificate without them is requested only if the renewal `is_due`.
    async fn renew(&self, is_due: bool) -> Result<String, Box<dyn Error + Send + Sync>> {
        let key = self.directory.load_or_generate_key(&*self.key_factory)?;
        let identity = self.identity.spiffe();
        let csr = |name| build_agent_csr(&name, &key, &*self.key_factory);

        let mut with_loopback_names = None;
        if let Some(problem) = &self.https_problem {
            match self.link.renew(&csr(RequestedName::LoopbackLeaf(&identity))?).await {
                Err(status) if status.code() == Code::InvalidArgument => {
                    let reason = format!(
                        "listen.https has no certificate for localhost, which needs a root whose name constraints \
                         allow it; the server responded: {}",
                        status.message()
                    );
                    problem.send_replace(Some(reason.clone()));
                    if !is_due {
                        return Err(reason.into());
                    }
                }
                response => with_loopback_names = Some((response?, problem)),
            }
        }
        let (response, resolved_problem) = match with_loopback_names {
            Some((response, problem)) => (response, Some(problem)),
            None => (self.link.renew(&csr(RequestedName::Leaf(&identity))?).await?, None),
        };

        let chain_pem = chain_from_response(&response, &key, &*self.key_factory)?;
        let chain_pem = chain_pem.ok_or("the certificate from the server does not match this agent's key")?;
        self.tls_identity.set_credential(&ServerCredential { key, chain_pem: chain_pem.clone() })?;
        if let Some(problem) = resolved_problem {
            problem.send_replace(None);
        }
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
