//! Deletes the tokens from Kubernetes logins when their service account is deleted. The leader continuously checks, in
//! small batches, that the accounts still exist.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use carrack_authority::{Command, State, WatchKey, acl::AccessorId, spiffe::Name};
use carrack_base::log;
use carrack_integrations::auth::kubernetes::{
    KUBERNETES, Kubernetes, KubernetesError, account::Account, settings::Settings,
};
use carrack_raft::{AppliedState, Replica, error_chain::format_chain};
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::time::Instant;

use crate::server::reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose};

/// The number of service accounts that are checked per batch, and the delay between batches. Together they limit the
/// request rate.
const BATCH_SIZE: usize = 16;
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum duration of a round, and thus the check interval of each account if there are few.
const ROUND_INTERVAL: Duration = Duration::from_secs(15);
/// After this many consecutive requests without a usable response, an auth method's remaining accounts are postponed to
/// the next round. Otherwise the timeouts of one unreachable cluster would delay the other clusters for hours.
const CONSECUTIVE_FAILURES_MAX: usize = 2 * BATCH_SIZE;

/// The name of this task in `status`.
pub const NAME: &str = "delete tokens of deleted service accounts";

/// A service account that has logged in through an auth method, with the tokens from those logins.
struct AccountLogins {
    method: Name,
    account: Account,
    tokens: Vec<AccessorId>,
}

/// The progress of one pass over all service accounts.
#[derive(Default)]
struct Round {
    begun: Option<Instant>,
    left: VecDeque<AccountLogins>,
    /// The number of consecutive requests without a usable response, by method.
    unanswered: BTreeMap<Name, usize>,
    /// The first postponed account of each method. The next round starts there, so failing accounts cannot starve later
    /// ones.
    postponed: BTreeMap<Name, Account>,
    /// The error of each account's latest check. It is kept across rounds.
    errors: BTreeMap<(Name, Account), String>,
}

impl Round {
    fn restart(&mut self, mut accounts: Vec<AccountLogins>) {
        let present: BTreeSet<_> = accounts.iter().map(|seen| (seen.method.clone(), seen.account.clone())).collect();
        self.errors.retain(|key, _| present.contains(key));
        let postponed = std::mem::take(&mut self.postponed);
        accounts.sort_by_key(|seen| postponed.get(&seen.method).is_some_and(|first| seen.account < *first));
        self.unanswered.clear();
        (self.begun, self.left) = (Some(Instant::now()), accounts.into());
    }

    fn record_response(&mut self, method: &Name, is_answered: bool) {
        let unanswered = self.unanswered.entry(method.clone()).or_default();
        *unanswered = if is_answered { 0 } else { *unanswered + 1 };
        if *unanswered >= CONSECUTIVE_FAILURES_MAX
            && let Some(next) = self.left.iter().find(|seen| seen.method == *method)
        {
            self.postponed.insert(method.clone(), next.account.clone());
            self.left.retain(|seen| seen.method != *method);
        }
    }
}

/// The leader task that deletes the tokens of service accounts that were deleted or recreated.
pub struct ServiceAccountsTask {
    replica: Replica,
    kubernetes: Arc<Kubernetes>,
    round: Mutex<Round>,
}

impl ServiceAccountsTask {
    pub fn new(replica: Replica, kubernetes: Arc<Kubernetes>) -> Self {
        Self { replica, kubernetes, round: Mutex::default() }
    }

    /// Returns the next batch of accounts to check, or the time to wait until the next round.
    fn next_batch(&self, state: &State) -> Result<Vec<AccountLogins>, Duration> {
        let mut round = self.round();
        if round.left.is_empty() {
            let rest = round.begun.map(|begun| ROUND_INTERVAL.saturating_sub(begun.elapsed()));
            if let Some(rest) = rest.filter(|rest| !rest.is_zero()) {
                return Err(rest);
            }
            round.restart(accounts_with_logins(state));
        }
        let count = round.left.len().min(BATCH_SIZE);
        Ok(round.left.drain(..count).collect())
    }

    fn round(&self) -> MutexGuard<'_, Round> {
        self.round.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn check_and_record(&self, state: &State, seen: AccountLogins) {
        let result = self.check(state, &seen).await;
        let key = (seen.method, seen.account);
        match result {
            Ok(()) => drop(self.round().errors.remove(&key)),
            Err(error) => {
                let error = format_chain(&*error);
                if self.round().errors.insert(key.clone(), error.clone()).as_ref() != Some(&error) {
                    log::warn!(method = key.0.as_str(), account = %key.1, error, "cannot check whether a Kubernetes service account still exists");
                }
            }
        }
    }

