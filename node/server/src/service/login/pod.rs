//! Selects the identity in a pod's certificate: the one service that a login of the pod would be bound to.

use std::collections::BTreeSet;

use carrack_authority::{
    State,
    access::{acl::Token, login::AuthMethod},
    spiffe::{Name, SpiffeId},
};
use carrack_integrations::auth::kubernetes::{ReviewedIdentity, settings::Settings, signer::Denial};

use super::{bind_permissions, dry_run::evaluate_rules, verifier::VerifiedIdentity};
use crate::{context::ServerContext, service::ServiceError};

pub fn bound_service(
    context: &ServerContext,
    state: &State,
    (method, settings): (&AuthMethod, &Settings),
    pod: ReviewedIdentity,
) -> Result<SpiffeId, Denial> {
    let datacenter = &context.identity.datacenter;
    let account = pod.account.clone();
    let proof = VerifiedIdentity::from_kubernetes(pod, settings);
    let evaluated = evaluate_rules(context, state, method, &proof.fields);
    let (token, _) = bind_permissions(state, method, &proof, &evaluated, None).map_err(|error| match error {
        ServiceError::NoBindingRule(message) => Denial::new("NoBindingRule", message),
        error => Denial::new("PermissionDenied", error),
    })?;

    let services = Vec::from_iter(local_services(state, &token, datacenter));

    let deny = |reason, grant: &str| {
        Denial::new(reason, format!("the binding rules of the auth method `{}` give {account} {grant}", method.name))
    };
    let service = match services[..] {
        [service] => service,
        [] => return Err(deny("NoBindingRule", "no service identity; add a rule with the BindType `service`")),
        [first, second, ..] => {
            let grant = format!(
                "more than one service, such as {first} and {second}; change their selectors so that only one matches"
            );
            return Err(deny("AmbiguousIdentity", &grant));
        }
    };

    let id = SpiffeId::service(context.identity.trust_domain.clone(), datacenter.clone(), service.clone());
    let allowed = state.authorizer(&token).check_identity(&id.path);
    allowed.map_err(|_| deny("PermissionDenied", &format!("a policy that denies the service {service}")))?;
    Ok(id)
}

/// Returns the service identities that a token has in `datacenter`, directly or through its roles.
pub(super) fn local_services<'a>(state: &'a State, token: &'a Token, datacenter: &Name) -> BTreeSet<&'a Name> {
    let roles = token.roles.iter().filter_map(|role| state.access().acl().role(*role));
    let identities = token.service_identities.iter().chain(roles.flat_map(|role| &role.service_identities));

    let local =
        identities.filter(|identity| identity.datacenters.is_empty() || identity.datacenters.contains(datacenter));
    local.map(|identity| &identity.service).collect()
}
