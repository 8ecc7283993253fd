//! The HTTP client abstraction for identity providers. Production uses HTTPS, and the simulator supplies a simulated
//! provider.

use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use reqwest::header::{ACCEPT, CONTENT_TYPE};

use super::endpoint::{EndpointError, RemoteEndpoint, RequestError, read_body};

/// The timeout of one request, including its redirects.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to an identity provider. It does not implement `Debug`, because it may contain credentials.
pub struct ProviderRequest<'a> {
    pub url: &'a str,
    /// The URL-encoded body of a POST request, or `None` for a GET request.
    pub form: Option<&'a str>,
    pub authorization: Option<Authorization<'a>>,
    pub response_bytes_max: usize,
}

/// The credentials in an `Authorization` header.
pub enum Authorization<'a> {
    Basic { user: &'a str, password: &'a str },
    Bearer(&'a str),
}

/// A response from an identity provider.
pub struct ProviderResponse {
    pub status: u16,
    pub body: Vec<u8>,
}

impl ProviderResponse {
    pub(crate) const fn is_success(&self) -> bool {
        matches!(self.status, 200..300)
    }
}

/// Whether a client follows redirects. A client that sends credentials must not.
#[derive(Clone, Copy, Debug)]
pub enum Redirects {
    Follow,
    Refuse,
}

/// A client for the endpoints of one identity provider.
pub trait ProviderClient: Send + Sync {
    /// Sends a request once. Fails if no complete response arrives within the timeout.
    fn send<'a>(&'a self, request: ProviderRequest<'a>) -> BoxFuture<'a, Result<ProviderResponse, RequestError>>;
}

/// Creates clients for identity providers.
pub trait ProviderClientFactory: Send + Sync {
    /// Creates a client that trusts the CA of `remote`.
    fn client(&self, remote: &RemoteEndpoint, redirects: Redirects) -> Result<Box<dyn ProviderClient>, EndpointError>;
}

/// The production client factory, which connects over HTTPS.
#[derive(Clone, Copy, Debug, Default)]
pub struct HttpsProviders;

impl ProviderClientFactory for HttpsProviders {
    fn client(&self, remote: &RemoteEndpoint, redirects: Redirects) -> Result<Box<dyn ProviderClient>, EndpointError> {
        Ok(Box::new(match redirects {
            Redirects::Follow => remote.redirecting_client(REQUEST_TIMEOUT)?,
            Redirects::Refuse => remote.client(REQUEST_TIMEOUT)?,
        }))
    }
}

impl ProviderClient for reqwest::Client {
    fn send<'a>(&'a self, request: ProviderRequest<'a>) -> BoxFuture<'a, Result<ProviderResponse, RequestError>> {
        let builder = match request.form {
            None => self.get(request.url),
            Some(form) => self
                .post(request.url)
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .header(ACCEPT, "application/json")
                .body(form.to_owned()),
        };
        let builder = match request.authorization {
            None => builder,
            Some(Authorization::Basic { user, password }) => builder.basic_auth(user, Some(password)),
            Some(Authorization::Bearer(token)) => builder.bearer_auth(token),
        };

        async move {
            let response = builder.send().await?;
            let status = response.status().as_u16();
            Ok(ProviderResponse { status, body: read_body(response, request.response_bytes_max).await? })
        }
        .boxed()
    }
}
