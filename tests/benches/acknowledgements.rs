//! Measures what the acknowledgements of many agents cost during a root rotation: Raft entries, and the issuing rate.
//! The emulated agents hold no certificates, so renewals do not distort either figure.

use std::{sync::Arc, thread, time::Duration};

use anyhow::{Context, Error};
use carrack_tests::{cluster::Cluster, http::Http, load::Load, wait};
use clap::Args;
use serde_json::json;

use crate::{
    figures::{Figures, progress},
    issuing::put,
    latencies::Latencies,
    scale::fleet::Fleet,
};

/// The minimum length of each measurement. It covers three periodic reports of every agent.
const WINDOW: Duration = Duration::from_secs(15);
const CLIENTS: usize = 16;

/// Options of the `acknowledgements` benchmark.
#[derive(Args)]
pub(crate) struct AcknowledgementsArguments {
    /// Numbers of agents; 0 gives the cost of the rotation itself
    #[arg(long, value_delimiter = ',', default_value = "0,1000,10000")]
    agents: Vec<usize>,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &AcknowledgementsArguments) -> anyhow::Result<()> {
    let mut figures = Figures::default();
    let result = arguments.agents.iter().try_for_each(|agents| measure(*agents, &mut figures));

    // Print the partial results even if the benchmark failed, because they took minutes to measure.
    figures.print(arguments.json)?;
    result
}

fn measure(agents: usize, figures: &mut Figures) -> anyhow::Result<()> {
    let column = format!("{agents} agents");
    progress(&format!("measuring with {column}"));

    let cluster = Cluster::form(3);
    let operator = cluster.leader_server().client().with_token(&cluster.token);
    let fleet = Fleet::connect(&cluster, agents, Arc::default())?;

    // The agents' first reports are not part of the measurement.
    thread::sleep(WINDOW);

    for (condition, rotates) in [("without a rotation", false), ("with a rotation", true)] {
        let first_index = committed_index(&operator)?;
        run_window(&operator, rotates)?;
        figures.add(&column, &format!("Raft entries {condition}"), committed_index(&operator)? - first_index);

        let started = wait::now();
        let load = Load::start(&cluster, CLIENTS);
        run_window(&operator, rotates)?;
        let issued = load.stop();
        let seconds = started.elapsed().as_secs_f64();

        let latencies = Latencies::new(issued.iter().map(|leaf| leaf.received_at - leaf.requested_at).collect());
        figures.add(&column, &format!("certificates/s {condition}"), latencies.rate(seconds));
        figures.add(&column, &format!("p99 {condition}, ms"), latencies.percentile_ms(99));
    }

    fleet.disconnect()
}

/// Returns after [`WINDOW`], or at the end of the rotation if that is later.
fn run_window(operator: &Http, rotates: bool) -> anyhow::Result<()> {
    let started = wait::now();

    if rotates {
        let rotation = put(operator, "/v1/carrack/ca/rotation", &json!({}))?;
        wait::until("the rotation to finish", || {
            let status = operator.read("/v1/carrack/ca")?;
            wait::holds(status["LastRotation"]["ID"] == rotation["ID"], || status["Rotation"].to_string())
        });
    }

    thread::sleep(WINDOW.saturating_sub(started.elapsed()));
    Ok(())
}

fn committed_index(operator: &Http) -> anyhow::Result<f64> {
    let status = operator.read("/v1/carrack/status").map_err(Error::msg)?;
    status["CommittedIndex"].as_f64().context("the status has no CommittedIndex")
}
