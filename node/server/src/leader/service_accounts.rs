//! Deletes the tokens from Kubernetes logins when their service account is deleted. The leader continuously checks, in
//! small batches, that the accounts still exist. It does the same for pods that logged in through their node's agent.
//! When such a pod ends, the leader also releases its leaves, even if the pod no longer has a token.
//! A pod with its own agent loses that agent, and with it its instances, tokens and leaves.

mod pod_agents;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    Command, State, WatchKey,
    access::acl::AccessorId,
    cluster::agent::{Agent, ProvenPod},
    issuance::{RELEASE_BATCH_MAX, ServedPod},
    spiffe::Name,
};
use carrack_base::log;
use carrack_integrations::auth::kubernetes::{
    KUBERNETES, Kubernetes, KubernetesError, account::Account, node_pods::PodKey, settings::Settings,
};
use carrack_ports::error_chain::format_chain;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt, join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::pod_agents::PodSchedule;
use crate::{
    reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose},
    service::login::node_pods::attested_pod,
};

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

/// The subject of one check.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum LoginSource {
    Account(Account),
    /// The pods on this Kubernetes node.
    Node(String),
    /// A pod that has its own agent.
    Pod(Arc<ProvenPod>),
}

impl fmt::Display for LoginSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account(account) => write!(f, "{}/{}", account.namespace, account.name),
            Self::Node(node) => write!(f, "the pods on {node}"),
            Self::Pod(pod) => write!(f, "the pod {pod}"),
        }
    }
}

/// A credential that is valid only while its service account or pod exists.
#[derive(Clone)]
enum Credential {
    Token(AccessorId),
    Leaves(Arc<ServedPod>),
    Agent(Arc<Agent>),
}

/// The credentials from the logins of one source through an auth method. Those of a node each have a pod.
struct AccountLogins {
    method: Name,
    source: LoginSource,
    credentials: Vec<(Credential, Option<PodKey>)>,
}

/// The progress of one pass over all service accounts.
#[derive(Default)]
struct Round {
    started_at: Option<Instant>,
    remaining: VecDeque<AccountLogins>,
    /// The number of consecutive requests without a usable response, by method.
    consecutive_failures: BTreeMap<Name, usize>,
    /// The first postponed account of each method. The next round starts there, so failing accounts cannot starve later
    /// ones.
    postponed: BTreeMap<Name, LoginSource>,
    /// The error of each account's latest check. It is kept across rounds.
    errors: BTreeMap<(Name, LoginSource), String>,
    pod_schedule: PodSchedule,
}

impl Round {
    fn restart(&mut self, mut accounts: Vec<AccountLogins>) {
        let present: BTreeSet<_> =
            accounts.iter().map(|logins| (logins.method.clone(), logins.source.clone())).collect();
        self.errors.retain(|key, _| present.contains(key));

        let postponed = std::mem::take(&mut self.postponed);
        accounts.sort_by_key(|logins| postponed.get(&logins.method).is_some_and(|first| logins.source < *first));

        self.consecutive_failures.clear();
        self.started_at = Some(Instant::now());
        self.remaining = accounts.into();
    }

    fn record_response(&mut self, method: &Name, has_responded: bool) {
        let consecutive_failures = self.consecutive_failures.entry(method.clone()).or_default();
        *consecutive_failures = if has_responded { 0 } else { *consecutive_failures + 1 };

        if *consecutive_failures >= CONSECUTIVE_FAILURES_MAX
            && let Some(next) = self.remaining.iter().find(|logins| logins.method == *method)
        {
            self.postponed.insert(method.clone(), next.source.clone());
            self.remaining.retain(|logins| logins.method != *method);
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
        let mut round = self.round.lock();
        if round.remaining.is_empty() {
            let delay = round.started_at.map(|started_at| ROUND_INTERVAL.saturating_sub(started_at.elapsed()));
            if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
                return Err(delay);
            }

            let mut sources = accounts_with_logins(state);
            sources.extend(round.pod_schedule.next_round(state));
            round.restart(sources);
        }

        let count = round.remaining.len().min(BATCH_SIZE);
        Ok(round.remaining.drain(..count).collect())
    }

