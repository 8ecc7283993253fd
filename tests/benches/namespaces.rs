//! What decisions and lists of one namespace cost beside those of many others: the same requests in an empty
//! datacenter, and in a full one.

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

/// How many clients write at once.
const WRITERS: usize = 64;
/// How often each request is timed.
const SAMPLES: usize = 300;
/// The namespace whose lists are timed: it is there first.
const MEASURED: usize = 0;

/// How full the datacenter becomes.
#[derive(Args)]
pub(crate) struct NamespacesArguments {
    /// How many namespaces a full datacenter has; 0: none is filled
    #[arg(long, default_value_t = 1_000)]
    namespaces: usize,
    /// How many tokens they have together
    #[arg(long, default_value_t = 100_000)]
    tokens: usize,
    /// How many roles they have together
    #[arg(long, default_value_t = 10_000)]
    roles: usize,
}

/// One request, before and after the others were there.
pub(crate) struct Compared {
    what: &'static str,
    rows: usize,
    alone: Latencies,
    among_all: Latencies,
}

/// Asks in a datacenter with one namespace, fills it, and asks again. `decision`: a request for one, with its token.
pub(crate) fn compare(
    cluster: &Cluster,
    arguments: &NamespacesArguments,
    decision: &(&str, Http, Value),
) -> anyhow::Result<Vec<Compared>> {
    if arguments.namespaces == 0 {
        return Ok(Vec::new());
    }
    let server = cluster.any().client().with_token(&cluster.token);
    let name = name(MEASURED);
    let paths = [("its tokens", "tokens"), ("its roles", "roles"), ("its policies", "policies")];
    let lists = paths.map(|(what, list)| (what, format!("/v1/acl/{list}?ns={name}&stale")));
    fill(cluster, arguments, MEASURED..MEASURED + 1)?;
    let ask = || -> anyhow::Result<Vec<(usize, Latencies)>> {
        let mut asked = vec![(1, time(|| decision.1.send("POST", decision.0, Some(&decision.2)))?.1)];
        for (_, path) in &lists {
            let (answer, latencies) = time(|| server.send("GET", path, None))?;
            asked.push((answer.as_array().map_or(0, Vec::len), latencies));
        }
        Ok(asked)
    };
    let alone = ask()?;
    fill(cluster, arguments, MEASURED + 1..arguments.namespaces)?;
    let among_all = ask()?;
    let whats = std::iter::once("a decision").chain(paths.map(|(what, _)| what));
    let both = whats.zip(alone).zip(among_all);
    both.map(|((what, (rows, alone)), (still, among_all))| {
        ensure!(rows == still, "{what} were {rows} and are {still}");
        Ok(Compared { what, rows, alone, among_all })
    })
    .collect()
}

fn name(number: usize) -> String {
    format!("team-{number:04}")
}

fn time(ask: impl Fn() -> Result<carrack_tests::http::Answer, String>) -> anyhow::Result<(Value, Latencies)> {
    let mut latencies = Vec::with_capacity(SAMPLES);
    let mut last = Value::Null;
    for _ in 0..SAMPLES {
        let began = Instant::now();
        let answer = ask().map_err(anyhow::Error::msg)?;
        latencies.push(began.elapsed());
        ensure!(answer.status == 200, "{} {}", answer.status, answer.body);
        last = answer.json();
    }
    Ok((last, Latencies::new(latencies)))
}

/// Makes these namespaces, and what each has.
fn fill(cluster: &Cluster, arguments: &NamespacesArguments, numbers: std::ops::Range<usize>) -> anyhow::Result<()> {
    let each = (arguments.tokens / arguments.namespaces, arguments.roles / arguments.namespaces);
    let (next, end) = (Arc::new(AtomicUsize::new(numbers.start)), numbers.end);
    let writers = (0..WRITERS.min(numbers.len())).map(|number| {
        let server = &cluster.servers[number % cluster.servers.len()];
        runtime().spawn(write(server.client().with_token(&cluster.token), next.clone(), end, each))
    });
    for writer in writers.collect::<Vec<_>>() {
        runtime().block_on(writer)??;
    }
    Ok(())
}

async fn write(client: Http, next: Arc<AtomicUsize>, end: usize, each: (usize, usize)) -> anyhow::Result<()> {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= end {
            return Ok(());
        }
        let name = name(number);
        put(&client, "/v1/namespace", &json!({ "Name": name })).await?;
        for role in 0..each.1 {
            let identities = json!([{ "ServiceName": format!("service-{role}") }]);
            let role = json!({ "Name": format!("role-{role}"), "ServiceIdentities": identities });
            put(&client, &format!("/v1/acl/role?ns={name}"), &role).await?;
        }
        for token in 0..each.0 {
            let identities = json!([{ "ServiceName": format!("service-{token}") }]);
            put(&client, &format!("/v1/acl/token?ns={name}"), &json!({ "ServiceIdentities": identities })).await?;
        }
    }
}

async fn put(client: &Http, path: &str, body: &Value) -> anyhow::Result<()> {
    let made = client.send_async("PUT", path, Some(body)).await.map_err(anyhow::Error::msg)?;
    ensure!(made.status == 200, "PUT {path} is refused: {} {}", made.status, made.body);
    Ok(())
}

impl Compared {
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

/// The figures as people read them.
pub(crate) fn table(compared: &[Compared]) -> Table {
    let mut table = Table::new();
    table.set_header(["of one namespace", "rows", "alone p50 ms", "among all p50 ms", "ratio"]);
    for one in compared {
        table.add_row([
            one.what.to_owned(),
            one.rows.to_string(),
            format!("{:.3}", one.alone.percentile_ms(50)),
            format!("{:.3}", one.among_all.percentile_ms(50)),
            format!("{:.2}", one.ratio()),
        ]);
    }
    table
}
