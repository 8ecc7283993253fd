//! A local program's authorized watch of a service's endpoints, independent of the protocol that delivers them.

mod limits;

use std::sync::Arc;

use async_stream::try_stream;
use carrack_agent::state_cache::EndpointsError;
use carrack_authority::{
    catalog::{Endpoint, may_discover},
    spiffe::Name,
};
use carrack_base::local_sockets::Caller;
use carrack_proto::convert::agent::TokenPermissions;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

pub(super) use self::limits::WatchCounts;
use super::identities::{Identities, REFRESH_INTERVAL};
use crate::rpcs::RpcStream;

/// Streams a service's endpoints as soon as the agent has a list, and after each change.
///
/// After the first list, the stream fails only if the caller loses its permission. During an outage, or while the
/// caller cannot log in again, the stream stays open and sends nothing.
pub(super) async fn watch_endpoints(
    identities: Arc<Identities>,
    caller: Caller,
    service: Name,
) -> Result<RpcStream<Arc<[Endpoint]>>, Status> {
    let (mut secret, mut permissions) = identities.permissions(&caller).await?;
    authorize(&caller, &permissions, &service)?;

    let permit = identities.endpoint_watches.try_acquire(&caller, &permissions.namespace)?;
    let state_cache = identities.api_state.state_cache.clone();
    let mut watch = state_cache.watch_endpoints(&service, secret).map_err(to_status)?;

    Ok(Box::pin(try_stream! {
        let _permit = permit;
        let mut refresh_at = Instant::now() + REFRESH_INTERVAL;

        loop {
            let update = tokio::select! {
                // A list that arrives after a change of permissions must not overtake that change.
                biased;
                () = state_cache.wait_until_outdated(secret, &permissions) => None,
                () = sleep_until(refresh_at) => None,
                update = watch.next() => Some(update),
            };
            if let Some(update) = update {
                yield update.map_err(to_status)?;
                continue;
            }

            (secret, permissions) = identities.callers.wait_for_permissions(&caller).await?;
            authorize(&caller, &permissions, &service)?;
            watch.set_secret(secret);
            refresh_at = Instant::now() + REFRESH_INTERVAL;
        }
    }))
}

fn authorize(caller: &Caller, permissions: &TokenPermissions, service: &Name) -> Result<(), Status> {
    if may_discover(&permissions.authorizer, service) {
        return Ok(());
    }

    Err(Status::permission_denied(format!(
        "the calling program ({caller}) cannot discover the service {service}, because its token lacks service:read; {}",
        policy_advice(service, &permissions.namespace)
    )))
}

/// Describes how to permit a token in `token_namespace` to discover a service.
fn policy_advice(service: &Name, token_namespace: &Name) -> String {
    let rule = format!(r#"service "{}" {{ policy = "read" }}"#, service.local());
    if service.namespace() == token_namespace.as_str() {
        return format!("grant it a policy with the rule `{rule}`");
    }

    // Only a policy in `default` can cover another namespace.
    let rule = format!(r#"namespace "{}" {{ {rule} }}"#, service.namespace());
    if token_namespace.is_default() {
        format!("grant it a policy with the rule `{rule}`")
    } else {
        format!(
            "create a policy in `default` with the rule `{rule}`, and make it a default policy of {token_namespace}"
        )
    }
}

fn to_status(error: EndpointsError) -> Status {
    let message = error.to_string();
    match error {
        EndpointsError::Unsupported => Status::failed_precondition(message),
        EndpointsError::TooManyServices => Status::resource_exhausted(message),
        EndpointsError::Unavailable(_) => Status::unavailable(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_a_rule_that_the_token_can_get() {
        let name = |text| Name::parse_service("name", text).unwrap();
        let advice = |namespace| policy_advice(&name("shop/web"), &name(namespace));

        assert!(advice("shop").ends_with(r#"`service "web" { policy = "read" }`"#));
        assert!(advice("default").ends_with(r#"`namespace "shop" { service "web" { policy = "read" } }`"#));
        assert!(advice("billing").ends_with("a default policy of billing"));
    }
}
