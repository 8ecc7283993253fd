//! The health check of a registered application: a TCP connection, or an HTTP GET of which only the status counts.

use std::{io, sync::Arc, time::Duration};

use carrack_authority::catalog::{CheckKind, CheckStatus};
use carrack_base::network::relay::RelayNetwork;
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_buf, sink},
    time::timeout,
};

use super::CheckUrl;
use crate::endpoints::{Endpoints, Selection, within_timeout};

/// Maximum number of bytes that are read from a response.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
/// Maximum time for discarding the response after its status line.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct CheckResult {
    pub(super) status: CheckStatus,
    /// A description for operators. It omits the URL's path and the response's text, which may contain secrets.
    pub(super) output: String,
}

pub(super) struct ApplicationCheck {
    /// The `host:port` that the check connects to.
    address: String,
    endpoints: Arc<Endpoints>,
    url: Option<CheckUrl>,
}

impl ApplicationCheck {
    pub(super) fn new(network: Arc<dyn RelayNetwork>, application: String, url: Option<CheckUrl>) -> Self {
        let address = url.as_ref().map_or(application, |url| url.address.clone());
        let endpoints = Endpoints::new(network, &[("", std::slice::from_ref(&address))], Selection::First);
        Self { address, endpoints, url }
    }

    pub(super) fn kind(&self) -> CheckKind {
        if self.url.is_some() { CheckKind::Http } else { CheckKind::Tcp }
    }

    pub(super) async fn run(&self) -> CheckResult {
        let allows_redirects = self.url.as_ref().is_some_and(|url| url.allows_redirects);
        let (status, detail) = match within_timeout(self.probe()).await {
            Ok(None) => (CheckStatus::Passing, "connected".into()),
            Ok(Some(code @ 300..=399)) if allows_redirects => (CheckStatus::Passing, format!("status {code}")),
            Ok(Some(code)) => (status_for(code), format!("status {code}")),
            Err(error) => (CheckStatus::Critical, error.to_string()),
        };

        let protocol = if self.url.is_some() { "HTTP" } else { "TCP" };
        CheckResult { status, output: format!("{protocol} check of {}: {detail}", self.address) }
    }

    /// Returns the response's status code, or `None` for a TCP check.
    async fn probe(&self) -> io::Result<Option<u16>> {
        let mut connection = self.endpoints.connect(|stream, _| std::future::ready(Ok(stream))).await?;

        let mut code = None;
        if let Some(url) = &self.url {
            connection.write_all(request_for(url).as_bytes()).await?;
            connection.flush().await?;

            let mut response = BufReader::new((&mut connection).take(RESPONSE_BYTES_MAX));
            code = Some(read_final_status(&mut response).await?);

            // Closing with unread data would send a reset. The result does not depend on that data.
            let _ = timeout(DISCARD_TIMEOUT, copy_buf(&mut response, &mut sink())).await;
        }

        // Close without a reset, which the application might log. It may already have closed its end.
        let _ = connection.shutdown().await;
        Ok(code)
    }
}

fn request_for(CheckUrl { address, path_and_query, .. }: &CheckUrl) -> String {
    format!(
        "GET {path_and_query} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: carrack-health-check\r\nAccept: */*\r\n\
         Connection: close\r\n\r\n"
    )
}

/// Uses Consul's mapping.
fn status_for(code: u16) -> CheckStatus {
    match code {
        200..=299 => CheckStatus::Passing,
        429 => CheckStatus::Warning,
        _ => CheckStatus::Critical,
    }
}

/// Reads a status code, and skips informational responses (RFC 9110 section 15.2).
async fn read_final_status(response: &mut (impl AsyncBufRead + Unpin)) -> io::Result<u16> {
    loop {
        let line = read_line(response).await?;
        let code = parse_status_line(&line).ok_or_else(|| io::Error::other("the response is not HTTP/1"))?;
        if code >= 200 {
            return Ok(code);
        }

        while !read_line(response).await?.is_empty() {}
    }
}

async fn read_line(response: &mut (impl AsyncBufRead + Unpin)) -> io::Result<String> {
    let mut line = Vec::new();
    if response.read_until(b'\n', &mut line).await? == 0 {
        return Err(io::Error::other("the response has no status"));
    }
    Ok(String::from_utf8_lossy(&line).trim_end().into())
}

fn parse_status_line(line: &str) -> Option<u16> {
    let code = line.strip_prefix("HTTP/1.")?.split(' ').nth(1)?;
    code.parse().ok().filter(|code| (100..1000).contains(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_final_status_counts_and_a_redirect_is_critical() {
        for (response, expected) in [
            ("HTTP/1.0 204\r\n\r\n", Some(CheckStatus::Passing)),
            ("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", Some(CheckStatus::Passing)),
            ("HTTP/1.1 429 Too Many Requests\r\n\r\n", Some(CheckStatus::Warning)),
            ("HTTP/1.1 302 Found\r\nLocation: /a\r\n\r\n", Some(CheckStatus::Critical)),
            ("HTTP/1.1 100 Continue\r\n", None),
            ("220 200 ready\r\n", None),
            ("", None),
        ] {
            assert_eq!(read_final_status(&mut response.as_bytes()).await.ok().map(status_for), expected, "{response}");
        }
    }
}
