//! Delivers CRLs to the verifiers that one process serves, and reports their progress to the servers. The agent and
//! `carrack leaf get --renew` share this code, and each supplies its own transport.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use carrack_authority::{
    backoff::Backoff,
    id::{KeyId, Revision},
    revocation::crl::{Crl, TrustedSigners, subscriber::SubscriberId},
    time::Timestamp,
    x509::pem,
};
use percent_encoding::percent_encode_byte;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{
    leaf_files::{LeafFileProblemKind, LeafFileProblems},
    log,
};

/// How long a new verifier waits for the servers' decision and the first set of CRLs.
const FIRST_SET_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between two reports for one verifier. Each report is a Raft command.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Interval at which an unchanged report is repeated, because the servers may have lost or removed the subscriber.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(600);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// One version of the set of CRLs.
#[derive(Debug, PartialEq, Eq)]
pub struct CrlSet {
    pub revision: Revision,
    /// One CRL for each signer. It is never empty, because nginx and HAProxy reject an empty file.
    pub pem: String,
}

/// The progress of one subscriber, as the servers record it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriberReport {
    pub name: String,
    pub acknowledged: Revision,
    pub expires_at: Timestamp,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum ReportError {
    /// The servers do not accept the subscriber, for example because the set of CRLs is incomplete.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unavailable(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    Undecided,
    Refused,
    /// The verifier may enforce the set with this revision, or a later one.
    From(Revision),
}

struct Verifier {
    name: String,
    admission: Admission,
    acknowledged: Revision,
    /// `None` until the verifier has a certificate. It is not reported before that.
    expires_at: Option<Timestamp>,
}

#[derive(Default)]
struct Registry {
    crls: BTreeMap<KeyId, Crl>,
    /// The expiry of each issuer whose CRL was withdrawn. Recovered servers may have lost that revocation.
    revoked_issuers: BTreeMap<KeyId, Timestamp>,
    set: Option<Arc<CrlSet>>,
    verifiers: BTreeMap<u64, Verifier>,
    next_key: u64,
}

/// The CRLs that this process has received, and the verifiers that use them. Clones share their state.
#[derive(Clone, Default)]
pub struct CrlSubscriptions(watch::Sender<Registry>);

impl CrlSubscriptions {
    /// Adds a verifier. Verifiers with the same name count as one subscriber. A verifier that `is_enforcing` CRLs from
    /// an earlier run gets updates even if the servers refuse it, because its outdated set is worse than any newer one.
    pub fn subscribe(&self, name: &str, is_enforcing: bool) -> CrlSubscription {
        let admission = if is_enforcing { Admission::From(Revision::default()) } else { Admission::Undecided };
        let verifier =
            Verifier { name: escape_name(name), admission, acknowledged: Revision::default(), expires_at: None };

        let mut key = 0;
        self.0.send_modify(|registry| {
            key = registry.next_key;
            registry.next_key += 1;
            registry.verifiers.insert(key, verifier);
        });

        CrlSubscription { subscriptions: self.clone(), key }
    }

    /// Waits until a verifier needs CRLs.
    pub async fn wait_for_verifier(&self) {
        self.wait_for(|registry| (registry.next_key > 0).then_some(())).await;
    }

    /// Applies the CRLs that have changed. A CRL that the servers do not have stays until its signer is no longer
    /// `trusted`, because servers that were recovered from a backup lack the CRLs of later issuers.
    pub fn update(&self, revision: Revision, changed: impl IntoIterator<Item = Crl>, trusted: &TrustedSigners) {
        self.0.send_if_modified(|registry| {
            for new in changed {
                // A restored signer can sign a later CRL with a lower number.
                let is_newer = |old: &Crl| new.number > old.number || new.this_update > old.this_update;
                if registry.crls.get(&new.signer).is_none_or(is_newer) {
                    registry.crls.insert(new.signer, new);
                }
            }

            let revoked = registry.crls.values().filter(|crl| trusted.revoked_issuers.contains(&crl.signer));
            registry.revoked_issuers.extend(revoked.map(|crl| (crl.signer, crl.not_after)));
            registry.revoked_issuers.retain(|_, not_after| *not_after >= trusted.expiry_cutoff);
            registry.crls.retain(|signer, crl| trusted.includes(crl) && !registry.revoked_issuers.contains_key(signer));

            let set = CrlSet { revision, pem: encode_crls(registry.crls.values()) };
            let is_new = !set.pem.is_empty() && registry.set.as_deref() != Some(&set);
            if is_new {
                registry.set = Some(Arc::new(set));
            }
            is_new
        });
    }

