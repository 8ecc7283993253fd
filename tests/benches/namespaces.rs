//! Measures whether other namespaces slow down the authorization and list requests of one namespace. The same requests
//! run before and after the other namespaces are created.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use anyhow::ensure;
use carrack_tests::{
    cluster::Cluster,
    http::{Http, runtime},
};
use clap::Args;
use comfy_table::Table;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::latencies::Latencies;

/// The number of concurrent writers.
const WRITERS: usize = 64;
/// The number of samples per request.
const SAMPLES: usize = 300;
/// The index of the namespace whose list requests are timed. It is created before the others.
const MEASURED: usize = 0;

/// The numbers of namespaces, tokens and roles to create.
#[derive(Args)]
pub(crate) struct NamespacesArguments {
    /// Number of namespaces; 0 skips this measurement
    #[arg(long, default_value_t = 1_000)]
    namespaces: usize,
    /// Total number of tokens in all namespaces
    #[arg(long, default_value_t = 100_000)]
    tokens: usize,
    /// Total number of roles in all namespaces
    #[arg(long, default_value_t = 10_000)]
    roles: usize,
}

/// The latencies of one request before and after the other namespaces were created.
pub(crate) struct Comparison {
    what: &'static str,
    rows: usize,
    alone: Latencies,
    among_all: Latencies,
}

/// Times the requests with one namespace, creates the others, and times them again. `decision` is the path, the client
/// and the body of an authorize request.
pub(crate) fn compare(
    cluster: &Cluster,
    arguments: &NamespacesArguments,
    decision: &(&str, Http, Value),
) -> anyhow::Result<Vec<Comparison>> {
    if arguments.namespaces == 0 {
        return Ok(Vec::new());
    }

    let server = cluster.client();
    let name = name(MEASURED);
    let paths = [("its tokens", "tokens"), ("its roles", "roles"), ("its policies", "policies")];
    let lists = paths.map(|(what, list)| (what, format!("/v1/acl/{list}?ns={name}&stale")));
    fill(cluster, arguments, MEASURED..MEASURED + 1)?;

    let measure = || -> anyhow::Result<Vec<(usize, Latencies)>> {
        let mut results = vec![(1, time(|| decision.1.send("POST", decision.0, Some(&decision.2)))?.1)];
        for (_, path) in &lists {
            let (response, latencies) = time(|| server.send("GET", path, None))?;
            results.push((response.as_array().map_or(0, Vec::len), latencies));
        }
        Ok(results)
    };

    let alone = measure()?;
    fill(cluster, arguments, MEASURED + 1..arguments.namespaces)?;
    let among_all = measure()?;

    let labels = std::iter::once("a decision").chain(paths.map(|(what, _)| what));
    let mut comparisons = Vec::new();
    for ((what, (rows, alone)), (rows_after, among_all)) in labels.zip(alone).zip(among_all) {
        ensure!(rows == rows_after, "the row count of `{what}` changed from {rows} to {rows_after}");
        comparisons.push(Comparison { what, rows, alone, among_all });
    }
    Ok(comparisons)
}

fn name(number: usize) -> String {
    format!("team-{number:04}")
}

fn time(measure: impl Fn() -> Result<carrack_tests::http::HttpResponse, String>) -> anyhow::Result<(Value, Latencies)> {
    let mut latencies = Vec::with_capacity(SAMPLES);
    let mut last = Value::Null;
    for _ in 0..SAMPLES {
        let started = Instant::now();
        let response = measure().map_err(anyhow::Error::msg)?;
        latencies.push(started.elapsed());
        ensure!(response.status == 200, "{} {}", response.status, response.body);
        last = response.json();
    }

    Ok((last, Latencies::new(latencies)))
}

/// Creates the namespaces in `numbers`, with their roles and tokens.
fn fill(cluster: &Cluster, arguments: &NamespacesArguments, numbers: std::ops::Range<usize>) -> anyhow::Result<()> {
    let tokens = arguments.tokens / arguments.namespaces;
    let roles = arguments.roles / arguments.namespaces;
    let next = Arc::new(AtomicUsize::new(numbers.start));
    let end = numbers.end;

    let writers = (0..WRITERS.min(numbers.len())).map(|number| {
        let server = &cluster.servers[number % cluster.servers.len()];
        runtime().spawn(write(server.client().with_token(&cluster.token), next.clone(), end, tokens, roles))
    });

    for writer in writers.collect::<Vec<_>>() {
        runtime().block_on(writer)??;
    }
    Ok(())
}

/// Creates the namespaces from `next` up to `end`, each with this many `tokens` and `roles`.
async fn write(client: Http, next: Arc<AtomicUsize>, end: usize, tokens: usize, roles: usize) -> anyhow::Result<()> {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= end {
            return Ok(());
        }

        let name = name(number);
        put(&client, "/v1/namespace", &json!({ "Name": name })).await?;

        for role in 0..roles {
            let identities = json!([{ "ServiceName": format!("service-{role}") }]);
            let role = json!({ "Name": format!("role-{role}"), "ServiceIdentities": identities });
            put(&client, &format!("/v1/acl/role?ns={name}"), &role).await?;
        }

        for token in 0..tokens {
            let identities = json!([{ "ServiceName": format!("service-{token}") }]);
            put(&client, &format!("/v1/acl/token?ns={name}"), &json!({ "ServiceIdentities": identities })).await?;
        }
    }
}

async fn put(client: &Http, path: &str, body: &Value) -> anyhow::Result<()> {
    let response = client.send_async("PUT", path, Some(body)).await.map_err(anyhow::Error::msg)?;
    ensure!(response.status == 200, "PUT {path} failed: {} {}", response.status, response.body);
    Ok(())
}

impl Comparison {
    pub(crate) fn to_json(&self) -> Value {
        json!({
            "what": self.what,
            "rows": self.rows,
            "alone_p50_ms": self.alone.percentile_ms(50),
            "among_all_p50_ms": self.among_all.percentile_ms(50),
            "ratio": self.ratio(),
        })
    }

    fn ratio(&self) -> f64 {
        self.among_all.percentile_ms(50) / self.alone.percentile_ms(50)
    }
}

/// Formats the results as a table.
pub(crate) fn table(compared: &[Comparison]) -> Table {
    let mut table = Table::new();
    table.set_header(["request in one namespace", "rows", "alone p50 ms", "among all p50 ms", "ratio"]);
    for comparison in compared {
        table.add_row([
            comparison.what.to_owned(),
            comparison.rows.to_string(),
            format!("{:.3}", comparison.alone.percentile_ms(50)),
            format!("{:.3}", comparison.among_all.percentile_ms(50)),
            format!("{:.2}", comparison.ratio()),
        ]);
    }
    table
}
