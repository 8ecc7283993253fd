//! An agent tells its server who has talked to whom, as far as it has decided that.

use std::time::Duration;

use carrack_authority::traffic::FLOWS_AT_ONCE_MAX;
use carrack_base::{log, telemetry::traffic::Traffic};
use carrack_proto::{agent::agents_client::AgentsClient, convert::agent::traffic_to_wire};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::server_connection::Link;
use crate::server::grpc_client::{reason, within};

/// How long decisions are gathered before one report has them all.
const GATHERED_FOR: Duration = Duration::from_secs(10);
/// How long a server may take to take it.
const TAKEN_WITHIN: Duration = Duration::from_secs(10);
/// Servers of an older release learn of it after their upgrade.
const NOT_TAKEN_FOR: Duration = Duration::from_secs(600);

/// Reports until the future is dropped.
pub async fn report(link: &Link, traffic: &Traffic) {
    loop {
        if traffic.is_empty() {
            traffic.news().await;
        }
        sleep(GATHERED_FOR).await;
        let seen = traffic.take(FLOWS_AT_ONCE_MAX, |_| true);
        let told = async {
            let channel = link.channel(TAKEN_WITHIN).await;
            let channel = channel.ok_or_else(|| Status::unavailable("no server is reached"))?;
            let mut client = AgentsClient::new(channel);
            within(TAKEN_WITHIN, traffic_to_wire(&seen), |request| async move { client.report(request).await }).await
        };
        if let Err(status) = told.await {
            log::debug!(reason = reason(&status), "who talks to whom is reported later");
            seen.into_iter().for_each(|seen| traffic.add(seen));
            if status.code() == Code::Unimplemented {
                sleep(NOT_TAKEN_FOR).await;
            }
        }
    }
}
