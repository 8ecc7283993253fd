//! Measures complete ACME orders on three servers. An order is four signed requests over TLS: create, read the
//! authorization, finalize and download. Each goes to another server, so every nonce is redeemed through a peer.
//!
//! The benchmark then applies an hour of empty log entries to a backup of the state, and counts the remaining records.

use std::{fs, thread, time::Duration};

use anyhow::ensure;
use carrack_authority::{
    Entry, State,
    access::acme::{AcmeRecord, ORDER_TTL, ORDERS_PER_ACCOUNT_MAX},
};
use carrack_server::backup::file::Backup;
use carrack_tests::{
    acme::{AcmeClient, create_credential},
    cluster::Cluster,
    csr::CsrKey,
    wait,
};
use clap::Args;
use serde_json::{Value, json};

use crate::{
    figures::{Figures, progress},
    process::usage,
};

/// The interval at which an idle leader commits an entry.
const IDLE_ENTRY_INTERVAL: Duration = Duration::from_secs(10);

/// Options of the `acme` benchmark.
#[derive(Args)]
pub(crate) struct AcmeArguments {
    /// Number of concurrent clients, each with its own service and credential
    #[arg(long, default_value_t = 25)]
    clients: u32,
    /// Number of orders per client and round
    #[arg(long, default_value_t = 1000)]
    orders: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 4)]
    repeat: usize,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

fn place_orders(cluster: &Cluster, credential: &Value, count: u32) {
    let name = format!("{}.internal", credential["Service"].as_str().unwrap_or_default());
    let mut client = AcmeClient::new(&cluster.servers);
    for number in 0..count as usize {
        // A further order would replace one of the account's earlier orders, and leave fewer to expire.
        if number % ORDERS_PER_ACCOUNT_MAX == 0 {
            client.register(credential);
        }
        client.obtain(&name, &CsrKey::generate(), json!({}));
    }
}

fn count_records(figures: &mut Figures, column: &str, state: &State) {
    let orders = state.access().acme().to_records().filter(|record| matches!(record, AcmeRecord::Order(_))).count();
    for (row, count) in
        [("orders", orders), ("other ACME records", state.access().acme().to_records().count() - orders)]
    {
        figures.add(column, row, u32::try_from(count).map_or(f64::INFINITY, f64::from));
    }
}

pub(crate) fn run(arguments: &AcmeArguments) -> anyhow::Result<()> {
    let cluster = Cluster::form(3);
    let mut figures = Figures::default();
    let credentials =
        Vec::from_iter((0..arguments.clients).map(|number| create_credential(&cluster, &format!("web-{number}"))));
    let cpu_seconds = || {
        cluster.servers.iter().map(|server| Ok(usage(server.process_id())?.cpu_seconds)).sum::<anyhow::Result<f64>>()
    };
    let orders = f64::from(arguments.clients * arguments.orders);

    for round in 1..=arguments.repeat {
        progress(&format!("round {round}"));
        let start = wait::now();
        let cpu_before = cpu_seconds()?;
        let cluster = &cluster;
        thread::scope(|scope| {
            for credential in &credentials {
                scope.spawn(move || place_orders(cluster, credential, arguments.orders));
            }
        });

        figures.add("after the load", "orders per second", orders / start.elapsed().as_secs_f64());
        figures.add("after the load", "server CPU per order, ms", (cpu_seconds()? - cpu_before) * 1e3 / orders);
    }

    let directory = tempfile::tempdir()?;
    let file = directory.path().join("acme.snap");
    cluster.carrack(&["snapshot", "save", &file.display().to_string()]).expect_output();
    let mut state = Backup::verify(&fs::read(file)?)?.state()?;
    count_records(&mut figures, "after the load", &state);

    let end = state.now().plus(ORDER_TTL + 6 * IDLE_ENTRY_INTERVAL);
    while state.now() < end {
        let before = state.now();
        state.apply(state.index() + 1, &Entry { stamp: before.plus(IDLE_ENTRY_INTERVAL), proposals: Vec::new() });
        ensure!(state.now() > before, "cluster time does not advance");
    }
    count_records(&mut figures, "61 minutes later", &state);

    figures.print(arguments.json)
}
