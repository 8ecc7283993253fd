//! Measures `POST /v1/agent/connect/authorize`: the decision in process, and over loopback HTTP on an agent and on a
//! server. `/livez` on the same process is the baseline for the HTTP stack.

use std::{collections::BTreeMap, hint::black_box, net::SocketAddr, time::Duration};

use anyhow::{Context, ensure};
use carrack_authority::{
    access::intention::{
        Action, AuthorizationContext, ClientId, Connection, DefaultPolicy, Effect, Intention, IntentionsBySource,
        Party, Source, authorize,
    },
    id::{Revision, Serial},
    revocation::RevokedIssuers,
    spiffe::{Name, SpiffeId, TrustDomain},
    time::Timestamp,
    x509::signature_cache::SignatureCache,
};
use carrack_tests::{agent::Agent, cluster::Cluster, wait};
use clap::Args;
use comfy_table::Table;
use serde_json::json;
use tokio::time::Instant;

use crate::{
    http_load::{self, Round, request},
    latencies::Latencies,
    namespaces::{self, Comparison, NamespacesArguments},
    process::usage,
};

/// Authorization decisions are timed in batches, because reading the clock costs about a tenth of a decision.
const BATCH_SIZE: u32 = 20;
/// The number of timed batches.
const SAMPLES: usize = 20_000;
const AUTHORIZE: &str = "/v1/agent/connect/authorize";
const LIVE: &str = "/livez";

/// Options of the `authorize` benchmark.
#[derive(Args)]
pub(crate) struct AuthorizeArguments {
    /// Numbers of clients, one round each
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16])]
    clients: Vec<usize>,
    /// Length of each round in seconds
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Number of repetitions of each round
    #[arg(long, default_value_t = 3)]
    repeat: usize,
    #[command(flatten)]
    full: NamespacesArguments,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The result of one round over HTTP.
struct RoundResult {
    role: &'static str,
    path: &'static str,
    round: Round,
    /// CPU time of the process that serves the requests.
    cpu_seconds: f64,
}

/// The latencies of in-process authorization decisions for a service with `sources` intentions.
struct DecisionLatencies {
    sources: usize,
    nanoseconds: Latencies,
}

pub(crate) fn run(arguments: &AuthorizeArguments) -> anyhow::Result<()> {
    let decided = [1, 100, 10_000].map(decide).into_iter().collect::<anyhow::Result<Vec<_>>>()?;

    let cluster = Cluster::form(3);
    let directory = tempfile::tempdir()?;
    let agent = started_agent(&cluster, directory.path())?;
    let setup = Setup::new(&cluster)?;
    let server = cluster.any();
    let targets = [("agent", agent.http, agent.process_id()), ("server", server.http, server.process_id())];

    let runtime = http_load::runtime()?;
    let mut lines = Vec::new();
    for (role, address, process) in targets {
        setup.expect_allowed(role, address)?;
        for clients in arguments.clients.iter().flat_map(|clients| std::iter::repeat_n(*clients, arguments.repeat)) {
            for path in [LIVE, AUTHORIZE] {
                let before = usage(process)?.cpu_seconds;
                let round = runtime.block_on(setup.round(address, path, clients, arguments.seconds))?;
                let cpu_seconds = usage(process)?.cpu_seconds - before;
                lines.push(RoundResult { role, path, round, cpu_seconds });
            }
        }
    }

    let decision = (AUTHORIZE, server.client().with_token(&setup.token), serde_json::from_str(&setup.body)?);
    let compared = namespaces::compare(&cluster, &arguments.full, &decision)?;
    print(arguments.json, &decided, &lines, &compared)
}

/// Starts an agent, and waits until it has joined and is ready.
pub(crate) fn started_agent(cluster: &Cluster, directory: &std::path::Path) -> anyhow::Result<Agent> {
    let created = cluster.any().carrack(&cluster.token, &["token", "agent", "--node", "bench", "--format", "json"]);
    let token = created.expect_json()["Token"].as_str().context("the output has no Token")?.to_owned();

    let mut agent = Agent::new("bench", directory);
    agent.start(Some(&token));
    agent.wait_until_ready();
    Ok(agent)
}