    /// Reports the progress of every subscriber with `send`, until the future is dropped. `send` returns the earliest
    /// revision that the subscriber may enforce.
    pub async fn report<F>(&self, problems: &LeafFileProblems, send: impl Fn(SubscriberReport) -> F)
    where
        F: Future<Output = Result<Revision, ReportError>>,
    {
        let mut attempts = BTreeMap::<String, Attempt>::new();
        let mut changes = self.0.subscribe();
        let mut last_admission = Admission::Undecided;

        loop {
            let subscribers = changes.borrow_and_update().subscribers();
            for (name, _) in attempts.extract_if(.., |name, _| !subscribers.contains_key(name)) {
                problems.set(Path::new(&name), LeafFileProblemKind::Files, None);
            }

            for (name, subscriber) in subscribers {
                let previous = attempts.get(&name);
                if previous
                    .is_some_and(|attempt| attempt.subscriber == subscriber && Instant::now() < attempt.repeat_at)
                {
                    continue;
                }

                let (report, verifier_keys) = &subscriber;
                let result = send(report.clone()).await;
                // While the servers are unreachable, a restarted verifier gets the same decision as the previous one.
                last_admission = match &result {
                    Ok(revision) => Admission::From(*revision),
                    Err(ReportError::Refused(_)) => Admission::Refused,
                    Err(ReportError::Unavailable(_)) => last_admission,
                };
                self.decide(verifier_keys, last_admission);

                let problem = result.err().map(|error| format!("the CRL subscriber {name} is not recorded: {error}"));
                if let Some(problem) =
                    problem.as_ref().filter(|_| previous.is_none_or(|attempt| attempt.problem != problem))
                {
                    log::warn!("{problem}; retrying");
                }
                problems.set(Path::new(&name), LeafFileProblemKind::Files, problem.clone());

                let mut backoff =
                    previous.filter(|_| problem.is_some()).map_or(RETRY_BACKOFF, |attempt| attempt.backoff);
                let delay = if problem.is_some() { backoff.next_delay() } else { REPORT_INTERVAL_MAX };
                attempts.insert(name, Attempt { subscriber, problem, backoff, repeat_at: Instant::now() + delay });
            }

            sleep(REPORT_INTERVAL_MIN).await;
            let repeat_at = attempts.values().map(|attempt| attempt.repeat_at).min();
            // The next round follows both a change and a timeout.
            let _ =
                timeout_at(repeat_at.unwrap_or_else(|| Instant::now() + REPORT_INTERVAL_MAX), changes.changed()).await;
        }
    }

    /// Records the servers' decision for the verifiers that do not enforce CRLs yet.
    fn decide(&self, keys: &[u64], admission: Admission) {
        self.0.send_modify(|registry| {
            let selected = registry.verifiers.iter_mut().filter(|(key, _)| keys.contains(key));
            for (_, verifier) in selected.filter(|(_, verifier)| !matches!(verifier.admission, Admission::From(_))) {
                verifier.admission = admission;
            }
        });
    }

    async fn wait_for<T>(&self, check: impl Fn(&Registry) -> Option<T>) -> T {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(found) = check(&changes.borrow_and_update()) {
                return found;
            }
            changes.changed().await.expect("`self` holds the sender");
        }
    }
}

/// A subscriber's report, and the keys of the verifiers that it covers.
type SubscriberState = (SubscriberReport, Vec<u64>);

/// The last report that was sent for a subscriber.
struct Attempt {
    subscriber: SubscriberState,
    problem: Option<String>,
    backoff: Backoff,
    repeat_at: Instant,
}

