//! Adapts typed handler functions to the route table. The request body is decoded here, for every route.

use axum::response::Response;
use carrack_base::json_body;
use carrack_http::{
    error::HttpError,
    response::{Reply, ResponseBuilder},
};
use futures::{FutureExt, TryFutureExt, future::ready};
use serde::de::DeserializeOwned;

use crate::http::request::context::{BoxedHandler, RequestContext};

/// A function that handles an endpoint with the request type `B` and the response type `R`. `Arguments` only
/// distinguishes the two implementations.
pub(super) trait Handler<B, R, Arguments> {
    fn boxed(self) -> BoxedHandler;
}

/// A handler of a request that has no JSON body, or whose body it decodes itself.
impl<B, R: 'static, H, F> Handler<B, R, (RequestContext,)> for H
where
    H: Fn(RequestContext) -> F + Send + Sync + 'static,
    F: Future<Output = Reply<R>> + Send + 'static,
{
    fn boxed(self) -> BoxedHandler {
        Box::new(move |request| self(request).map_ok(ResponseBuilder::into_response).boxed())
    }
}

impl<B: DeserializeOwned, R: 'static, H, F> Handler<B, R, (RequestContext, B)> for H
where
    H: Fn(RequestContext, B) -> F + Send + Sync + 'static,
    F: Future<Output = Reply<R>> + Send + 'static,
{
    fn boxed(self) -> BoxedHandler {
        Box::new(move |request| match json_body::decode(&request.body) {
            Ok(body) => self(request, body).map_ok(ResponseBuilder::into_response).boxed(),
            Err(error) => ready(Err::<Response, HttpError>(error.into())).boxed(),
        })
    }
}

/// Builds the handler of a route that only passes its body to a service. The response is the service's result, or
/// `true` for a service without one.
macro_rules! service {
    ($service:path) => {
        |request: RequestContext, body| async move { request.json(&$service(&request, body).await?) }
    };
    ($service:path => true) => {
        |request: RequestContext, body| async move {
            $service(&request, body).await?;
            request.respond_true()
        }
    };
}
pub(super) use service;
