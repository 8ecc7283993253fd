//! Reports to a server the service-to-service connections for which this agent has made authorization decisions.

use std::time::Duration;

use carrack_authority::traffic::FLOWS_AT_ONCE_MAX;
use carrack_base::{log, telemetry::traffic::Traffic};
use carrack_proto::{agent::agents_client::AgentsClient, convert::agent::traffic_to_wire};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::server_connection::Link;
use crate::server::grpc_client::{reason, within};

/// The interval over which decisions are batched into one report.
const GATHERED_FOR: Duration = Duration::from_secs(10);
/// Timeout for a server to accept a report.
const TAKEN_WITHIN: Duration = Duration::from_secs(10);
/// Retry delay for servers of an older release, which accept reports only after an upgrade.
const NOT_TAKEN_FOR: Duration = Duration::from_secs(600);

/// Sends traffic reports until the future is dropped.
pub async fn report(link: &Link, traffic: &Traffic) {
    loop {
        if traffic.is_empty() {
            traffic.news().await;
        }
        sleep(GATHERED_FOR).await;
        let seen = traffic.take(FLOWS_AT_ONCE_MAX, |_| true);
        let told = async {
            let channel = link.channel(TAKEN_WITHIN).await;
            let channel = channel.ok_or_else(|| Status::unavailable("no server is reachable"))?;
            let mut client = AgentsClient::new(channel);
            within(TAKEN_WITHIN, traffic_to_wire(&seen), |request| async move { client.report(request).await }).await
        };
        if let Err(status) = told.await {
            log::debug!(reason = reason(&status), "cannot send the traffic report; retrying later");
            seen.into_iter().for_each(|seen| traffic.add(seen));
            if status.code() == Code::Unimplemented {
                sleep(NOT_TAKEN_FOR).await;
            }
        }
    }
}
