//! How a request reaches the API server of a Kubernetes cluster: over HTTPS. The simulator has clusters of its own.

use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use reqwest::header::CONTENT_TYPE;

use super::endpoint::{Remote, body_of, failed};

/// The longest answer: a review repeats what it was asked, an account has its annotations.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// What an API server is asked for.
#[derive(Clone, Debug)]
pub enum Asked {
    /// What is there.
    Read,
    /// To take this JSON.
    Post(Vec<u8>),
    /// To make what is there into this JSON: a server-side apply.
    Apply(Vec<u8>),
}

/// What an API server answered.
pub struct ApiAnswer {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
}

/// The connections to one API server.
pub trait ApiClient: Send + Sync {
    /// Asks for something at `path`, as the holder of `token`. The error says why there is no answer.
    fn send<'a>(&'a self, path: &'a str, asked: Asked, token: &'a str) -> BoxFuture<'a, Result<ApiAnswer, String>>;
}

/// The way to every API server.
pub trait ApiServers: Send + Sync {
    /// A client of the one at `url`, whose certificate is of `ca` (PEM), or of a CA that the system trusts. It gives up on a request
    /// after `within`.
    fn client(&self, url: &str, ca: Option<&str>, within: Duration) -> Result<Box<dyn ApiClient>, String>;
}

/// The real ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct Https;

impl ApiServers for Https {
    fn client(&self, url: &str, ca: Option<&str>, within: Duration) -> Result<Box<dyn ApiClient>, String> {
        let remote = Remote { url: url.into(), ca: ca.map(Into::into) };
        remote.check()?;
        Ok(Box::new(HttpsClient { client: remote.client(within)?, url: remote.url }))
    }
}

struct HttpsClient {
    url: String,
    client: reqwest::Client,
}

impl ApiClient for HttpsClient {
    fn send<'a>(&'a self, path: &'a str, asked: Asked, token: &'a str) -> BoxFuture<'a, Result<ApiAnswer, String>> {
        async move {
            let url = format!("{}{path}", self.url);
            let request = match asked {
                Asked::Read => self.client.get(url),
                Asked::Post(body) => self.client.post(url).header(CONTENT_TYPE, "application/json").body(body),
                // JSON is YAML, and this is the type that makes a patch an apply.
                Asked::Apply(body) => {
                    self.client.patch(url).header(CONTENT_TYPE, "application/apply-patch+yaml").body(body)
                }
            };
            let answer = request.bearer_auth(token).send().await.map_err(failed)?;
            let status = answer.status().as_u16();
            Ok(ApiAnswer { status, body: body_of(answer, ANSWER_BYTES_MAX).await? })
        }
        .boxed()
    }
}
