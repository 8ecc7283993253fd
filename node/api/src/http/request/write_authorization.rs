//! Authorizes every command that an HTTP handler proposes, against the object that the command changes. A route's
//! permission is checked in the request's namespace, which may differ from the object's. Handlers can write to the Raft
//! log only through [`RequestContext::propose`], which calls [`authorize`] first, so a bug in a handler cannot cross a
//! namespace boundary.
//!
//! [`RequestContext::propose`]: super::context::RequestContext::propose

use carrack_authority::{
    Command, State,
    access::{
        acl::{AccessorId, Role, Token},
        acme::{AcmeCommand, AcmeExtension},
        people::PersonCommand,
    },
    catalog::{PreparedQuery, QueryDefinition},
    id::Revision,
    recovery::{command::RecoveryCommand, switchover::SwitchoverCommand},
    revocation::crl::CrlCommand,
    spiffe::Name,
    time::Timestamp,
};
use carrack_http::{error::HttpError, request::permission::RequiredPermission};
use carrack_server::service::parse_namespace;

use super::authorization::{Caller, RoutePermission};

/// Whether an authorized command is proposed to the Raft log or skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Propose,
    /// The command deletes an object that does not exist, so there is no namespace to authorize it against. It must not
    /// be proposed: an object with that ID could be created in any namespace before the command commits.
    NothingToDelete,
}

