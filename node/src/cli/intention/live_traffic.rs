//! `carrack edges --live` and `--watch`: shows each pair's current rate, success rate, latency and failures.

use std::{
    io::{IsTerminal, Write, stdout},
    time::Duration,
};

use carrack_authority::spiffe::Name;
use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::ServiceNameFormat,
    output::{Format, Output, visible},
};
use carrack_client::{
    Preserved,
    endpoints::READ_LIVE_TRAFFIC,
    live_traffic::{LiveEdge, LiveTraffic, TrafficPeer},
};
use tokio::time::sleep;

/// The servers' figures are up to 13 s old, so the screen's are at most 15 s old.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Moves a terminal's cursor to the top, and clears the screen.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";
/// The text of a figure that is unknown. An idle pair has `-` instead.
const MISSING: &str = "no data";

/// Prints the traffic once, or with `is_watch`, until the command is stopped.
pub(super) async fn run(
    service: Option<&Name>,
    is_watch: bool,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let name_format = ServiceNameFormat::for_user(client).await;
    let service = service.map(|service| ServiceNameFormat::Qualified.format(service.as_str()));

    // The figures are not in the Raft log, so they need no leader.
    let read = async || {
        let request = READ_LIVE_TRAFFIC.request().flag("stale", true).optional("service", service.as_ref());
        client.send_as::<Preserved<LiveTraffic>, _>(request).await.map(|response| response.value)
    };

    // Only the first error ends a watch, because a server may restart during it.
    let mut result = Ok(read().await?);
    if is_watch {
        output.stop_on_write_error();
    }

    loop {
        if is_watch && output.format() == Format::Table {
            start_screen(output)?;
        }

        match (&result, output.format()) {
            (Ok(traffic), Format::Json) if is_watch => output.json_line(traffic)?,
            (Ok(traffic), Format::Json) => output.json(traffic)?,
            (Ok(traffic), Format::Table) => print(traffic, name_format, output)?,
            (Err(error), _) => output.warning(&format!("no current figures: {error}; retrying")),
        }
        if !is_watch {
            return Ok(());
        }

        output.flush()?;
        sleep(WATCH_INTERVAL).await;
        result = read().await;
    }
}

fn start_screen(output: &mut Output<'_>) -> Result<(), CliError> {
    let separator = if stdout().is_terminal() { CLEAR_SCREEN } else { b"\n" };
    output.writer().write_all(separator).map_err(CliError::Output)?;
    output.flush()
}

fn print(traffic: &LiveTraffic, name_format: ServiceNameFormat, output: &mut Output<'_>) -> Result<(), CliError> {
    if traffic.edges.is_empty() {
        output.line("No traffic was reported in the last 15 minutes. A connection appears within 15 seconds.")?;
    } else {
        let headings =
            ["Source", "Destination", "Health", "Rate", "Success", "p50", "p99", "Open", "mTLS", "Failures (15 min)"];
        output.table(headings, traffic.edges.iter().map(|edge| row(edge, name_format)))?;
        output.line(&format!("Rates and latencies cover the last {} seconds.", traffic.window_seconds))?;
    }

    traffic.gaps.iter().try_for_each(|gap| output.line(&format!("Missing data: {}.", visible(gap))))
}

fn row(edge: &LiveEdge, name_format: ServiceNameFormat) -> [String; 10] {
    let name = |peer: &TrafficPeer| {
        let name = if peer.is_service { name_format.format(&peer.name) } else { peer.name.clone() };
        peer.datacenter.as_ref().map_or_else(|| name.clone(), |datacenter| format!("{name} ({datacenter})"))
    };
    let figure =
        |text: Option<String>| text.unwrap_or_else(|| if edge.rate == Some(0.0) { "-" } else { MISSING }.into());

    // A pair whose every attempt fails has no latency, which is no lack of data.
    let latency = |milliseconds: Option<f64>| match milliseconds {
        None if edge.success_rate == Some(0.0) => "-".into(),
        _ => figure(milliseconds.map(|milliseconds| format!("{milliseconds:.1}ms"))),
    };

    let unit = if edge.unit == "requests" { "req/s" } else { "conn/s" };
    let failures = edge.failures.iter().map(|(cause, count)| format!("{count} {}", cause.replace('_', " ")));
    [
        name(&edge.source),
        name(&edge.destination),
        edge.health.as_str().into(),
        figure(edge.rate.map(|rate| format!("{rate:.precision$} {unit}", precision = if rate < 1.0 { 2 } else { 1 }))),
        // Rounding up would show 100 % despite a failure.
        figure(edge.success_rate.map(|share| format!("{:.1}%", (share * 1000.0).floor() / 10.0))),
        latency(edge.latency_p50_ms),
        latency(edge.latency_p99_ms),
        figure(edge.open_connections.map(|count| count.to_string())),
        if edge.uses_mtls { "yes" } else { "no" }.into(),
        Vec::from_iter(failures).join(", "),
    ]
}