/// The body and the token of the authorize request.
struct Setup {
    body: String,
    token: String,
}

impl Setup {
    /// Creates intentions that allow only `web` to connect to `db`, and a token for `db`.
    fn new(cluster: &Cluster) -> anyhow::Result<Self> {
        let client = cluster.client();
        for (source, action) in [("web", "allow"), ("api", "deny"), ("*", "deny")] {
            let path = format!("/v1/connect/intentions/exact?source={source}&destination=db");
            let put = client.send("PUT", &path, Some(&json!({ "Action": action }))).map_err(anyhow::Error::msg)?;
            ensure!(put.status == 200, "cannot write an intention: {} {}", put.status, put.body);
        }

        let identity = json!({ "ServiceIdentities": [{ "ServiceName": "db" }] });
        let created = client.send("PUT", "/v1/acl/token", Some(&identity)).map_err(anyhow::Error::msg)?.json();
        let token = created["SecretID"].as_str().context("the new token has no SecretID")?.to_owned();
        cluster.wait_until_known(&token);

        let status = cluster.any().status(&cluster.token).map_err(anyhow::Error::msg)?;
        let domain = status["TrustDomain"].as_str().context("the status has no TrustDomain")?;
        let body = json!({
            "Target": "db",
            "ClientCertURI": format!("spiffe://{domain}/ns/default/dc/dc1/svc/web"),
            "ClientCertSerial": "1f:2e:3d:4c:5b:6a:79:88:97:a6:b5:c4:d3:e2:f1:00:01:02:03:04",
        });
        Ok(Self { body: body.to_string(), token })
    }

    fn expect_allowed(&self, role: &str, address: SocketAddr) -> anyhow::Result<()> {
        let client = carrack_tests::http::Http::new(address).with_token(&self.token);
        let body = serde_json::from_str(&self.body)?;
        let allowed = wait::until(&format!("the {role} to respond to an authorize request"), || {
            let response = client.send("POST", AUTHORIZE, Some(&body))?;
            wait::holds(response.status == 200, || format!("{} {}", response.status, response.body))?;
            Ok(response.json())
        });
        ensure!(allowed["Authorized"] == true, "the {role} denied an allowed connection: {allowed}");
        Ok(())
    }

    async fn round(
        &self,
        address: SocketAddr,
        path: &'static str,
        clients: usize,
        seconds: u64,
    ) -> anyhow::Result<Round> {
        let bytes = match path {
            LIVE => request("GET", LIVE, "", ""),
            path => request("POST", path, &self.token, &self.body),
        };
        http_load::round(&[address], clients, Duration::from_secs(seconds), move |_, _| bytes.clone()).await
    }
}

/// Times authorization decisions in this process, on the intention data structure that an agent caches.
fn decide(sources: usize) -> anyhow::Result<DecisionLatencies> {
    let target = Name::parse("target", "db")?;
    let names = (0..sources).map(|number| Party::parse("source", &format!("web-{number}")));
    let rows = names.map(|name| Ok(allow(name?, Party::Service(target.clone()))));
    let rows = IntentionsBySource::new(rows.collect::<anyhow::Result<Vec<Intention>>>()?);

    let trust_domain: TrustDomain = "bench.carrack".parse()?;
    let source = Name::parse("source", &format!("web-{}", sources / 2))?;
    let client =
        ClientId::Local(SpiffeId::service(trust_domain.clone(), Name::parse("datacenter", "dc1")?, source.clone()));
    let connection = Connection {
        target: (&target).into(),
        client: &client,
        serial: Some(Serial([7; 20])),
        certificate: None,
        request: None,
    };
    let default = DefaultPolicy::Acl(Action::Deny);
    let context = AuthorizationContext {
        trust_domain: &trust_domain,
        default,
        revocation: None,
        revoked_issuers: &RevokedIssuers::default(),
        revoked_keys: &BTreeMap::new(),
        requires_known_issuer: false,
        deleted_namespace: None,
        roots: &[],
        issuers: &[],
        signatures: &SignatureCache::default(),
        now: Timestamp(1_800_000_000_000),
    };

    let decide = || {
        authorize(
            black_box(&rows).matching(black_box(&Source::from(&source))),
            black_box(&connection),
            black_box(&context),
        )
    };
    ensure!(decide().is_allowed, "expected the decision to allow the connection, but it denied it");

    let sample = |_| {
        let started = Instant::now();
        for _ in 0..BATCH_SIZE {
            black_box(decide());
        }
        started.elapsed() / BATCH_SIZE
    };
    Ok(DecisionLatencies { sources, nanoseconds: Latencies::new((0..SAMPLES).map(sample).collect()) })
}

