//! Connects gRPC clients to an agent's Unix socket.

use std::path::Path;

use hyper_util::rt::TokioIo;
use tonic::{
    Request,
    metadata::MetadataValue,
    transport::{Channel, Endpoint, Error, Uri},
};

/// Connects to the socket at this path.
pub async fn connect(path: &Path) -> Result<Channel, Error> {
    connect_as(path, "carrack-tests").await
}

/// Like [`connect`], with the `user-agent` header of another client.
pub async fn connect_as(path: &Path, user_agent: &str) -> Result<Channel, Error> {
    let path = path.to_owned();
    let connect = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { tokio::net::UnixStream::connect(path).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://localhost").user_agent(user_agent)?.connect_with_connector(connect).await
}

/// Wraps a message in a request with the header that the SPIFFE Workload API requires.
pub fn workload_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("workload.spiffe.io", MetadataValue::from_static("true"));
    request
}
