//! The health check of a registered application: a TCP connection, or an HTTP GET of which only the status counts.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use carrack_authority::catalog::{CheckKind, CheckStatus};
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_buf, sink},
    time::timeout,
};

use super::{CheckUrl, ValidatedRegistration};
use crate::{
    application::{Application, Reached, close},
    endpoints::within_timeout,
    network::RelayNetwork,
};

/// Maximum number of bytes that are read from a response.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
/// Maximum time for discarding the response after its status line.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CheckResult {
    pub(super) status: CheckStatus,
    /// A description for operators. It omits the URL's path and the response's text, which may contain secrets.
    pub(super) output: String,
}

pub(crate) struct ApplicationCheck {
    /// The `host:port` of the service.
    address: String,
    application: Application,
    http: Option<(CheckUrl, Application)>,
}

impl ApplicationCheck {
    pub(crate) fn new(network: &Arc<dyn RelayNetwork>, settings: &ValidatedRegistration, pod_ips: &[IpAddr]) -> Self {
        let port_at = |address: &str| Application::new(network.clone(), address, pod_ips);
        let http = settings.check.as_ref().map(|url| (url.clone(), port_at(&url.address)));

        Self { address: settings.application.clone(), application: port_at(&settings.application), http }
    }

    pub(super) fn kind(&self) -> CheckKind {
        if self.http.is_some() { CheckKind::Http } else { CheckKind::Tcp }
    }

    pub(super) async fn run(&self) -> CheckResult {
        let Some((url, application)) = &self.http else { return self.check_port().await.0 };

        let (status, detail) = match within_timeout(request_status(url, application)).await {
            Ok(code @ 300..=399) if url.allows_redirects => (CheckStatus::Passing, format!("status {code}")),
            Ok(code) => (status_for(code), format!("status {code}")),
            Err(error) => (CheckStatus::Critical, error.to_string()),
        };
        CheckResult { status, output: format!("HTTP check of {}: {detail}", url.address) }
    }

    /// Checks only that the service's port accepts connections.
    pub(super) async fn check_port(&self) -> (CheckResult, Option<Reached>) {
        let probed = within_timeout(self.application.probe()).await;
        let (status, detail) = match &probed {
            Ok(_) => (CheckStatus::Passing, "connected".into()),
            Err(error) => (CheckStatus::Critical, error.to_string()),
        };

        (CheckResult { status, output: format!("TCP check of {}: {detail}", self.address) }, probed.ok())
    }
}

async fn request_status(url: &CheckUrl, application: &Application) -> io::Result<u16> {
    let mut connection = application.connect().await?;
    connection.write_all(request_for(url).as_bytes()).await?;
    connection.flush().await?;

    let mut response = BufReader::new((&mut connection).take(RESPONSE_BYTES_MAX));
    let code = read_final_status(&mut response).await?;

    // Closing with unread data would send a reset. The result does not depend on that data.
    let _ = timeout(DISCARD_TIMEOUT, copy_buf(&mut response, &mut sink())).await;
    close(connection).await;
    Ok(code)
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