fn allow(source: Party, destination: Party) -> Intention {
    Intention {
        destination,
        source,
        effect: Effect::Action(Action::Allow),
        jwt: None,
        description: String::new(),
        meta: BTreeMap::new(),
        legacy_id: None,
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        created: Revision(1),
        modified: Revision(1),
    }
}

impl DecisionLatencies {
    fn nanoseconds(&self, percent: usize) -> f64 {
        self.nanoseconds.percentile_ms(percent) * 1e6
    }
}

impl RoundResult {
    #[expect(clippy::cast_precision_loss, reason = "an approximate figure is enough")]
    fn cpu_us(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.round.latencies.count().max(1) as f64
    }

    fn to_json(&self) -> serde_json::Value {
        json!({
            "who": self.role,
            "path": self.path,
            "clients": self.round.clients,
            "per_second": self.round.rate(),
            "p50_ms": self.round.latencies.percentile_ms(50),
            "p99_ms": self.round.latencies.percentile_ms(99),
            "cpu_us": self.cpu_us(),
            "refused": self.round.refused.0,
            "first_refusal": self.round.refused.1,
        })
    }

    fn to_row(&self, limit: &Self) -> Vec<String> {
        vec![
            self.role.into(),
            self.path.into(),
            self.round.clients.to_string(),
            format!("{:.0}", self.round.rate()),
            format!("{:.2}", self.round.rate() / limit.round.rate()),
            format!("{:.3}", self.round.latencies.percentile_ms(50)),
            format!("{:.3}", self.round.latencies.percentile_ms(99)),
            format!("{:.1}", self.cpu_us()),
            self.round.refused.0.to_string(),
        ]
    }
}

#[expect(clippy::print_stdout, reason = "the result of a command")]
fn print(
    as_json: bool,
    decided: &[DecisionLatencies],
    lines: &[RoundResult],
    compared: &[Comparison],
) -> anyhow::Result<()> {
    if as_json {
        let decided = decided
            .iter()
            .map(|one| json!({ "sources": one.sources, "p50_ns": one.nanoseconds(50), "p99_ns": one.nanoseconds(99) }));
        let figures = json!({
            "decisions": decided.collect::<Vec<_>>(),
            "rounds": lines.iter().map(RoundResult::to_json).collect::<Vec<_>>(),
            "namespaces": compared.iter().map(Comparison::to_json).collect::<Vec<_>>(),
        });
        println!("{}", serde_json::to_string_pretty(&figures)?);
        return Ok(());
    }

    println!("in-process decision, by number of sources of the destination:");
    for one in decided {
        println!("  {:>6} sources  p50 {:.0} ns, p99 {:.0} ns", one.sources, one.nanoseconds(50), one.nanoseconds(99));
    }

    let mut table = Table::new();
    table.set_header(["target", "path", "clients", "/s", "/ limit", "p50 ms", "p99 ms", "CPU us", "refused"]);
    for pair in lines.chunks(2) {
        for line in pair {
            table.add_row(line.to_row(&pair[0]));
        }
    }
    println!("\n{table}");
    if !compared.is_empty() {
        println!("\n{}", namespaces::table(compared));
    }
    Ok(())
}
