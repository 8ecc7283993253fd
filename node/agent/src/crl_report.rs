//! Reports to a server which CRLs the verifiers on this host have loaded.

use std::time::Duration;

use carrack_authority::id::Revision;
use carrack_base::{
    crl_subscriptions::{ReportError, SubscriberReport},
    grpc_client::{call_with_timeout, failure_reason},
};
use carrack_proto::agent::{CrlSubscriber, agents_client::AgentsClient};
use tonic::Code;

use crate::{server_connection::ServerLink, state_cache::StateCache};

/// How long a report waits for a connection. A verifier that starts meanwhile waits too.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends reports until the future is dropped.
pub async fn report_crl_subscribers(link: &ServerLink, state_cache: &StateCache) {
    state_cache.crls().report(state_cache.file_errors(), |report| send(link, report)).await;
}

async fn send(link: &ServerLink, report: SubscriberReport) -> Result<Revision, ReportError> {
    let channel = link.channel(CONNECTION_TIMEOUT).await;
    let channel = channel.ok_or_else(|| ReportError::Unavailable("no server is reachable".into()))?;

    let request =
        CrlSubscriber { name: report.name, acknowledged: report.acknowledged.0, expires_at_ms: report.expires_at.0 };
    let call = |request| async move { AgentsClient::new(channel).subscribe_to_crls(request).await };
    let admission = call_with_timeout(REPORT_TIMEOUT, request, call).await.map_err(|status| match status.code() {
        Code::FailedPrecondition => ReportError::Refused(failure_reason(&status)),
        _ => ReportError::Unavailable(failure_reason(&status)),
    })?;
    Ok(Revision(admission.revision))
}