    async fn check_and_record(&self, state: &State, logins: AccountLogins) {
        let result = self.check(state, &logins).await;

        let key = (logins.method, logins.source);
        match result {
            Ok(()) => drop(self.round.lock().errors.remove(&key)),
            Err(error) => {
                let error = format_chain(&*error);
                if self.round.lock().errors.insert(key.clone(), error.clone()).as_ref() != Some(&error) {
                    log::warn!(method = key.0.as_str(), account = %key.1, error, "cannot check whether a Kubernetes service account or pod still exists");
                }
            }
        }
    }

    async fn check(&self, state: &State, logins: &AccountLogins) -> Result<(), StepError> {
        let Some(method) = state.access().logins().method(&logins.method) else { return Ok(()) };
        let settings = Settings::from_stored(&method.config)?;

        let orphans = self.orphaned_credentials(logins, &settings).await;
        self.round.lock().record_response(
            &logins.method,
            !matches!(orphans, Err(KubernetesError::Unavailable(_) | KubernetesError::Busy)),
        );

        match orphans {
            Err(KubernetesError::Busy) => Ok(()),
            Ok(orphans) if orphans.is_empty() => Ok(()),
            Ok(orphans) => self.delete_orphans(logins, orphans).await,
            Err(KubernetesError::ReviewerToken(reason)) => {
                Err(format!("the Kubernetes token reviewer JWT cannot be used: {reason}").into())
            }
            Err(error) => Err(format!("the request to the Kubernetes API server failed: {error}").into()),
        }
    }

    async fn delete_orphans(&self, logins: &AccountLogins, orphans: Vec<Credential>) -> Result<(), StepError> {
        let method = logins.method.as_str();
        let count = orphans.len();
        log::info!(method, account = %logins.source, count, "a Kubernetes service account or pod was deleted; \
                deleting the ACL tokens that were issued to it at login");

        for orphan in orphans {
            propose(&self.replica, self.cleanup_command(orphan)).await.map_err(|error| {
                format!(
                    "the service account or pod was deleted, but deleting its tokens failed: {}",
                    format_chain(&*error)
                )
            })?;
        }
        Ok(())
    }

    fn cleanup_command(&self, credential: Credential) -> Command {
        match credential {
            Credential::Token(accessor) => Command::DeleteToken { accessor },
            Credential::Agent(agent) => {
                // The agent of a force-deleted pod may have joined again since the round began.
                let applied = self.replica.state();
                let rejoined =
                    applied.state.cluster().agent(&agent.node).filter(|found| found.created == agent.created);
                Command::RemoveAgent { node: agent.node.clone(), expected: rejoined.unwrap_or(&agent).modified }
            }
            Credential::Leaves(pod) => {
                let applied = self.replica.state();
                let records = applied.state.issuance().log().for_pod(&pod).take(RELEASE_BATCH_MAX);
                let leaves = records.map(|record| record.issuance.serial).collect();
                Command::Release { logins: Vec::new(), leaves }
            }
        }
    }

    /// Returns the credentials whose service account or pod no longer exists.
    async fn orphaned_credentials(
        &self,
        logins: &AccountLogins,
        settings: &Settings,
    ) -> Result<Vec<Credential>, KubernetesError> {
        let method = &logins.method;
        let mut credentials = Vec::from_iter(&logins.credentials);

        // Kubernetes sets the end of a grace period by the wall clock, and cluster time can be ahead of that.
        let now = self.replica.state().state.cluster().clock().to_wall_time(self.replica.cluster_time());

        match &logins.source {
            LoginSource::Account(account) if self.kubernetes.account_exists(method, settings, account).await? => {
                credentials.clear()
            }
            LoginSource::Account(_) => {}
            LoginSource::Pod(pod) => {
                if !self.kubernetes.has_pod_terminated(settings, pod, now).await? {
                    credentials.clear();
                }
            }
            LoginSource::Node(node) => {
                let pods = logins.credentials.iter().filter_map(|(_, pod)| pod.as_ref()).collect();
                let stopped = self.kubernetes.stopped_pods(method, settings, (node, pods), now).await?;
                credentials.retain(|(_, pod)| pod.as_ref().is_some_and(|pod| stopped.contains(pod)));
            }
        }
        Ok(credentials.into_iter().map(|(credential, _)| credential.clone()).collect())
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
        for ((method, source), error) in &self.round.lock().errors {
            failures.add(format_args!("{source}"), format_args!("auth method `{method}`: {error}"));
        }

        let summary = failures.summary()?;
        Some(format!("cannot check whether service accounts that have logged in still exist: {summary}"))
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            match self.next_batch(&observed.state) {
                Ok(accounts) => {
                    join_all(accounts.into_iter().map(|logins| self.check_and_record(&observed.state, logins))).await;
                    Ok(Step::Idle(BATCH_INTERVAL))
                }
                Err(delay) => Ok(Step::Idle(delay)),
            }
        }
        .boxed()
    }
}

