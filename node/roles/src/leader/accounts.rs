//! The token of a login ends with its service account: the leader asks Kubernetes which accounts still stand, some at a time, all the time.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::{
    Command, State, WatchKey,
    acl::AccessorId,
    planted::{self, Bug},
    spiffe::Name,
};
use carrack_host::log;
use carrack_outside::platform::kubernetes::{KUBERNETES, Kubernetes, Trouble, account::Account, settings::Settings};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::time::Instant;

use crate::server::task::{Runs, Step, StepError, Task, propose};

/// How many accounts are asked for at once, and how long it rests after that: at most so many requests a second.
const ACCOUNTS_AT_ONCE: usize = 16;
const REST: Duration = Duration::from_secs(1);
/// How often each account is asked for, where they are few.
const ROUND: Duration = Duration::from_secs(15);

/// The task's name in status.
pub const NAME: &str = "end logins with their accounts";

/// One account of a method's logins, with their tokens.
struct Seen {
    method: Name,
    account: Account,
    tokens: Vec<AccessorId>,
}

/// A round through all of them.
#[derive(Default)]
struct Round {
    begun: Option<Instant>,
    left: VecDeque<Seen>,
    /// What could not be found out, by method.
    troubles: BTreeMap<Name, String>,
}

/// Deletes the tokens of accounts that are gone, or have been made anew.
pub struct AccountsTask {
    replica: Replica,
    kubernetes: Arc<Kubernetes>,
    round: Mutex<Round>,
}

impl AccountsTask {
    pub fn new(replica: Replica, kubernetes: Arc<Kubernetes>) -> Self {
        Self { replica, kubernetes, round: Mutex::default() }
    }

    /// The accounts that are asked for now; none: it rests until the next round.
    fn next(&self, state: &State) -> Result<Vec<Seen>, Duration> {
        let mut round = self.round.lock().unwrap_or_else(PoisonError::into_inner);
        if round.left.is_empty() {
            let rest = round.begun.map(|begun| ROUND.saturating_sub(begun.elapsed()));
            if let Some(rest) = rest.filter(|rest| !rest.is_zero()) {
                return Err(rest);
            }
            *round = Round { begun: Some(Instant::now()), left: seen(state), troubles: BTreeMap::new() };
        }
        let count = round.left.len().min(ACCOUNTS_AT_ONCE);
        Ok(round.left.drain(..count).collect())
    }

    async fn look_at(&self, state: &State, seen: Seen) -> Result<(), StepError> {
        let Some(method) = state.logins().method(&seen.method) else { return Ok(()) };
        let settings = Settings::stored(&method.config)?;
        match self.kubernetes.stands(&seen.method, &settings, &seen.account).await {
            Ok(true) | Err(Trouble::Busy) => Ok(()),
            Ok(false) if planted::is(Bug::LoginOutlivesAccount) => Ok(()),
            Ok(false) => {
                let (method, count) = (seen.method.as_str(), seen.tokens.len());
                log::info!(method, account = %seen.account, count, "a service account was deleted, and with it the tokens of its logins");
                for accessor in seen.tokens {
                    propose(&self.replica, Command::DeleteToken { accessor }).await?;
                }
                Ok(())
            }
            Err(trouble) => {
                let mut round = self.round.lock().unwrap_or_else(PoisonError::into_inner);
                // The others of this cluster would fare alike.
                round.left.retain(|other| other.method != seen.method);
                round.troubles.insert(seen.method, trouble.to_string());
                Ok(())
            }
        }
    }

    /// What could not be found out in the round that is over.
    fn trouble(&self) -> Option<String> {
        let round = self.round.lock().unwrap_or_else(PoisonError::into_inner);
        let texts = round.troubles.iter().map(|(method, why)| format!("auth method `{method}`: {why}"));
        let texts = texts.collect::<Vec<_>>().join("; ");
        let text = || format!("it is not known whether service accounts that have logged in still stand: {texts}");
        (!texts.is_empty()).then(text)
    }
}

impl Task for AccountsTask {
    fn name(&self) -> &'static str {
        NAME
    }

    fn runs(&self) -> Runs {
        Runs::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            match self.next(&observed.state) {
                Ok(accounts) => {
                    let looks = accounts.into_iter().map(|seen| self.look_at(&observed.state, seen));
                    join_all(looks).await.into_iter().collect::<Result<(), _>>()?;
                    Ok(Step::Idle(REST))
                }
                Err(rest) => self.trouble().map_or(Ok(Step::Idle(rest)), |trouble| Err(trouble.into())),
            }
        }
        .boxed()
    }
}

/// The accounts whose logins have tokens.
fn seen(state: &State) -> VecDeque<Seen> {
    let mut found: BTreeMap<(Name, Account), Vec<AccessorId>> = BTreeMap::new();
    for method in state.logins().methods().filter(|method| method.kind == KUBERNETES) {
        for accessor in state.acl().logins_of(&method.name) {
            let token = state.acl().token(accessor, state.now()).filter(|token| method.is_of(token));
            if let Some(account) = token.and_then(|token| Account::noted(&token.description)) {
                found.entry((method.name.clone(), account)).or_default().push(accessor);
            }
        }
    }
    found.into_iter().map(|((method, account), tokens)| Seen { method, account, tokens }).collect()
}
