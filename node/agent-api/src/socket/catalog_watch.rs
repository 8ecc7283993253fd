//! A local program's authorized watches of endpoints and prepared queries, independent of the delivering protocol.

mod limits;

use std::sync::Arc;

use async_stream::try_stream;
use carrack_agent::state_cache::{CatalogWatch, CatalogWatchError, StateCache};
use carrack_authority::{
    catalog::{EndpointSelector, PublishedEndpoints, ResolvedQuery, may_discover},
    spiffe::Name,
};
use carrack_base::local_sockets::Caller;
use carrack_http::rpcs::RpcStream;
use carrack_proto::convert::agent::TokenPermissions;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use uuid::Uuid;

pub(super) use self::limits::WatchCounts;
use super::identities::{Identities, REFRESH_INTERVAL};

/// Streams a service's endpoints. See [`watch_catalog`].
pub(super) async fn watch_endpoints(
    identities: Arc<Identities>,
    caller: Caller,
    selector: EndpointSelector,
) -> Result<RpcStream<PublishedEndpoints>, Status> {
    watch_catalog(identities, caller, ServiceEndpoints(selector)).await
}

/// Streams a prepared query's target, or `None` while the query does not exist. See [`watch_catalog`].
pub(super) async fn watch_query(
    identities: Arc<Identities>,
    caller: Caller,
    name_or_id: Name,
) -> Result<RpcStream<Option<ResolvedQuery>>, Status> {
    watch_catalog(identities, caller, QueryReference(name_or_id)).await
}

/// A part of the catalog that a program can watch.
trait WatchSubject: Send + 'static {
    type Value: Clone + Send;

    fn open(&self, state_cache: &Arc<StateCache>, secret: Uuid)
    -> Result<CatalogWatch<Self::Value>, CatalogWatchError>;

    /// Returns the service that the caller must be permitted to discover. `latest` is `None` before the first value.
    fn protected_service<'a>(&'a self, latest: Option<&'a Self::Value>) -> Option<&'a Name>;
}

/// The endpoints of some or all instances of a service.
struct ServiceEndpoints(EndpointSelector);

impl WatchSubject for ServiceEndpoints {
    type Value = PublishedEndpoints;

    fn open(
        &self,
        state_cache: &Arc<StateCache>,
        secret: Uuid,
    ) -> Result<CatalogWatch<Self::Value>, CatalogWatchError> {
        state_cache.watch_endpoints(&self.0, secret)
    }

    fn protected_service(&self, _latest: Option<&Self::Value>) -> Option<&Name> {
        Some(&self.0.service)
    }
}

/// The name or ID of a prepared query.
struct QueryReference(Name);

impl WatchSubject for QueryReference {
    type Value = Option<ResolvedQuery>;

    fn open(
        &self,
        state_cache: &Arc<StateCache>,
        secret: Uuid,
    ) -> Result<CatalogWatch<Self::Value>, CatalogWatchError> {
        state_cache.watch_query(&self.0, secret)
    }

    fn protected_service<'a>(&'a self, latest: Option<&'a Self::Value>) -> Option<&'a Name> {
        latest?.as_ref().map(|query| &query.target.service)
    }
}

/// Streams the subject's value as soon as the agent has one, and after each change.
///
/// After the first value, the stream fails only if the caller may no longer discover the subject's service. During an
/// outage, or while the caller cannot log in again, the stream stays open and sends nothing.
async fn watch_catalog<S: WatchSubject>(
    identities: Arc<Identities>,
    caller: Caller,
    subject: S,
) -> Result<RpcStream<S::Value>, Status> {
    let (mut secret, mut permissions) = identities.permissions(&caller).await?;
    authorize(&caller, &permissions, subject.protected_service(None))?;

    let permit = identities.catalog_watches.try_acquire(&caller, &permissions.namespace)?;
    let state_cache = identities.api_state.state_cache.clone();
    let mut watch = subject.open(&state_cache, secret).map_err(to_status)?;

    Ok(Box::pin(try_stream! {
        let _permit = permit;
        let mut refresh_at = Instant::now() + REFRESH_INTERVAL;
        let mut latest = None;

        loop {
            let update = tokio::select! {
                // A value that arrives after a change of permissions must not overtake that change.
                biased;
                () = state_cache.wait_until_outdated(secret, &permissions) => None,
                () = sleep_until(refresh_at) => None,
                update = watch.next() => Some(update),
            };
            if let Some(update) = update {
                let value = update.map_err(to_status)?;
                authorize(&caller, &permissions, subject.protected_service(Some(&value)))?;

                latest = Some(value.clone());
                yield value;
                continue;
            }

            (secret, permissions) = identities.callers.wait_for_permissions(&caller).await?;
            authorize(&caller, &permissions, subject.protected_service(latest.as_ref()))?;
            watch.set_secret(secret);
            refresh_at = Instant::now() + REFRESH_INTERVAL;
        }
    }))
}

fn authorize(caller: &Caller, permissions: &TokenPermissions, service: Option<&Name>) -> Result<(), Status> {
    let Some(service) = service else { return Ok(()) };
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
        return binding_advice(&rule);
    }

    // Only a policy in `default` can cover another namespace.
    let rule = format!(r#"namespace "{}" {{ {rule} }}"#, service.namespace());
    if token_namespace.is_default() {
        binding_advice(&rule)
    } else {
        format!(
            "create a policy in `default` with the rule `{rule}`, and make it a default policy of {token_namespace}"
        )
    }
}

/// A login token never gains a policy, so a new binding rule alone has no effect.
fn binding_advice(rule: &str) -> String {
    format!(
        "create a policy with the rule `{rule}`, and bind it with `carrack acl binding-rule create --bind-type policy`; \
         then delete the program's login token, so that the agent logs it in again"
    )
}

fn to_status(error: CatalogWatchError) -> Status {
    let message = error.to_string();
    match error {
        CatalogWatchError::TooManyTopics => Status::resource_exhausted(message),
        CatalogWatchError::Unavailable(_) => Status::unavailable(message),
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::catalog::QueryTarget;

    use super::*;

    #[test]
    fn query_requires_permission_for_its_current_service() {
        let service = Name::parse_service("service", "shop/db").unwrap();
        let target = QueryTarget { service: service.clone(), only_passing: false, connect: true, failover: Vec::new() };
        let query = QueryReference(Name::parse("query", "web").unwrap());

        assert_eq!(query.protected_service(Some(&None)), None);
        assert_eq!(query.protected_service(Some(&Some(target.into()))), Some(&service));
    }

    #[test]
    fn advice_names_a_rule_that_the_token_can_get() {
        let name = |text| Name::parse_service("name", text).unwrap();
        let advice = |namespace| policy_advice(&name("shop/web"), &name(namespace));

        assert!(advice("shop").contains(r#"`service "web" { policy = "read" }`"#));
        assert!(advice("default").contains("delete the program's login token"));
        assert!(advice("default").contains(r#"`namespace "shop" { service "web" { policy = "read" } }`"#));
        assert!(advice("billing").ends_with("a default policy of billing"));
    }
}
