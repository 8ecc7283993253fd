//! The HTTP client abstraction for Kubernetes API servers. Production uses HTTPS, and the simulator provides simulated
//! clusters.

use std::time::Duration;

use futures::{
    future::{BoxFuture, FutureExt},
    stream::{self, BoxStream, StreamExt},
};
use reqwest::header::CONTENT_TYPE;

use super::endpoint::{EndpointError, RemoteEndpoint, RequestError, read_body};

/// Maximum size of an API server response that is not streamed.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// The method and body of a request to a Kubernetes API server.
#[derive(Clone, Debug)]
pub enum KubeApiRequest {
    /// A GET request.
    Read,
    /// A POST request with this JSON body.
    Post(Vec<u8>),
    /// A PUT request with this JSON body.
    Put(Vec<u8>),
    /// A server-side apply of this JSON object.
    Apply(Vec<u8>),
}

/// A response from a Kubernetes API server.
pub struct KubeApiResponse {
    pub status: u16,
    pub body: Vec<u8>,
}

/// The chunks of a response body, in the order of their arrival.
pub type BodyChunks = BoxStream<'static, Result<Vec<u8>, RequestError>>;

/// A client for one Kubernetes API server.
pub trait ApiClient: Send + Sync {
    /// Sends a request to `path` with `token` as the bearer token. Fails if no response is received.
    fn send<'a>(
        &'a self,
        path: &'a str,
        request: KubeApiRequest,
        token: &'a str,
    ) -> BoxFuture<'a, Result<KubeApiResponse, RequestError>>;

    /// Sends a GET request, and returns the status without waiting for the body. The caller must bound the body's size.
    fn stream<'a>(&'a self, path: &'a str, token: &'a str) -> BoxFuture<'a, Result<(u16, BodyChunks), RequestError>> {
        async move {
            let KubeApiResponse { status, body } = self.send(path, KubeApiRequest::Read, token).await?;
            Ok((status, stream::iter([Ok(body)]).boxed()))
        }
        .boxed()
    }
}

/// Creates clients for Kubernetes API servers.
pub trait ApiClientFactory: Send + Sync {
    /// Creates a client for the API server at `url`. The server's certificate is verified against `ca` (PEM), or
    /// against the system trust store if `ca` is `None`. Requests time out after `timeout`.
    fn client(&self, url: &str, ca: Option<&str>, timeout: Duration) -> Result<Box<dyn ApiClient>, EndpointError>;
}

/// The production client factory, which connects over HTTPS.
#[derive(Clone, Copy, Debug, Default)]
pub struct HttpsClientFactory;

impl ApiClientFactory for HttpsClientFactory {
    fn client(&self, url: &str, ca: Option<&str>, timeout: Duration) -> Result<Box<dyn ApiClient>, EndpointError> {
        let remote = RemoteEndpoint { url: url.into(), ca: ca.map(Into::into) };
        remote.check()?;
        Ok(Box::new(HttpsClient { client: remote.client(timeout)?, url: remote.url }))
    }
}

struct HttpsClient {
    url: String,
    client: reqwest::Client,
}

impl ApiClient for HttpsClient {
    fn send<'a>(
        &'a self,
        path: &'a str,
        request: KubeApiRequest,
        token: &'a str,
    ) -> BoxFuture<'a, Result<KubeApiResponse, RequestError>> {
        async move {
            let url = format!("{}{path}", self.url);
            let builder = match request {
                KubeApiRequest::Read => self.client.get(url),
                KubeApiRequest::Post(body) => self.client.post(url).header(CONTENT_TYPE, "application/json").body(body),
                KubeApiRequest::Put(body) => self.client.put(url).header(CONTENT_TYPE, "application/json").body(body),
                // This content type makes the PATCH a server-side apply. The JSON body is valid YAML.
                KubeApiRequest::Apply(body) => {
                    self.client.patch(url).header(CONTENT_TYPE, "application/apply-patch+yaml").body(body)
                }
            };

            let response = builder.bearer_auth(token).send().await?;
            let status = response.status().as_u16();
            Ok(KubeApiResponse { status, body: read_body(response, RESPONSE_BYTES_MAX).await? })
        }
        .boxed()
    }

    fn stream<'a>(&'a self, path: &'a str, token: &'a str) -> BoxFuture<'a, Result<(u16, BodyChunks), RequestError>> {
        async move {
            let request = self.client.get(format!("{}{path}", self.url)).bearer_auth(token);
            let response = request.send().await?;
            let status = response.status().as_u16();

            let chunks = stream::try_unfold(response, |mut response| async move {
                let chunk = response.chunk().await?;
                Ok(chunk.map(|chunk| (chunk.to_vec(), response)))
            });
            Ok((status, chunks.boxed()))
        }
        .boxed()
    }
}