/// Checks that the caller may propose `command`, given the objects that it changes in `state`. `permission` is the
/// permission that the request's route requires.
pub(crate) fn authorize(
    command: &Command,
    permission: RoutePermission,
    caller: &Caller,
    state: &State,
) -> Result<Verdict, HttpError> {
    let require = |required: RequiredPermission<'_>| caller.require(required, state);
    let require_acl_write = |namespace: &str| require(RequiredPermission::AclWrite(&parse_namespace(namespace)?));
    let require_for_token = |token: &Token| require(RequiredPermission::AclWrite(&state.access().namespace_of(token)));
    let require_for_query = |query: &PreparedQuery| require(query_permission(query.name.as_ref(), &query.definition));
    // Include expired tokens, because they become valid again if the cluster time is set back.
    let stored_token = |accessor| state.access().acl().token(accessor, Timestamp::EPOCH);

    match command {
        // These routes take no token. Their handlers verify another credential: the bootstrap secret, or a platform's
        // JWT.
        Command::BootstrapAcl { .. } if permission == RoutePermission::Public => {}
        Command::PutToken { expected, token }
            if permission == RoutePermission::Public
                && *expected == Revision::default()
                && token.auth_method.is_some() => {}
        Command::PutLoginToken { .. } | Command::RecordLogin(_) | Command::RecordPodLogin(..)
            if permission == RoutePermission::Public => {}
        Command::Person(command) => match &**command {
            PersonCommand::SignIn { .. } if permission == RoutePermission::Public => {}
            PersonCommand::TakeOver { accessor, successor } if caller.accessor() == Some(*successor) => {
                let token =
                    stored_token(*accessor).ok_or_else(|| HttpError::NotFound("the token is deleted".into()))?;
                require_for_token(token)?;
            }
            // The route has already authorized the creation of the one-time token.
            PersonCommand::ClaimOneTimeToken { parent, .. } if caller.accessor() == Some(*parent) => {}
            PersonCommand::Offboard(_) => require(RequiredPermission::AclWrite(&Name::default_namespace()))?,
            // Only the server itself may choose the person of a token.
            _ => return Err(HttpError::PermissionDenied("a request cannot choose the creator of a token".into())),
        },
        Command::PutAnnotated { expected, object } => {
            return authorize(&object.object.clone().into_command(*expected), permission, caller, state);
        }
        Command::PutLoginToken { token, .. } => require_for_token(token)?,
        Command::Acme(AcmeCommand::CreateCredential(new)) => require_for_token(&new.token)?,
        Command::Acme(AcmeCommand::Extend(id, AcmeExtension::CommonName))
            if let Some(token) = stored_token(AccessorId(*id)) =>
        {
            require_for_token(token)?
        }
        Command::AssignDelegatedNames(assignment) => require_acl_write(assignment.service.namespace())?,
        Command::RecordLogin(new) | Command::RecordPodLogin(new, _) => require_for_token(&new.token)?,
        Command::PutToken { expected, token } => {
            require_for_token(token)?;
            // If the expected revision is zero, the state machine refuses to replace an existing token.
            if let Some(stored) = stored_token(token.accessor).filter(|_| *expected != Revision::default()) {
                require_for_token(stored)?;
            }
        }
        // The state machine always refuses to delete a reserved ID.
        Command::DeleteToken { accessor } if accessor.is_reserved() => {}
        Command::DeletePolicy { policy } if policy.is_reserved() => {}
        Command::DeleteToken { accessor } => match stored_token(*accessor) {
            // Logout: a token that was created by a login may delete itself.
            Some(token) if token.auth_method.is_some() && caller.accessor() == Some(*accessor) => {}
            Some(token) => require_for_token(token)?,
            None => {
                return nothing_to_delete(state, "a global token (one that is not `Local`)");
            }
        },
        Command::PutPolicy { policy, .. } => {
            require_acl_write(policy.namespace())?;
            if let Some(stored) = state.access().acl().policy(policy.id) {
                require_acl_write(stored.namespace())?;
            }
        }
        Command::DeletePolicy { policy } => match state.access().acl().policy(*policy) {
            Some(stored) => require_acl_write(stored.namespace())?,
            None => return nothing_to_delete(state, "a policy"),
        },
        Command::PutRole { role, .. } => {
            let stored = state.access().acl().role(role.id).map(|stored| &**stored);
            for version in std::iter::once(&**role).chain(stored) {
                require_for_role(version, caller, state)?;
            }
            // A namespace's default policies and roles belong to `default`.
            if role.of_namespace.is_some() && !has_same_defaults(role, stored, state) {
                require(RequiredPermission::AclWrite(&Name::default_namespace()))?;
            }
        }
        Command::DeleteRole { role } => match state.access().acl().role(*role) {
            Some(stored) => require_for_role(stored, caller, state)?,
            None => return nothing_to_delete(state, "a role"),
        },
        Command::PutIntention { intention, .. } => require(RequiredPermission::IntentionWrite(&intention.destination))?,
        Command::PutServiceIntentions { destination, intentions, .. } => {
            for destination in std::iter::once(destination).chain(intentions.iter().map(|row| &row.destination)) {
                require(RequiredPermission::IntentionWrite(destination))?;
            }
        }
        Command::DeleteIntention { destination, .. } | Command::DeleteServiceIntentions { destination, .. } => {
            require(RequiredPermission::IntentionWrite(destination))?;
        }
        Command::PutQuery { id, name, .. } => {
            require(RequiredPermission::QueryWrite(name.as_ref()))?;
            state.catalog().query(id).map_or(Ok(()), require_for_query)?;
        }
        Command::PutExtendedQuery(write) => {
            require(query_permission(write.name.as_ref(), &write.definition))?;
            state.catalog().query(&write.id).map_or(Ok(()), require_for_query)?;
        }
        Command::DeleteQuery { id, .. } => match state.catalog().query(id) {
            Some(stored) => require_for_query(stored)?,
            None => return Ok(Verdict::NothingToDelete),
        },
        Command::PutAuthMethod { .. }
        | Command::DeleteAuthMethod { .. }
        | Command::PutBindingRule { .. }
        | Command::DeleteBindingRule { .. } => require(RequiredPermission::AclWrite(&Name::default_namespace()))?,
        // A halt ends a switchover, and needs no management token.
        Command::Switchover(step) if **step == SwitchoverCommand::Abandon => {
            require(RequiredPermission::OperatorWrite)?
        }
        Command::Recovery(command)
            if matches!(
                **command,
                RecoveryCommand::CancelSwitchover(_) | RecoveryCommand::DismissLostChanges { .. }
            ) =>
        {
            require(RequiredPermission::OperatorWrite)?;
        }
        Command::StageRestore(_)
        | Command::Recovery(_)
        | Command::CommitRestore { .. }
        | Command::SetRecoveryRecipients { .. }
        | Command::SetTokenSecretKey { .. }
        | Command::Import(_)
        | Command::Promote { .. }
        | Command::Switchover(_)
        | Command::PromotePaused => {
            require(RequiredPermission::Management)?;
        }
        Command::Crl(CrlCommand::Subscribe(subscriber) | CrlCommand::SubscribeWithToken(subscriber, _)) => {
            match subscriber.id.service() {
                Some(service) => require(RequiredPermission::ServiceWrite(&service))?,
                None => require(RequiredPermission::OperatorWrite)?,
            }
        }
        // Everything else, including any command added later, changes the datacenter as a whole.
        _ => require(RequiredPermission::OperatorWrite)?,
    }

    Ok(Verdict::Propose)
}

