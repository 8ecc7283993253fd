//! Reports to a server the connections that this agent has decided on, and the live traffic of its proxies.

use std::{cell::Cell, time::Duration};

use carrack_authority::access::traffic::{FLOWS_PER_REPORT_MAX, TrafficObservation};
use carrack_base::{
    grpc_client::{call_with_timeout, failure_reason},
    live_traffic::{Counts, Pair, REPORT_INTERVAL},
    log,
    telemetry::traffic::Traffic,
};
use carrack_proto::{
    agent::{self, agents_client::AgentsClient},
    convert::{agent::traffic_to_wire, mesh},
    traffic::{Sample, Samples},
};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::{live_traffic::LiveTraffic, server_connection::ServerLink};

/// A server refuses a message above 64 KiB, and would refuse each retry too.
const REPORT_BYTES_MAX: usize = 60 << 10;
/// The share of the live traffic in one report. Further samples follow in their own reports.
const SAMPLES_BYTES_TARGET: usize = 16 << 10;
/// These fit in the room above [`REPORT_BYTES_MAX`].
const DROPPED_NAMESPACES_MAX: usize = 32;
/// The size of one flow in a report, without its strings.
const FLOW_BYTES: usize = 40;
/// A report that is later than this has a gap instead of its counts.
const LATENESS_MAX: Duration = Duration::from_secs(4);
/// Timeout for a server to accept a report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends traffic reports until the future is dropped.
pub async fn report(link: &ServerLink, traffic: &Traffic, live: &LiveTraffic) {
    let mut reported_at = Instant::now();

    loop {
        while traffic.is_empty() && live.is_idle() {
            tokio::select! {
                biased;
                () = traffic.wait_for_new_flow() => {}
                () = live.wait_for_counts() => {}
            }
            reported_at = Instant::now();
        }

        // The servers derive rates from the number of reports, so the time of a call must not extend the interval.
        sleep_until(reported_at + REPORT_INTERVAL).await;
        let started_at = std::mem::replace(&mut reported_at, Instant::now());

        // After a slow call or a suspension, the counts cover more than the servers expect.
        let period = reported_at - started_at;
        if period > REPORT_INTERVAL + LATENESS_MAX {
            live.record_gap(live.take_counts().into_iter(), period);
        }

        let mut counts = Vec::from_iter(live.take_counts());
        let full_namespaces = live.take_full_namespaces(DROPPED_NAMESPACES_MAX);
        if let Err(status) = send_reports(link, traffic, &mut counts, full_namespaces).await {
            log::debug!(reason = failure_reason(&status), "cannot send the traffic report; retrying later");
            live.record_gap(counts.into_iter(), period);
        }
    }
}

/// After an error, `traffic` has its flows again, and `counts` keeps those that were not sent.
async fn send_reports(
    link: &ServerLink,
    traffic: &Traffic,
    counts: &mut Vec<(Pair, Counts)>,
    full_namespaces: Vec<String>,
) -> Result<(), Status> {
    let ports = traffic.take_ports();
    let encoded_ports = ports.as_ref().map(|ports| mesh::encode(&mesh::port_report_to_wire(ports))).unwrap_or_default();
    let first = Samples { full_namespaces, ..first_samples(counts) };
    let samples = mesh::encode(&first);
    let flows = take_flows(traffic, REPORT_BYTES_MAX.saturating_sub(encoded_ports.len() + samples.len()));
    let dropped = traffic.take_dropped(DROPPED_NAMESPACES_MAX);

    let message = agent::Traffic {
        ports: encoded_ports,
        samples,
        dropped_namespaces: dropped.clone(),
        ..traffic_to_wire(&flows)
    };
    if let Err(status) = send(link, message).await {
        dropped.iter().for_each(|namespace| traffic.note_dropped(namespace));
        flows.into_iter().for_each(|flow| traffic.add(flow));
        ports.into_iter().for_each(|ports| traffic.add_ports(ports));
        return Err(status);
    }
    counts.drain(..first.samples.len());

    while !counts.is_empty() {
        let next = first_samples(counts);
        send(link, agent::Traffic { samples: mesh::encode(&next), ..agent::Traffic::default() }).await?;
        counts.drain(..next.samples.len());
    }
    Ok(())
}

async fn send(link: &ServerLink, message: agent::Traffic) -> Result<(), Status> {
    let channel = link.channel(REPORT_TIMEOUT).await;
    let mut client = AgentsClient::new(channel.ok_or_else(|| Status::unavailable("no server is reachable"))?);

    call_with_timeout(REPORT_TIMEOUT, message, |request| async move { client.report(request).await }).await.map(drop)
}

/// Converts as many of the counts as one report takes.
fn first_samples(counts: &[(Pair, Counts)]) -> Samples {
    let mut samples = Vec::new();
    let mut bytes = 0;

    for (pair, counts) in counts {
        let sample = Sample { pair: Some(pair.to_wire()), counts: Some(counts.to_wire()), ..Sample::default() };
        bytes += mesh::encode(&sample).len();
        samples.push(sample);

        if bytes >= SAMPLES_BYTES_TARGET {
            break;
        }
    }
    Samples { samples, ..Samples::default() }
}

/// Removes the flows for one report.
fn take_flows(traffic: &Traffic, bytes_max: usize) -> Vec<TrafficObservation> {
    let bytes = Cell::new(0);

    traffic.take(FLOWS_PER_REPORT_MAX, |flow| {
        let texts = flow.source.to_string().len() + flow.destination.as_str().len() + flow.decider.len();
        bytes.set(bytes.get() + FLOW_BYTES + texts);
        bytes.get() <= bytes_max
    })
}

#[cfg(test)]
mod tests {
    use carrack_authority::spiffe::Name;

    use super::*;

    #[test]
    fn the_flows_of_a_busy_service_are_split_into_reports_that_a_server_accepts() {
        let traffic = Traffic::default();
        for number in 0..FLOWS_PER_REPORT_MAX {
            traffic.add(TrafficObservation {
                source: format!("spiffe://example.org/ns/default/dc/dc1/svc/client-{number}").parse().unwrap(),
                destination: Name::parse("service", "web").unwrap(),
                allowed: u64::MAX,
                denied: u64::MAX,
                is_allowed: true,
                decider: "x".repeat(200),
            });
        }

        let flows = take_flows(&traffic, REPORT_BYTES_MAX);
        assert!(mesh::encode(&traffic_to_wire(&flows)).len() <= REPORT_BYTES_MAX);
        assert!(!flows.is_empty() && !traffic.is_empty());
    }
}
