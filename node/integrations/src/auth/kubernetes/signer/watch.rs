//! Lists a signer's PodCertificateRequests, and then watches them.

use std::{fmt, time::Duration};

use futures::StreamExt;
use reqwest::{StatusCode, Url};
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::{GROUP, REQUESTS, SignerClient};
use crate::auth::{
    http_client::BodyChunks,
    kubernetes::{
        KubernetesError,
        account::{is_namespace, is_object_name},
    },
};

const PAGE_ITEMS: usize = 50;
/// etcd limits an object to 1.5 MiB by default.
const OBJECT_BYTES_MAX: usize = 2 << 20;
/// The duration of one watch request. It is below the HTTP client's timeout, which therefore detects a dead connection.
const WATCH_SECONDS: &str = "20";
/// The minimum time between watch requests, in case a proxy closes them immediately.
const WATCH_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Identifies a PodCertificateRequest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestKey {
    pub(super) version: &'static str,
    pub(super) namespace: String,
    pub(super) name: String,
}

impl RequestKey {
    pub(super) fn path(&self) -> String {
        format!("/apis/{GROUP}/{}/namespaces/{}/{REQUESTS}/{}", self.version, self.namespace, self.name)
    }
}

impl fmt::Display for RequestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

pub enum WatchEvent {
    /// A request has not been issued or denied yet. It can be reported more than once.
    Pending(RequestKey),
    /// The signer has its permissions, and the watch is running.
    Established,
}

fn unavailable(reason: impl fmt::Display) -> KubernetesError {
    KubernetesError::Unavailable(format!("cannot watch PodCertificateRequests: {reason}"))
}

fn metadata<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

/// Appends the next chunk to `buffer`. Returns `false` at the end of the body.
async fn read_chunk(body: &mut BodyChunks, buffer: &mut Vec<u8>, bytes_max: usize) -> Result<bool, KubernetesError> {
    if buffer.len() > bytes_max {
        return Err(unavailable(format!("the response has more than {bytes_max} bytes")));
    }

    let Some(chunk) = body.next().await else { return Ok(false) };
    buffer.extend(chunk.map_err(unavailable)?);
    Ok(true)
}

impl SignerClient {
    /// Reports all pending requests, and then each new one. Returns `Ok` when the API server has discarded the history
    /// that the watch needs (HTTP 410), so that the caller must start again. An error from `report` stops the watch.
    pub async fn watch<E: fmt::Display>(
        &self,
        mut report: impl FnMut(WatchEvent) -> Result<(), E>,
    ) -> Result<(), KubernetesError> {
        let version = self.discover(REQUESTS).await?;
        self.check_permissions().await?;

        // List the existing requests, page by page.
        let mut next_page = String::new();
        let limit = PAGE_ITEMS.to_string();
        let mut revision = loop {
            let Some(mut body) = self.open(version, &[("limit", &limit), ("continue", &next_page)]).await? else {
                return Ok(());
            };
            let mut buffer = Vec::new();
            while read_chunk(&mut body, &mut buffer, PAGE_ITEMS * OBJECT_BYTES_MAX).await? {}
            let page: Value = serde_json::from_slice(&buffer).map_err(unavailable)?;

            for object in page["items"].as_array().into_iter().flatten() {
                if let Some(pending) = self.pending_event(version, object)? {
                    report(pending).map_err(unavailable)?;
                }
            }

            next_page = metadata(&page, "continue").into();
            if next_page.is_empty() {
                break metadata(&page, "resourceVersion").to_owned();
            }
        };

        // Watch for changes since the list. Each event is one line of JSON.
        loop {
            let started = Instant::now();
            let query = [
                ("watch", "true"),
                ("allowWatchBookmarks", "true"),
                ("timeoutSeconds", WATCH_SECONDS),
                ("resourceVersion", &revision),
            ];
            let Some(mut body) = self.open(version, &query).await? else { return Ok(()) };
            report(WatchEvent::Established).map_err(unavailable)?;

            let mut buffer = Vec::new();
            while read_chunk(&mut body, &mut buffer, OBJECT_BYTES_MAX).await? {
                let complete = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
                for event in serde_json::Deserializer::from_slice(&buffer[..complete]).into_iter::<Value>() {
                    let event = event.map_err(unavailable)?;
                    let object = &event["object"];
                    match event["type"].as_str() {
                        Some("ERROR") if object["code"] == StatusCode::GONE.as_u16() => return Ok(()),
                        Some("ERROR") => return Err(unavailable(format!("error {}", object["code"]))),
                        Some("ADDED" | "MODIFIED") => {
                            if let Some(pending) = self.pending_event(version, object)? {
                                report(pending).map_err(unavailable)?;
                            }
                        }
                        _ => {}
                    }
                    revision = metadata(object, "resourceVersion").into();
                }
                buffer.drain(..complete);
            }

            sleep_until(started + WATCH_INTERVAL_MIN).await;
            self.check_permissions().await?;
        }
    }

    fn pending_event(&self, version: &'static str, object: &Value) -> Result<Option<WatchEvent>, KubernetesError> {
        let [namespace, name] = ["namespace", "name"].map(|field| metadata(object, field).to_owned());
        if !is_namespace(&namespace) || !is_object_name(&name) {
            return Err(unavailable("the API server returned an invalid name"));
        }

        Ok(self.is_pending(object).then_some(WatchEvent::Pending(RequestKey { version, namespace, name })))
    }

    /// Starts a list or watch request. Returns `None` for HTTP 410.
    async fn open(&self, version: &str, query: &[(&str, &str)]) -> Result<Option<BodyChunks>, KubernetesError> {
        // The URL only encodes the query.
        let mut url = Url::parse_with_params("query:", query).map_err(unavailable)?;
        url.query_pairs_mut().append_pair("fieldSelector", &format!("spec.signerName={}", self.signer));
        let path = format!("/apis/{GROUP}/{version}/{REQUESTS}?{}", url.query().unwrap_or_default());

        let reviewer = self.reviewer().await?;
        let (status, body) = reviewer.server.client.stream(&path, &reviewer.token).await.map_err(unavailable)?;
        match StatusCode::from_u16(status).map_err(unavailable)? {
            StatusCode::GONE => Ok(None),
            status => {
                self.check_status(&reviewer, "list and watch PodCertificateRequests", status).map(|()| Some(body))
            }
        }
    }
}