impl Registry {
    /// Groups the verifiers by name. A subscriber has loaded a set once all of its verifiers have.
    fn subscribers(&self) -> BTreeMap<String, SubscriberState> {
        let mut subscribers = BTreeMap::new();
        for (key, verifier) in &self.verifiers {
            let Verifier { name, acknowledged, expires_at: Some(expires_at), .. } = verifier else { continue };
            let initial = SubscriberReport { name: name.clone(), acknowledged: *acknowledged, expires_at: *expires_at };
            let (report, keys) = subscribers.entry(name.clone()).or_insert((initial, Vec::new()));
            report.acknowledged = report.acknowledged.min(*acknowledged);
            report.expires_at = report.expires_at.max(*expires_at);
            keys.push(*key);
        }
        subscribers
    }

    fn set_for(&self, key: u64) -> Option<Arc<CrlSet>> {
        let verifier = self.verifiers.get(&key)?;
        let Admission::From(earliest) = verifier.admission else { return None };
        // Revisions decrease if the servers are restored from older copies of their data directories.
        self.set.clone().filter(|set| set.revision >= earliest || verifier.acknowledged > Revision::default())
    }
}

/// One verifier's access to the CRLs. Dropping it stops the reports, and the servers keep waiting for the subscriber
/// until its certificate expires.
pub struct CrlSubscription {
    subscriptions: CrlSubscriptions,
    key: u64,
}

impl CrlSubscription {
    /// Sets the expiry of the verifier's own certificate. The first call registers the subscriber with the servers.
    pub fn set_expiry(&self, not_after: Timestamp) {
        self.modify(|verifier| verifier.expires_at = Some(not_after));
    }

    /// Records that the verifier has loaded `set`.
    pub fn acknowledge(&self, set: &CrlSet) {
        self.modify(|verifier| verifier.acknowledged = set.revision);
    }

    /// Returns the set that the verifier should enforce, or `None` if it must not enforce CRLs yet.
    pub fn current(&self) -> Option<Arc<CrlSet>> {
        self.subscriptions.0.borrow().set_for(self.key)
    }

    /// Waits briefly until there is a set or the servers have refused the subscriber. Returns `false` on a timeout.
    pub async fn wait_for_decision(&self) -> bool {
        let decided = self.subscriptions.wait_for(|registry| {
            let is_refused = registry.verifiers.get(&self.key)?.admission == Admission::Refused;
            (is_refused || registry.set_for(self.key).is_some()).then_some(())
        });
        timeout(FIRST_SET_TIMEOUT, decided).await.is_ok()
    }

    /// Waits for a set that differs from `known`. This method is cancel safe.
    pub async fn next(&self, known: Option<&Arc<CrlSet>>) -> Arc<CrlSet> {
        self.subscriptions.wait_for(|registry| registry.set_for(self.key).filter(|set| known != Some(set))).await
    }

    fn modify(&self, change: impl FnOnce(&mut Verifier)) {
        self.subscriptions
            .0
            .send_modify(|registry| change(registry.verifiers.get_mut(&self.key).expect("only `drop` removes it")));
    }
}

impl Drop for CrlSubscription {
    fn drop(&mut self) {
        self.subscriptions.0.send_modify(|registry| drop(registry.verifiers.remove(&self.key)));
    }
}

/// Encodes CRLs as concatenated PEM blocks.
pub fn encode_crls<'a>(crls: impl Iterator<Item = &'a Crl>) -> String {
    crls.map(|crl| pem::encode(pem::CRL, &crl.der)).collect()
}

/// Percent-encodes the bytes that the name of a subscriber must not contain.
pub fn escape_name(name: &str) -> String {
    let is_literal = |byte| byte != b'%' && SubscriberId::is_allowed_byte(byte);
    name.bytes()
        .map(|byte| if is_literal(byte) { char::from(byte).into() } else { percent_encode_byte(byte).to_owned() })
        .collect()
}

#[cfg(test)]
mod tests;
