//! Failover of certificate requests. If the connected server cannot sign, the agent sends the request to the other
//! servers.
//!
//! The agent moves its stream only to a server that has just signed, so it does not switch while no server can sign.
//! The decision depends only on the gRPC status, which works with servers of every release.

use std::time::Duration;

use carrack_authority::backoff::Backoff;
use carrack_base::{grpc_client::failure_reason, log};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status, transport::Channel};

use super::{Connection, ServerLink};
use crate::issue_error::{ERROR_CODE, HALT_UNKNOWN, NO_ROOM};

/// Extra time, beyond its own timeout, that a request may take when it fails over.
const FAILOVER_EXTRA_TIME: Duration = Duration::from_secs(5);
/// The timeout for connecting to one other server. An unreachable server must leave time for the next one.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial backoff between searches for a server that can sign. It doubles with each search that finds none.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Maximum backoff between searches.
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Limits how often the agent connects to other servers while none of them can sign.
#[derive(Debug, Default)]
pub(super) struct SearchBackoff {
    next_search_at: Option<Instant>,
    /// The number of searches for a server that can sign, counted from and including the last successful search. It
    /// determines the backoff delay.
    searches: u32,
}

impl ServerLink {
    /// Sends a certificate request to the connected server, and to the other servers if it cannot sign. `send` must
    /// time out after `request_timeout`. If no server signs, returns the connected server's error.
    pub(crate) async fn request_certificate<T, F>(
        &self,
        connection: Connection,
        request_timeout: Duration,
        send: impl Fn(Channel) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let deadline = Instant::now() + request_timeout + FAILOVER_EXTRA_TIME;
        let failure = match send(connection.channel).await {
            Err(status) if is_server_local(&status) => status,
            result => return result,
        };

        // Only one request searches at a time. The others wait here, and then use the server that it found.
        let Ok(mut backoff) = timeout_at(deadline, self.search_backoff.lock()).await else { return Err(failure) };
        let current = self.current.borrow().clone();
        if let Some(current) = current.filter(|current| current.server != connection.server) {
            drop(backoff);
            return timeout_at(deadline, send(current.channel)).await.unwrap_or(Err(failure));
        }
        if backoff.next_search_at.is_some_and(|at| Instant::now() < at) {
            return Err(failure);
        }

        let found = timeout_at(deadline, self.find_signer(&connection.server, &send)).await.ok().flatten();
        let failed_searches = if found.is_some() { 0 } else { backoff.searches };
        backoff.searches = failed_searches.saturating_add(1);
        let delay = Backoff::new(BACKOFF_MIN, BACKOFF_MAX).delay_after(failed_searches);
        backoff.next_search_at = Some(Instant::now() + self.with_jitter(delay));

        let Some((signer, response)) = found else { return Err(failure) };
        self.fail_over(&connection.server, signer, &failure);
        Ok(response)
    }

    /// Sends the request to each other server in turn, and returns the first one that signs.
    async fn find_signer<T, F>(&self, failed: &str, send: &impl Fn(Channel) -> F) -> Option<(Connection, T)>
    where
        F: Future<Output = Result<T, Status>>,
    {
        for server in self.shuffled_servers().into_iter().filter(|server| server != failed) {
            let Some(channel) = self.dial_briefly(&server).await else { continue };

            match send(channel.clone()).await {
                Ok(response) => return Some((Connection { server, channel }, response)),
                Err(status) => {
                    log::debug!(%server, reason = failure_reason(&status), "another server also failed to sign the certificate")
                }
            }
        }
        None
    }

    /// Connects to a server for a request that can also use another one. Reports a failure, and then returns `None`.
    pub(super) async fn dial_briefly(&self, server: &str) -> Option<Channel> {
        let Ok(dialed) = timeout(DIAL_TIMEOUT, self.dial(server)).await else {
            self.report_connection_failure(server, "unreachable", "the connection timed out");
            return None;
        };

        // `dial` has already reported its error.
        dialed.ok()
    }

    /// Makes `signer` the current server, unless the agent has already switched away from the failed one. The stream
    /// then moves to the current server.
    fn fail_over(&self, failed: &str, signer: Connection, failure: &Status) {
        let to = signer.server.clone();
        let has_moved = self.current.send_if_modified(|current| {
            let Some(current) = current.as_mut().filter(|current| current.server == failed) else { return false };
            *current = signer;
            true
        });

        if has_moved {
            self.metrics.count_failover();
            log::warn!(from = failed, %to, reason = failure_reason(failure), "the server cannot sign certificates; failing over to another server");
        }
    }

    /// Counts a failed attempt to connect to a server, and logs it at a limited rate.
    pub(super) fn report_connection_failure(&self, server: &str, code: &'static str, reason: &str) {
        self.metrics.count_server_connection_failure(code);
        if let Some(suppressed) = self.log_limiter.admit(code) {
            log::warn!(server, reason, suppressed, "cannot connect to a server");
        }
    }
}

/// Returns whether the error is specific to one server, so that another server might sign. A halt, a missing
/// permission, a rate limit, an invalid request and a lack of disk space on a majority apply to the whole datacenter.
fn is_server_local(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable => {
            status.metadata().get(ERROR_CODE).is_none_or(|code| code != HALT_UNKNOWN && code != NO_ROOM)
        }
        Code::Internal | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled | Code::Aborted => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataValue;

    use super::*;

    #[test]
    fn refusals_of_the_whole_datacenter_cause_no_failover() {
        for code in [Code::Unavailable, Code::Internal, Code::DeadlineExceeded] {
            assert!(is_server_local(&Status::new(code, "")), "{code}");
        }
        for code in [Code::FailedPrecondition, Code::PermissionDenied, Code::ResourceExhausted, Code::InvalidArgument] {
            assert!(!is_server_local(&Status::new(code, "")), "{code}");
        }
        for code in [HALT_UNKNOWN, NO_ROOM] {
            let mut status = Status::unavailable("");
            status.metadata_mut().insert(ERROR_CODE, MetadataValue::from_static(code));
            assert!(!is_server_local(&status), "{code}");
        }
    }
}
