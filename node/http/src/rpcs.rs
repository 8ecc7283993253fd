//! Implements the methods of a gRPC service without `#[async_trait]`, to reduce compile time. With that macro's
//! lifetime bounds, rustc cannot cache the proof that a type is `Send`, and repeats it for the whole server type
//! several times per method. Those proofs would dominate the time to check this crate.

/// Implements each method of a tonic service trait by delegating to the service's inherent `async fn` of the same name.
#[macro_export]
macro_rules! implement_rpcs {
    ($service:ty: $($name:ident($request:ty) -> $response:ty;)+) => {$(
        fn $name<'service: 'future, 'future>(
            &'service self,
            request: tonic::Request<$request>,
        ) -> $crate::rpcs::RpcFuture<'future, $response> {
            fn unbounded(service: &$service, request: tonic::Request<$request>) -> $crate::rpcs::RpcFuture<'_, $response> {
                Box::pin(service.$name(request))
            }
            unbounded(self, request)
        }
    )+};
}

pub type RpcFuture<'a, T> = futures::future::BoxFuture<'a, Result<tonic::Response<T>, tonic::Status>>;
pub type RpcStream<T> = futures::stream::BoxStream<'static, Result<T, tonic::Status>>;
