//! Limits each namespace's share of the tables that all namespaces use, and keeps a reserve for operators.
//!
//! Only commands that add records are checked. Updates, deletions, restores, imports and replication are not, so a
//! namespace that is above its share stays usable.

use crate::{
    Command,
    access::{
        acl::{
            Policy, Role, Token,
            annotations::AclObject,
            namespace::{reserve, share},
            policy::POLICIES_MAX,
            role::ROLES_MAX,
            token::TOKENS_MAX,
        },
        intention::bounds::INTENTIONS_MAX,
    },
    issuance::ISSUANCES_MAX,
    outcome::Rejection,
    spiffe::DEFAULT_NAMESPACE,
    state::{State, check},
};

#[derive(Clone, Copy)]
enum SharedTable {
    Tokens,
    Policies,
    Roles,
    Intentions,
    Certificates,
}

/// The records that a command adds to a table.
struct Addition {
    table: SharedTable,
    namespace: String,
    count: usize,
}

impl State {
    /// Rejects a command that uses the reserve of a table. The state machine does not know who sent a command, so the
    /// API calls this for each caller that is not an operator.
    pub fn check_reserve(&self, command: &Command) -> Result<(), Rejection> {
        self.addition(command).map_or(Ok(()), |addition| self.check_outside_reserve(&addition))
    }

    /// Rejects a command that takes a namespace other than `default` above its share, or into the reserve.
    pub(in crate::state) fn check_share(&self, command: &Command) -> Result<(), Rejection> {
        let Some(addition) = self.addition(command).filter(|addition| addition.namespace != DEFAULT_NAMESPACE) else {
            return Ok(());
        };

        let Addition { table, namespace, count } = &addition;
        let (noun, total, limit) = self.table_usage(*table);
        if total + count > share(limit) {
            let what = format!("{noun} in the namespace `{namespace}` (its share of the datacenter's limit)");
            check::at_most(&what, self.namespace_usage(*table, namespace) + count, share(limit))?;
        }

        self.check_outside_reserve(&addition)
    }

    fn check_outside_reserve(&self, addition: &Addition) -> Result<(), Rejection> {
        let (noun, total, limit) = self.table_usage(addition.table);
        if total + addition.count <= limit - reserve(limit) {
            return Ok(());
        }

        let what = format!("{noun} in this datacenter (the last {} are reserved for operators)", reserve(limit));
        Err(Rejection::LimitReached { what, limit: (limit - reserve(limit)) as u64 })
    }

    /// Returns the name of a table's records, their number and their limit.
    fn table_usage(&self, table: SharedTable) -> (&'static str, usize, usize) {
        match table {
            SharedTable::Tokens => ("tokens", self.access.acl().token_count(), TOKENS_MAX),
            SharedTable::Policies => ("policies", self.access.acl().policy_count(), POLICIES_MAX),
            SharedTable::Roles => ("roles", self.access.acl().role_count(), ROLES_MAX),
            SharedTable::Intentions => ("intentions", self.access.intentions().count(), INTENTIONS_MAX),
            SharedTable::Certificates => ("unexpired certificates", self.issuance.log().unexpired(), ISSUANCES_MAX),
        }
    }

    fn namespace_usage(&self, table: SharedTable, namespace: &str) -> usize {
        match table {
            SharedTable::Tokens => {
                self.access.namespace(namespace).map_or(0, |record| self.access.acl().token_count_with_role(record.id))
            }
            SharedTable::Policies => self.access.acl().namespace_contents(namespace).0.len(),
            // The namespace's own record is a role too.
            SharedTable::Roles => self.access.acl().namespace_contents(namespace).1.len().saturating_sub(1),
            SharedTable::Intentions => self.access.intentions().count_in_namespace(namespace),
            SharedTable::Certificates => self.issuance.log().count_in_namespace(namespace),
        }
    }

    fn addition(&self, command: &Command) -> Option<Addition> {
        let add = |table, namespace: &str, count| {
            // The destination `*/*` needs a permission in every namespace, so it belongs to the operators.
            let namespace = if namespace == "*" { DEFAULT_NAMESPACE } else { namespace };
            (count > 0).then(|| Addition { table, namespace: namespace.into(), count })
        };

        let add_token = |token: &Token| {
            let is_new = self.access.acl().token(token.accessor, self.now()).is_none();
            add(SharedTable::Tokens, self.access.namespace_of(token).as_str(), is_new.into())
        };
        let add_policy = |policy: &Policy| {
            add(SharedTable::Policies, policy.namespace(), self.access.acl().policy(policy.id).is_none().into())
        };
        let add_role = |role: &Role| {
            let namespace = if role.of_namespace.is_some() { DEFAULT_NAMESPACE } else { role.namespace() };
            add(SharedTable::Roles, namespace, self.access.acl().role(role.id).is_none().into())
        };

        match command {
            Command::PutAnnotated { object, .. } => match &object.object {
                AclObject::Token(token) => add_token(token),
                AclObject::Policy(policy) => add_policy(policy),
                AclObject::Role(role) => add_role(role),
                AclObject::AuthMethod(_) | AclObject::BindingRule(_) => None,
            },
            Command::PutPolicy { policy, .. } => add_policy(policy),
            Command::PutRole { role, .. } => add_role(role),
            Command::PutIntention { intention, .. } => {
                let is_new = self.access.intentions().exact(&intention.destination, &intention.source).is_none();
                add(SharedTable::Intentions, intention.destination.namespace(), is_new.into())
            }
            Command::PutServiceIntentions { destination, intentions, .. } => {
                let count =
                    intentions.len().saturating_sub(self.access.intentions().for_destination(destination).count());
                add(SharedTable::Intentions, destination.namespace(), count)
            }
            command if let Some(issuance) = command.issuance() => {
                let namespace = issuance.namespace()?;
                add(SharedTable::Certificates, namespace, self.issuance.log().find(&issuance.serial).is_none().into())
            }
            command => add_token(command.token()?),
        }
    }
}
