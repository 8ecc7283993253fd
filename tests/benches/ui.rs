//! Measures how long a server takes to respond with each view of the web UI, in a large datacenter of three servers.

use anyhow::{Context, ensure};
use carrack_tests::{cluster::Cluster, http::Http, wait};
use clap::Args;
use serde_json::json;

use crate::{
    backup::{TRUST_DOMAIN, issue_at_least},
    issuing::put,
    latencies::Latencies,
};

const SOURCES_PER_DESTINATION: usize = 100;
const REQUESTS: usize = 20;
/// The web UI paths to time. The searches match nothing, so they scan every certificate. The style sheet is the
/// baseline for HTTP overhead.
const PAGES: [&str; 16] = [
    "assets/ui.css",
    "",
    "trust",
    "rotation",
    "certificates",
    "certificates?service=none",
    "certificates?serial=ffffffffffff",
    "certificates?usage=expiring",
    "intentions",
    "intentions?search=none",
    "intentions?view=matrix",
    "intentions?view=traffic",
    "intentions/explain?source=client-0&destination=service-0",
    "services/details?service=service-0",
    "access",
    "audit",
];

/// The size of the datacenter.
#[derive(Args)]
pub(crate) struct UiArguments {
    /// Minimum number of unexpired certificates
    #[arg(long, default_value_t = 250_000)]
    certificates: usize,
    /// Minimum number of intentions
    #[arg(long, default_value_t = 10_000)]
    intentions: usize,
}

#[expect(clippy::print_stdout, reason = "the result of a command")]
pub(crate) fn run(arguments: &UiArguments) -> anyhow::Result<()> {
    let cluster = Cluster::builder(3).flags(&["--trust-domain", TRUST_DOMAIN]).form();
    let server = cluster.any();
    let intentions = create_intentions(&server.client().with_token(&cluster.token), arguments.intentions)?;
    let certificates = issue_at_least(&cluster, arguments.certificates)?;

    let browser = server.client().with_header("origin", &format!("http://{}", server.http));
    let signed_in =
        browser.post_form("/ui/sign-in", &format!("token={}", cluster.token)).map_err(anyhow::Error::msg)?;
    let cookie =
        signed_in.header("set-cookie").and_then(|header| header.split(';').next()).context("signing in failed")?;
    let browser = browser.with_header("cookie", cookie);

    println!("{certificates} certificates, {intentions} intentions");
    println!("{:40} {:>9} {:>9}", "page", "median ms", "max ms");
    for page in PAGES.map(|page| format!("/ui/{page}")) {
        let request = |_| {
            let started = wait::now();
            let response = browser.send("GET", &page, None).map_err(anyhow::Error::msg)?;
            ensure!(response.status == 200, "{page}: {}", response.body);
            Ok(started.elapsed())
        };
        let times = Latencies::new((0..REQUESTS).map(request).collect::<anyhow::Result<_>>()?);
        println!("{page:40} {:9.1} {:9.1}", times.percentile_ms(50), times.percentile_ms(99));
    }
    Ok(())
}

/// Creates at least `count` intentions, and returns their number.
pub(crate) fn create_intentions(operator: &Http, count: usize) -> anyhow::Result<usize> {
    let destinations = count.div_ceil(SOURCES_PER_DESTINATION);
    for destination in 0..destinations {
        let sources =
            (0..SOURCES_PER_DESTINATION).map(|number| json!({ "Name": format!("client-{number}"), "Action": "allow" }));
        let name = format!("service-{destination}");
        let entry = json!({ "Kind": "service-intentions", "Name": name, "Sources": Vec::from_iter(sources) });
        put(operator, "/v1/config", &entry)?;
    }
    Ok(destinations * SOURCES_PER_DESTINATION)
}
