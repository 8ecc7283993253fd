//! `carrack clock status|set-back`: compares cluster time with the servers' clocks, and corrects it.

use std::time::Duration;

use carrack_base::config::duration;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};
use carrack_client::{
    cluster::ClockStatus,
    endpoints::{READ_CLOCK, SET_CLOCK_BACK},
};
use clap::Subcommand;

/// The subcommands of `carrack clock`.
#[derive(Clone, Debug, Subcommand)]
pub enum ClockCommand {
    /// Show cluster time, each server's clock, and the skew between them
    Status,
    /// Set cluster time back to the servers' clocks, after clocks that were ahead have been corrected. The clocks of a
    /// majority of the servers must agree
    SetBack,
}

impl ClockCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let request = match self {
            Self::Status => READ_CLOCK.request(),
            Self::SetBack => SET_CLOCK_BACK.request(),
        };
        let clock = client.send(request).await?;

        if output.format() == Format::Json {
            return output.json(&clock);
        }
        print(&clock, output)
    }
}

fn print(clock: &ClockStatus, output: &mut Output<'_>) -> Result<(), CliError> {
    let ClockStatus { voters, responding, .. } = clock;
    let servers_time = clock.servers_time.clone();
    let servers_time = servers_time.unwrap_or_else(|| {
        format!("no majority of the servers' clocks agree to within 5 s ({responding} of {voters} voters responded)")
    });

    let measured = clock.measured_ahead_seconds.unwrap_or_default();
    let ahead = match (clock.ahead_seconds, clock.is_issuing_stopped) {
        (0, _) if measured > 0 => {
            let ahead = duration::format(Duration::from_secs(measured));
            format!(
                "cluster time is {ahead} ahead of the servers' clocks; the leader will record this skew within \
                 seconds, so run the command again"
            )
        }
        (0, _) => "agrees with the servers' clocks".into(),
        (seconds, is_stopped) => {
            let consequence = if is_stopped {
                "no certificates are issued until you run `carrack clock set-back`"
            } else {
                "certificate validity periods are based on the servers' clocks instead of cluster time"
            };
            format!(
                "cluster time is {} ahead of the servers' clocks: {consequence}",
                duration::format(Duration::from_secs(seconds))
            )
        }
    };

    output.labeled_values([
        ("Cluster time", Some(clock.log_time.clone())),
        ("Servers' clocks", Some(servers_time)),
        ("Cluster time skew", Some(ahead)),
    ])?;

    if clock.servers.is_empty() {
        return Ok(());
    }
    output.line("")?;
    let rows = clock.servers.iter().map(|server| {
        let advice =
            if server.is_wrong { "this server's clock differs from the majority: correct the clock" } else { "" };
        [server.node_name.clone(), server.time.clone(), advice.into()]
    });
    output.table(["Server", "Clock", ""], rows)
}
