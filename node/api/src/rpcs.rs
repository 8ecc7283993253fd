//! The methods of a gRPC service, without `#[async_trait]`. Under the lifetime bounds of that macro rustc keeps no proof that a type is `Send`,
//! and proves it of a whole server several times for each method: that was most of the time to check this crate.

/// Answers each method of tonic's trait with the service's own `async fn` of that name.
macro_rules! rpcs {
    ($service:ty: $($name:ident($request:ty) -> $response:ty;)+) => {$(
        fn $name<'service: 'answer, 'answer>(
            &'service self,
            request: tonic::Request<$request>,
        ) -> $crate::rpcs::Answer<'answer, $response> {
            fn unbounded(service: &$service, request: tonic::Request<$request>) -> $crate::rpcs::Answer<'_, $response> {
                Box::pin(service.$name(request))
            }
            unbounded(self, request)
        }
    )+};
}

pub(crate) use rpcs;

pub(crate) type Answer<'a, T> = futures::future::BoxFuture<'a, Result<tonic::Response<T>, tonic::Status>>;
pub(crate) type Answers<T> = futures::stream::BoxStream<'static, Result<T, tonic::Status>>;