/// Returns the service accounts and nodes that have tokens or leaves from logins.
fn accounts_with_logins(state: &State) -> Vec<AccountLogins> {
    let mut by_source: BTreeMap<(Name, LoginSource), Vec<_>> = BTreeMap::new();
    for method in state.access().logins().methods().filter(|method| method.kind == KUBERNETES) {
        for accessor in state.access().acl().login_tokens(&method.name) {
            let token = state
                .access()
                .acl()
                .token(accessor, state.now())
                .filter(|token| method.owns_token(state.cluster(), token));
            let Some(token) = token else { continue };

            let account =
                Account::from_description(&token.description).map(|account| (LoginSource::Account(account), None));
            let pod = attested_pod(state, accessor).map(|(node, pod)| (LoginSource::Node(node), Some(pod)));
            for (source, pod) in account.into_iter().chain(pod) {
                by_source.entry((method.name.clone(), source)).or_default().push((Credential::Token(accessor), pod));
            }
        }
    }

    let served: BTreeSet<_> = state.issuance().log().served_pods().map(|(_, pod)| pod).collect();
    for pod in served.into_iter().filter(|pod| is_kubernetes(state, &pod.method)) {
        let source = (pod.method.clone(), LoginSource::Node(pod.node.clone()));
        let key = PodKey { namespace: pod.namespace.clone(), name: pod.name.clone(), uid: pod.uid.clone() };
        by_source.entry(source).or_default().push((Credential::Leaves(pod.clone()), Some(key)));
    }

    by_source.into_iter().map(|((method, source), credentials)| AccountLogins { method, source, credentials }).collect()
}

/// Returns whether this task removes an agent when its pod terminates.
pub(super) fn watches_pod_of(state: &State, agent: &Name) -> bool {
    state.cluster().pod_of_agent(agent).is_some_and(|pod| is_kubernetes(state, &pod.method))
}

fn is_kubernetes(state: &State, method: &Name) -> bool {
    state.access().logins().method(method).is_some_and(|method| method.kind == KUBERNETES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts() -> Vec<AccountLogins> {
        let of_method = |method: &'static str| {
            (0..3 * CONSECUTIVE_FAILURES_MAX).map(move |number| AccountLogins {
                method: Name::parse("auth method", method).unwrap(),
                source: LoginSource::Account(Account {
                    namespace: "shop".into(),
                    name: format!("{number:03}"),
                    uid: "uid".into(),
                }),
                credentials: Vec::new(),
            })
        };
        of_method("down").chain(of_method("up")).collect()
    }

    #[tokio::test]
    async fn an_unresponsive_cluster_is_postponed_and_none_of_its_accounts_starves() {
        let mut round = Round::default();
        let mut checked_while_down = BTreeSet::new();

        for _ in 0..3 {
            round.restart(accounts());
            let mut up = 0;
            let mut down = 0;
            while let Some(logins) = round.remaining.pop_front() {
                let is_up = logins.method.as_str() == "up";
                round.record_response(&logins.method, is_up);
                if is_up {
                    up += 1;
                } else {
                    down += 1;
                    checked_while_down.insert(logins.source);
                }
            }
            assert_eq!((up, down), (3 * CONSECUTIVE_FAILURES_MAX, CONSECUTIVE_FAILURES_MAX));
        }

        assert_eq!(checked_while_down.len(), 3 * CONSECUTIVE_FAILURES_MAX);
    }
}
