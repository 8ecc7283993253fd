//! Measures `POST /v1/acl/login` on one server, with a `jwt` and a `kubernetes` auth method. Each `kubernetes` login
//! makes two requests to a mock API server in this process. Every login commits a token to the Raft log before the
//! server responds.

use std::time::Duration;

use anyhow::ensure;
use carrack_tests::{cluster::Cluster, kubernetes::Kubernetes, platform::Platform};
use clap::Args;
use comfy_table::Table;
use serde_json::{Value, json};

use crate::{
    http_load::{self, Round, request},
    process::usage,
};

const LOGIN: &str = "/v1/acl/login";

/// Options of the `logins` benchmark.
#[derive(Args)]
pub(crate) struct LoginsArguments {
    /// Number of clients, each with one connection and its own workload JWT
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Length of each round in seconds
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Number of rounds for each type of auth method
    #[arg(long, default_value_t = 3)]
    repeat: usize,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The result of one round.
struct RoundResult {
    kind: &'static str,
    round: Round,
    /// CPU time of the server.
    cpu_seconds: f64,
}

pub(crate) fn run(arguments: &LoginsArguments) -> anyhow::Result<()> {
    let cluster = Cluster::form(1);
    let platforms = [("jwt", jwt(arguments.clients)), ("kubernetes", kubernetes(arguments.clients))];
    let runtime = http_load::runtime()?;

    let server = cluster.any();
    let mut lines = Vec::new();
    for number in 0..arguments.repeat {
        for (kind, platform) in &platforms {
            // Each round uses a new auth method, because the number of login tokens per method is limited.
            let name = format!("{kind}-{number}");
            platform.configure(&cluster, &name)?;
            let requests = platform.jwts.iter().map(|bearer| {
                request("POST", LOGIN, "", &json!({ "AuthMethod": name, "BearerToken": bearer }).to_string())
            });
            let requests: Vec<Vec<u8>> = requests.collect();

            let before = usage(server.process_id())?.cpu_seconds;
            let length = Duration::from_secs(arguments.seconds);
            let addresses = [server.http];
            let clients = arguments.clients;
            let round = http_load::round(&addresses, clients, length, move |client, _| requests[client].clone());
            let round = runtime.block_on(round)?;
            let cpu_seconds = usage(server.process_id())?.cpu_seconds - before;
            lines.push(RoundResult { kind, round, cpu_seconds });
        }
    }

    print(arguments.json, &lines)
}

/// An identity provider's auth method, and the JWT that the provider has signed for each client.
struct IdentityProvider {
    /// An auth method without its name.
    method: Value,
    bind_name: &'static str,
    jwts: Vec<String>,
    /// Keeps the mock API server running.
    _kubernetes: Option<Kubernetes>,
}

fn jwt(clients: usize) -> IdentityProvider {
    let platform = Platform::new();
    let jwts = (0..clients).map(|client| platform.token(json!({ "name": format!("web-{client}") }))).collect();
    let method = platform.method("", &["name"]);
    IdentityProvider { method, bind_name: "${value.name}", jwts, _kubernetes: None }
}

fn kubernetes(clients: usize) -> IdentityProvider {
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let jwts = (0..clients).map(|client| {
        let name = format!("web-{client}");
        kubernetes.create_account("shop", &name);
        kubernetes.token("shop", &name, &[])
    });
    let jwts = jwts.collect();

    let config =
        json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer });
    let method = json!({ "Type": "kubernetes", "Config": config });
    IdentityProvider { method, bind_name: "${serviceaccount.name}", jwts, _kubernetes: Some(kubernetes) }
}

impl IdentityProvider {
    /// Creates an auth method with this name, and a binding rule that maps each workload to the service of the same
    /// name.
    fn configure(&self, cluster: &Cluster, name: &str) -> anyhow::Result<()> {
        let mut method = self.method.clone();
        method["Name"] = json!(name);
        let rule = json!({ "AuthMethod": name, "BindType": "service", "BindName": self.bind_name });

        let client = cluster.client();
        for (path, body) in [("/v1/acl/auth-method", method), ("/v1/acl/binding-rule", rule)] {
            let put = client.send("PUT", path, Some(&body)).map_err(anyhow::Error::msg)?;
            ensure!(put.status == 200, "{path}: {} {}", put.status, put.body);
        }
        Ok(())
    }
}

/// Returns the logins per second over all rounds of one auth method type.
fn rate(lines: &[RoundResult], kind: &str) -> f64 {
    let of_kind = || lines.iter().filter(|line| line.kind == kind);
    #[expect(clippy::cast_precision_loss, reason = "an approximate rate is enough")]
    let logins = of_kind().map(|line| line.round.latencies.count()).sum::<usize>() as f64;
    logins / of_kind().map(|line| line.round.seconds).sum::<f64>()
}

impl RoundResult {
    #[expect(clippy::cast_precision_loss, reason = "an approximate figure is enough")]
    fn cpu_us(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.round.latencies.count().max(1) as f64
    }

    fn to_json(&self) -> Value {
        json!({
            "method": self.kind,
            "clients": self.round.clients,
            "per_second": self.round.rate(),
            "p50_ms": self.round.latencies.percentile_ms(50),
            "p99_ms": self.round.latencies.percentile_ms(99),
            "cpu_us": self.cpu_us(),
            "refused": self.round.refused.0,
            "first_refusal": self.round.refused.1,
        })
    }

    fn to_row(&self) -> Vec<String> {
        vec![
            self.kind.into(),
            self.round.clients.to_string(),
            format!("{:.0}", self.round.rate()),
            format!("{:.2}", self.round.latencies.percentile_ms(50)),
            format!("{:.2}", self.round.latencies.percentile_ms(99)),
            format!("{:.0}", self.cpu_us()),
            self.round.refused.0.to_string(),
        ]
    }
}

#[expect(clippy::print_stdout, reason = "the result of a command")]
fn print(as_json: bool, lines: &[RoundResult]) -> anyhow::Result<()> {
    let ratio = rate(lines, "kubernetes") / rate(lines, "jwt");
    if as_json {
        let rounds: Vec<Value> = lines.iter().map(RoundResult::to_json).collect();
        println!("{}", serde_json::to_string_pretty(&json!({ "rounds": rounds, "kubernetes_to_jwt": ratio }))?);
        return Ok(());
    }

    let mut table = Table::new();
    table.set_header(["method", "clients", "/s", "p50 ms", "p99 ms", "CPU us", "refused"]);
    for line in lines {
        table.add_row(line.to_row());
    }
    println!("{table}\nkubernetes / jwt: {ratio:.2}");
    if let Some(refusal) = lines.iter().find_map(|line| line.round.refused.1.as_ref()) {
        println!("the first refusal: {refusal}");
    }
    Ok(())
}
