//! The rules for policies and roles that apply only to a restore from a backup.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::acl::{Policy, Role, RoleId},
    outcome::Rejection,
    recovery::restore::RestoreChange,
    state::check,
};

impl AccessState {
    /// Gives a policy or role that the restore renames a temporary name, because two records may exchange their names.
    /// No valid name contains `~`.
    pub(in crate::state) fn release_name(&mut self, next: &RestoreChange) {
        match next {
            RestoreChange::PutPolicy(policy) => {
                if let Some(stored) = self.acl.policy(policy.id).filter(|stored| stored.name != policy.name) {
                    let name = format!("{}~", stored.name);
                    self.acl.put_policy(Arc::new(Policy { name, ..Policy::clone(stored) }));
                }
            }
            RestoreChange::PutRole(role) => {
                if let Some(stored) = self.acl.role(role.id).filter(|stored| stored.name != role.name) {
                    let name = format!("{}~", stored.name);
                    self.acl.put_role(Arc::new(Role { name, ..Role::clone(stored) }));
                }
            }
            _ => {}
        }
    }

    /// Rejects a write of a role that would create, delete or revive a namespace. `role` is `None` for a deletion.
    pub(in crate::state) fn check_keeps_namespaces(&self, id: RoleId, role: Option<&Role>) -> Result<(), Rejection> {
        let versions = [self.acl.role(id).map(|stored| &**stored), role];
        let is_namespace = versions.iter().flatten().any(|role| role.of_namespace.is_some());
        if is_namespace && !versions.iter().all(|role| role.is_some_and(Role::is_live_namespace)) {
            return Err(check::invalid("the restore", "a restore cannot create or delete a namespace"));
        }
        Ok(())
    }
}
