//! Evaluates the binding rules again before a login token is extended, if they have changed since the login.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    Command, WatchKey,
    access::{
        acl::Token,
        login::{AuthMethod, Login, LoginGrant},
    },
    id::Revision,
    spiffe::Name,
};
use carrack_integrations::auth::{binding_rules::BindingGrant, selector_cache::SelectorCache};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use super::dry_run::{RuleEvaluation, evaluate_rules_in};
use crate::reconciler::{Step, StepError, Task, TaskScope, propose};

/// Maximum number of logins that one log entry extends.
const EXTENDED_AT_ONCE_MAX: usize = 64;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The leader task that extends the login tokens that the current binding rules still admit.
pub struct ExtendLoginsTask {
    pub replica: Replica,
    pub datacenter: Name,
    pub selectors: SelectorCache,
}

impl Task for ExtendLoginsTask {
    fn name(&self) -> &'static str {
        "extend login tokens"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::DueLogins]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let evaluate = |method: Option<&AuthMethod>, login: &Login| {
                let (method, fields) = method.zip(serde_json::from_str(&login.attributes).ok())?;
                let granted = grants(&evaluate_rules_in(state, &self.datacenter, &self.selectors, method, &fields));
                Some(granted.intersection(&login.grants).cloned().collect())
            };

            let due = state.access().due_logins(state.cluster()).take(EXTENDED_AT_ONCE_MAX);
            let admitted =
                Vec::from_iter(due.map(|(token, method, login)| (token, evaluate(method, login).unwrap_or_default())));
            if admitted.is_empty() {
                return Ok(Step::Idle(CHECK_INTERVAL));
            }

            propose(&self.replica, Command::ExtendLogins { evaluated: Revision(state.index()), admitted }).await?;
            Ok(Step::Acted)
        }
        .boxed()
    }
}

/// Returns everything that the evaluated rules grant.
pub(super) fn grants(rules: &[RuleEvaluation]) -> BTreeSet<LoginGrant> {
    let grant = |granted: &BindingGrant| match granted {
        BindingGrant::Service(identity) => LoginGrant::Service(identity.service.clone()),
        BindingGrant::Node(identity) => LoginGrant::Node(identity.node.clone()),
        BindingGrant::Role(role, _) => LoginGrant::Role(*role),
        BindingGrant::Policy(policy, _) => LoginGrant::Policy(*policy),
    };
    rules.iter().filter_map(|rule| rule.granted.as_ref()).map(grant).collect()
}

pub(super) fn has_grant(token: &Token, grant: &LoginGrant) -> bool {
    match grant {
        LoginGrant::Service(service) => token.service_identities.iter().any(|identity| identity.service == *service),
        LoginGrant::Node(node) => token.node_identities.iter().any(|identity| identity.node == *node),
        LoginGrant::Role(role) => token.roles.contains(role),
        LoginGrant::Policy(policy) => token.policies.contains(policy),
    }
}
