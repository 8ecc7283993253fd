//! Reports to a server the service-to-service connections for which this agent has made authorization decisions.

use std::time::Duration;

use carrack_authority::access::traffic::FLOWS_PER_REPORT_MAX;
use carrack_base::{
    grpc_client::{call_with_timeout, failure_reason},
    log,
    telemetry::traffic::Traffic,
};
use carrack_proto::{agent::agents_client::AgentsClient, convert::agent::traffic_to_wire};
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::server_connection::ServerLink;

/// The interval over which decisions are batched into one report.
const BATCH_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for a server to accept a report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Retry delay for servers of an older release, which accept reports only after an upgrade.
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(600);

/// Sends traffic reports until the future is dropped.
pub async fn report(link: &ServerLink, traffic: &Traffic) {
    loop {
        if traffic.is_empty() {
            traffic.wait_for_new_flow().await;
        }
        sleep(BATCH_INTERVAL).await;

        let flows = traffic.take(FLOWS_PER_REPORT_MAX, |_| true);
        let send =
            async {
                let channel = link.channel(REPORT_TIMEOUT).await;
                let channel = channel.ok_or_else(|| Status::unavailable("no server is reachable"))?;
                let mut client = AgentsClient::new(channel);
                call_with_timeout(REPORT_TIMEOUT, traffic_to_wire(&flows), |request| async move {
                    client.report(request).await
                })
                .await
            };

        if let Err(status) = send.await {
            log::debug!(reason = failure_reason(&status), "cannot send the traffic report; retrying later");
            flows.into_iter().for_each(|flow| traffic.add(flow));
            if status.code() == Code::Unimplemented {
                sleep(UNSUPPORTED_RETRY_DELAY).await;
            }
        }
    }
}
