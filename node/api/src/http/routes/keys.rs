//! Hands a key handle to the few routes that the table wraps in [`Keyed`]. No other handler can obtain one.

use std::{ops::Deref, sync::Arc};

use axum::Router;
use carrack_http::response::Reply;
use carrack_keys::server_keys::MethodSecrets;
use carrack_server::keys::{AcmeKey, BackupSigner, Keyring, RootKeys, ServerCaKey, TokenSecretKeys};
use serde::de::DeserializeOwned;

use super::handler::Handler;
use crate::http::{
    ApiState,
    request::context::{BoxedHandler, RequestContext},
};

/// The handles that routes use. Its fields are private to this module.
pub struct RouteKeys {
    roots: RootKeys,
    server_ca: ServerCaKey,
    backups: BackupSigner,
    acme: AcmeKey,
    token_secrets: TokenSecretKeys,
    method_secrets: MethodSecrets,
}

impl RouteKeys {
    pub fn new(keys: &Keyring) -> Self {
        Self {
            roots: keys.roots(),
            server_ca: keys.server_ca(),
            backups: keys.backup_signer(),
            acme: keys.acme(),
            token_secrets: keys.token_secrets(),
            method_secrets: keys.method_secrets(),
        }
    }
}

/// A handle that a route can receive.
trait RouteKey {
    fn select(keys: &RouteKeys) -> Self;
}

macro_rules! route_keys {
    ($($field:ident: $handle:ty),*) => {$(
        impl RouteKey for $handle {
            fn select(keys: &RouteKeys) -> Self {
                keys.$field.clone()
            }
        }
    )*};
}
route_keys!(
    roots: RootKeys,
    server_ca: ServerCaKey,
    backups: BackupSigner,
    acme: AcmeKey,
    token_secrets: TokenSecretKeys,
    method_secrets: MethodSecrets
);

impl<A: RouteKey, B: RouteKey> RouteKey for (A, B) {
    fn select(keys: &RouteKeys) -> Self {
        (A::select(keys), B::select(keys))
    }
}

/// A request together with the handle that its route uses.
pub(crate) struct KeyedRequest<K> {
    request: RequestContext,
    pub(crate) keys: K,
}

impl<K> Deref for KeyedRequest<K> {
    type Target = RequestContext;

    fn deref(&self) -> &RequestContext {
        &self.request
    }
}

fn with_keys<K: RouteKey>(request: RequestContext) -> KeyedRequest<K> {
    KeyedRequest { keys: K::select(&request.api_state.keys), request }
}

/// Marks a handler that takes a [`KeyedRequest`].
pub(super) struct Keyed<H>(pub(super) H);

impl<B, R: 'static, K: RouteKey, H, F> Handler<B, R, (KeyedRequest<K>,)> for Keyed<H>
where
    H: Fn(KeyedRequest<K>) -> F + Send + Sync + 'static,
    F: Future<Output = Reply<R>> + Send + 'static,
{
    fn boxed(self) -> BoxedHandler {
        Handler::<B, R, (RequestContext,)>::boxed(move |request| (self.0)(with_keys(request)))
    }
}

impl<B: DeserializeOwned, R: 'static, K: RouteKey, H, F> Handler<B, R, (KeyedRequest<K>, B)> for Keyed<H>
where
    H: Fn(KeyedRequest<K>, B) -> F + Send + Sync + 'static,
    F: Future<Output = Reply<R>> + Send + 'static,
{
    fn boxed(self) -> BoxedHandler {
        Handler::<B, R, (RequestContext, B)>::boxed(move |request, body| (self.0)(with_keys(request), body))
    }
}

/// Adds ACME, which is outside of the route table.
pub(crate) fn mount_acme(router: Router, api_state: &Arc<ApiState>) -> Router {
    crate::acme::mount(router, &api_state.context, api_state.keys.acme.clone())
}