    async fn check(&self, state: &State, seen: &AccountLogins) -> Result<(), StepError> {
        let Some(method) = state.logins().method(&seen.method) else { return Ok(()) };
        let settings = Settings::from_stored(&method.config)?;
        let exists = self.kubernetes.account_exists(&seen.method, &settings, &seen.account).await;
        self.round().record_response(
            &seen.method,
            !matches!(exists, Err(KubernetesError::Unavailable(_) | KubernetesError::Busy)),
        );
        match exists {
            Ok(true) | Err(KubernetesError::Busy) => Ok(()),
            Ok(false) => {
                let (method, count) = (seen.method.as_str(), seen.tokens.len());
                log::info!(method, account = %seen.account, count, "a Kubernetes service account was deleted; deleting \
                    the ACL tokens that were issued to it at login");
                for &accessor in &seen.tokens {
                    let deleted = propose(&self.replica, Command::DeleteToken { accessor }).await;
                    deleted.map_err(|error| {
                        format!(
                            "the service account was deleted, but deleting its tokens failed: {}",
                            format_chain(&*error)
                        )
                    })?;
                }
                Ok(())
            }
            Err(KubernetesError::ReviewerToken(why)) => {
                Err(format!("the Kubernetes token reviewer JWT cannot be used: {why}").into())
            }
            Err(trouble) => Err(format!("the request to the Kubernetes API server failed: {trouble}").into()),
        }
    }
}

impl Task for ServiceAccountsTask {
    fn name(&self) -> &'static str {
        NAME
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[]
    }

    fn persistent_errors(&self) -> Option<String> {
        let mut failures = ItemFailures::default();
        for ((method, account), error) in &self.round().errors {
            failures.add(
                format_args!("{}/{}", account.namespace, account.name),
                format_args!("auth method `{method}`: {error}"),
            );
        }
        let summary = failures.summary()?;
        Some(format!("cannot check whether service accounts that have logged in still exist: {summary}"))
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            match self.next_batch(&observed.state) {
                Ok(accounts) => {
                    join_all(accounts.into_iter().map(|seen| self.check_and_record(&observed.state, seen))).await;
                    Ok(Step::Idle(BATCH_INTERVAL))
                }
                Err(rest) => Ok(Step::Idle(rest)),
            }
        }
        .boxed()
    }
}

/// Returns the service accounts that have tokens from logins.
fn accounts_with_logins(state: &State) -> Vec<AccountLogins> {
    let mut found: BTreeMap<(Name, Account), Vec<AccessorId>> = BTreeMap::new();
    for method in state.logins().methods().filter(|method| method.kind == KUBERNETES) {
        for accessor in state.acl().login_tokens(&method.name) {
            let token = state.acl().token(accessor, state.now()).filter(|token| method.owns_token(token));
            if let Some(account) = token.and_then(|token| Account::from_description(&token.description)) {
                found.entry((method.name.clone(), account)).or_default().push(accessor);
            }
        }
    }
    found.into_iter().map(|((method, account), tokens)| AccountLogins { method, account, tokens }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts() -> Vec<AccountLogins> {
        let of_method = |method: &'static str| {
            (0..3 * CONSECUTIVE_FAILURES_MAX).map(move |number| AccountLogins {
                method: Name::parse("auth method", method).unwrap(),
                account: Account { namespace: "shop".into(), name: format!("{number:03}"), uid: "uid".into() },
                tokens: Vec::new(),
            })
        };
        of_method("down").chain(of_method("up")).collect()
    }

    #[tokio::test]
    async fn an_unresponsive_cluster_is_postponed_and_none_of_its_accounts_starves() {
        let (mut round, mut checked_while_down) = (Round::default(), BTreeSet::new());
        for _ in 0..3 {
            round.restart(accounts());
            let (mut up, mut down) = (0, 0);
            while let Some(seen) = round.left.pop_front() {
                let is_up = seen.method.as_str() == "up";
                round.record_response(&seen.method, is_up);
                if is_up {
                    up += 1;
                } else {
                    down += 1;
                    checked_while_down.insert(seen.account);
                }
            }
            assert_eq!((up, down), (3 * CONSECUTIVE_FAILURES_MAX, CONSECUTIVE_FAILURES_MAX));
        }
        assert_eq!(checked_while_down.len(), 3 * CONSECUTIVE_FAILURES_MAX);
    }
}