const fn query_permission<'a>(name: Option<&'a Name>, definition: &QueryDefinition) -> RequiredPermission<'a> {
    if definition.template().is_some() {
        RequiredPermission::TemplateWrite(name)
    } else {
        RequiredPermission::QueryWrite(name)
    }
}

/// Checks write permission for a role. A namespace is stored as a role, but requires `namespace:write` instead of
/// `acl:write`.
fn require_for_role(role: &Role, caller: &Caller, state: &State) -> Result<(), HttpError> {
    let namespace = parse_namespace(role.namespace())?;
    let required = if role.of_namespace.is_some() {
        RequiredPermission::NamespaceWrite(&namespace)
    } else {
        RequiredPermission::AclWrite(&namespace)
    };
    caller.require(required, state)
}

/// Ignores deleted policies and roles, because every write drops the links to them.
fn has_same_defaults(namespace: &Role, stored: Option<&Role>, state: &State) -> bool {
    let defaults = |role: &Role| {
        let roles = role
            .of_namespace
            .iter()
            .flat_map(|record| &record.roles)
            .filter(|id| state.access().acl().role(**id).is_some());
        let policies = role.policies.iter().filter(|id| state.access().policy(state.cluster(), **id).is_some());
        (Vec::from_iter(policies.copied()), Vec::from_iter(roles.copied()))
    };

    defaults(namespace) == stored.map(defaults).unwrap_or_default()
}

/// Handles the deletion of an object that does not exist locally. A secondary may not have replicated the object yet,
/// so it defers to the primary.
fn nothing_to_delete(state: &State, what: &str) -> Result<Verdict, HttpError> {
    state.cluster().require_primary(what)?;
    Ok(Verdict::NothingToDelete)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use carrack_authority::access::acl::PolicyId;
    use uuid::Uuid;

    use super::*;

    fn token(policies: Vec<PolicyId>) -> Token {
        Token { accessor: AccessorId(Uuid::from_u128(1000)), policies, ..Token::anonymous() }
    }

    #[test]
    fn command_is_denied_if_the_caller_lacks_write_permission() {
        let state = State::default();
        let unprivileged = Caller::Token(Arc::new(token(Vec::new())));
        let management = Caller::Token(Arc::new(token(vec![PolicyId::GLOBAL_MANAGEMENT])));

        for command in [
            Command::PutToken { expected: Revision::default(), token: Token::anonymous() },
            Command::DeleteBindingRule { id: Uuid::from_u128(1001) },
            Command::SetHalt { halted: true },
        ] {
            for (permission, caller) in
                [(RoutePermission::AclWriteScoped, &unprivileged), (RoutePermission::Public, &Caller::Anonymous)]
            {
                let verdict = authorize(&command, permission, caller, &state);
                assert!(matches!(verdict, Err(HttpError::PermissionDenied(_))), "{command:?}: {verdict:?}");
            }
            assert_eq!(authorize(&command, RoutePermission::AnyToken, &management, &state), Ok(Verdict::Propose));
        }
    }

    #[test]
    fn deleting_a_missing_object_is_not_proposed() {
        let caller = Caller::Token(Arc::new(token(Vec::new())));
        let command = Command::DeleteToken { accessor: AccessorId(Uuid::from_u128(1001)) };

        let verdict = authorize(&command, RoutePermission::AclWriteScoped, &caller, &State::default());
        assert_eq!(verdict, Ok(Verdict::NothingToDelete));
    }
}
