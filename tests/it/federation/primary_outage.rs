//! A secondary datacenter while the primary is down: its issuers age and expire, and it recovers without an operator.
//! The servers run in this process, on clocks that the test controls.

use std::{sync::Arc, time::Duration};

use carrack_agent_api::agent::{Agent, AgentOptions, AgentPorts};
use carrack_authority::{federation::Table, issuance::issuer::IssuerPhase, time::Timestamp};
use carrack_startup::StartMode;
use carrack_tests::{
    http::{Http, HttpResponse},
    in_process::{Datacenter, SkewedClock, until},
    ports::free_address,
    tokens,
};
use serde_json::{Value, json};
use tempfile::TempDir;

const DAY: i64 = 86_400;
const LEAF: &str = "/v1/agent/connect/ca/leaf/web";

async fn send(client: &Http, method: &str, path: &str) -> anyhow::Result<HttpResponse> {
    client.send_async(method, path, None).await.map_err(anyhow::Error::msg)
}

/// Bootstraps ACLs in the primary and waits for the token to replicate. Returns a client of the secondary that uses it.
async fn bootstrap_acls(primary: &Datacenter, secondary: &Datacenter) -> anyhow::Result<Http> {
    let created = send(&primary.nodes[0].client(), "PUT", "/v1/acl/bootstrap").await?.json();

    let replica = &secondary.nodes[0].running().context().replica;
    until("the secondary knows the token", || replica.state().state.access().acl().token_count() == 1).await?;
    Ok(secondary.nodes[0].client().with_token(tokens::secret(&created)))
}

/// Restarts every server with its clock set `day` days ahead of real time.
async fn restart_on_day(datacenter: &mut Datacenter, day: i64) -> anyhow::Result<()> {
    for node in &mut datacenter.nodes {
        node.stop().await;
        node.clock.set_ahead(day * DAY);
    }

    for node in &mut datacenter.nodes {
        node.start(StartMode::Restart).await?;
    }
    datacenter.leader().await.map(drop)
}

fn all_have_issuers(datacenter: &Datacenter) -> bool {
    datacenter.nodes.iter().all(|node| node.running().context().issuance.service.issuer().is_some())
}

/// Waits until the secondary's request to the primary for a new issuer has failed. Returns the status fields `Problems`
/// and `Secondary`.
async fn problems(datacenter: &Datacenter, client: &Http) -> anyhow::Result<(String, Value)> {
    let context = datacenter.nodes[0].running().context();
    until("an issuer request to the primary has failed", || {
        context.federation.secondary.borrow().as_ref().is_some_and(|view| !view.unsigned.is_empty())
    })
    .await?;

    let status = send(client, "GET", "/v1/carrack/status").await?.json();
    Ok((status["Problems"].to_string(), status["Secondary"].clone()))
}

#[tokio::test(flavor = "multi_thread")]
async fn issuers_that_expire_while_the_primary_is_down_are_reported_and_replaced_when_it_returns() -> anyhow::Result<()>
{
    let mut primary = Datacenter::form(1).await?;
    let mut secondary = Datacenter::form_secondary(1, "dc2", &[], &primary).await?;
    let client = bootstrap_acls(&primary, &secondary).await?;
    let issuer = secondary.nodes[0].running().context().issuance.service.issuer();
    primary.nodes[0].stop().await;

    // Day 300: the issuer is overdue for renewal, but still valid.
    restart_on_day(&mut secondary, 300).await?;
    until("the secondary has a valid issuer", || all_have_issuers(&secondary)).await?;
    assert_eq!(secondary.nodes[0].running().context().issuance.service.issuer(), issuer);
    let leaf = send(&client, "GET", LEAF).await?;
    assert_eq!(leaf.status, 200, "{}", leaf.body);

    let (message, secondary_status) = problems(&secondary, &client).await?;
    assert!(
        message.contains(
            "has not signed an issuer (intermediate CA) certificate for server a: datacenter `dc1` cannot be reached"
        ),
        "{message}"
    );
    assert!(
        message.contains("(issuer) of server ")
            && message.contains("`carrack federation show` to see why it did not")
            && message.contains("more than 80 % of its lifetime has passed"),
        "{message}"
    );
    assert_eq!(secondary_status["UnsignedIssuers"][0]["NodeName"], "a", "{secondary_status}");
    let seconds_left = secondary_status["IssuesForSeconds"].as_i64().expect("IssuesForSeconds is not a number");
    assert!((63 * DAY..=65 * DAY).contains(&seconds_left), "{secondary_status}");

    until("the metric counts one unsigned issuer", || {
        let metrics = secondary.nodes[0].running().context().metrics.encode(Timestamp::EPOCH);
        metrics.is_ok_and(|text| text.contains("carrack_federation_unsigned_issuers 1"))
    })
    .await?;

    // Day 400: the issuer has expired.
    restart_on_day(&mut secondary, 400).await?;
    until("the secondary has no valid issuer", || !all_have_issuers(&secondary)).await?;
    let refused = send(&client, "GET", "/v1/agent/connect/ca/leaf/other").await?;
    assert_eq!(refused.status, 503, "{}", refused.body);
    let reason = "no valid issuer under the active root, and only the primary datacenter `dc1` can sign a new issuer";
    assert!(refused.body.contains(reason), "{}", refused.body);

    let ready = send(&client, "GET", "/readyz").await?;
    assert_eq!(ready.status, 503);
    assert!(ready.body.contains(reason), "{}", ready.body);

    let (message, secondary_status) = problems(&secondary, &client).await?;
    assert!(message.contains("datacenter `dc1` cannot be reached"), "{message}");
    assert_eq!(
        (secondary_status["IssuesUntil"].is_null(), &secondary_status["IssuesForSeconds"]),
        (true, &Value::from(0))
    );

    // The primary restarts, and the secondary recovers without an operator.
    primary.nodes[0].clock.set_ahead(400 * DAY);
    primary.nodes[0].start(StartMode::Restart).await?;
    until("the secondary has a new issuer", || all_have_issuers(&secondary)).await?;
    let leaf = send(&client, "GET", "/v1/agent/connect/ca/leaf/other").await?;
    assert_eq!(leaf.status, 200, "{}", leaf.body);

    let context = secondary.nodes[0].running().context();
    until("the issuer request is no longer reported as failed", || {
        context.federation.secondary.borrow().as_ref().is_some_and(|view| view.unsigned.is_empty())
    })
    .await?;
    let status = send(&client, "GET", "/v1/carrack/status").await?.json();
    assert_eq!(status["Secondary"]["UnsignedIssuers"], Value::Array(Vec::new()), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secondary_past_token_staleness_max_accepts_only_local_tokens() -> anyhow::Result<()> {
    let mut primary = Datacenter::form(1).await?;
    let settings = [("acl.token_staleness_max", "24h")];
    let mut secondary = Datacenter::form_secondary(1, "dc2", &settings, &primary).await?;
    let global = bootstrap_acls(&primary, &secondary).await?;

    let identity = json!({ "Local": true, "ServiceIdentities": [{ "ServiceName": "web" }] });
    let local = global.send_async("PUT", "/v1/acl/token", Some(&identity)).await.map_err(anyhow::Error::msg)?;
    assert_eq!(local.status, 200, "{}", local.body);
    let local = global.with_token(local.json()["SecretID"].as_str().expect("the token has no SecretID"));

    let status = send(&global, "GET", "/v1/carrack/status").await?.json();
    assert_eq!(status["Secondary"]["TokenStalenessMax"], "24h", "{status}");
    primary.nodes[0].stop().await;

    restart_on_day(&mut secondary, 2).await?;
    until("the secondary has a valid issuer", || all_have_issuers(&secondary)).await?;

    for path in ["/v1/agent/connect/ca/leaf/api", "/v1/acl/token/self", "/v1/carrack/status"] {
        let refused = send(&global, "GET", path).await?;
        assert_eq!(refused.status, 403, "{path}: {}", refused.body);
        assert!(refused.body.contains("acl.token_staleness_max"), "{}", refused.body);
    }
    let leaf = send(&local, "GET", LEAF).await?;
    assert_eq!(leaf.status, 200, "{}", leaf.body);

    primary.nodes[0].clock.set_ahead(2 * DAY);
    primary.nodes[0].start(StartMode::Restart).await?;
    let replica = &secondary.nodes[0].running().context().replica;
    let now = replica.cluster_time();
    until("token replication has resumed", || {
        replica.state().state.federation().replication_progress(Table::Tokens).last_contact >= now
    })
    .await?;

    let leaf = send(&global, "GET", "/v1/agent/connect/ca/leaf/api").await?;
    assert_eq!(leaf.status, 200, "{}", leaf.body);
    Ok(())
}

/// Requests a leaf, expects HTTP 503, and returns the response body and the error code.
async fn refusal(client: &Http, service: &str) -> anyhow::Result<(String, String)> {
    let refused = send(client, "GET", &format!("/v1/agent/connect/ca/leaf/{service}")).await?;
    assert_eq!(refused.status, 503, "{}", refused.body);
    let code = refused.header("x-carrack-error-code").unwrap_or_default().to_owned();
    Ok((refused.body, code))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secondary_past_halt_staleness_max_stops_issuing_until_it_reaches_the_primary() -> anyhow::Result<()> {
    const NO_CONTACT: &str =
        "this datacenter has had no contact with the primary `dc1` for longer than ca.halt_staleness_max (24h)";
    let mut primary = Datacenter::form(1).await?;
    let settings = [("ca.halt_staleness_max", "24h")];
    let mut secondary = Datacenter::form_secondary(1, "dc2", &settings, &primary).await?;
    let client = bootstrap_acls(&primary, &secondary).await?;

    let clock = SkewedClock::default();
    let (agent, workload, _directory) = agent(&secondary, &client, &clock).await?;
    let workload = workload.with_token(client.token().expect("the client has no token"));
    let cached = wait_for_leaf(&workload, "web").await?;

    let status = send(&client, "GET", "/v1/carrack/status").await?.json();
    assert_eq!(status["Secondary"]["HaltStalenessMax"], "24h", "{status}");
    let seconds_left = status["Secondary"]["IssuesForSeconds"].as_i64().expect("IssuesForSeconds is not a number");
    assert!(
        (DAY - 600..=DAY).contains(&seconds_left),
        "expected ca.halt_staleness_max to limit IssuesForSeconds: {status}"
    );
    primary.nodes[0].stop().await;

    // Stop the server before the agent's clock advances, or the agent could still renew its certificate.
    secondary.nodes[0].stop().await;
    clock.set_ahead(2 * DAY);
    restart_on_day(&mut secondary, 2).await?;
    until("the secondary has a valid issuer", || all_have_issuers(&secondary)).await?;

    let (message, code) = refusal(&client, "api").await?;
    assert!(message.starts_with(NO_CONTACT) && message.contains("may have halted issuing"), "{message}");
    assert_eq!(code, "halt_unknown");

    let ready = send(&client, "GET", "/readyz").await?;
    assert_eq!((ready.status, ready.body.contains(NO_CONTACT)), (503, true), "{}", ready.body);

    let status = send(&client, "GET", "/v1/carrack/status").await?.json();
    assert!(status["Problems"].to_string().contains(NO_CONTACT), "{status}");
    assert_eq!((&status["Halted"], &status["Secondary"]["HaltUnknown"]), (&Value::from(false), &Value::from(true)));
    let status = send(&client, "GET", "/v1/carrack/ca").await?.json();
    assert!(status["HaltUnknown"].as_str().is_some_and(|reason| reason.starts_with(NO_CONTACT)), "{status}");

    let metrics = secondary.nodes[0].running().context().metrics.encode(Timestamp::EPOCH)?;
    assert!(metrics.contains(r#"carrack_issuance_rejections_total{reason="halt_unknown"}"#), "{metrics}");

    // The secondary's agent keeps serving its cached leaf, and reports why it cannot get a new one.
    assert_eq!(wait_for_leaf(&workload, "web").await?["SerialNumber"], cached["SerialNumber"]);
    let (message, code) = refusal(&workload, "api").await?;
    assert!(message.starts_with(NO_CONTACT), "{message}");
    assert_eq!(code, "halt_unknown");

    primary.nodes[0].clock.set_ahead(2 * DAY);
    primary.nodes[0].start(StartMode::Restart).await?;
    wait_for_leaf(&client, "api").await?;
    wait_for_leaf(&workload, "api").await?;

    let status = send(&client, "GET", "/v1/carrack/status").await?.json();
    assert_eq!(status["Secondary"]["HaltUnknown"], Value::from(false));

    agent.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_halt_in_the_primary_stops_issuance_in_a_secondary_until_it_is_lifted() -> anyhow::Result<()> {
    let primary = Datacenter::form(1).await?;
    let secondary = Datacenter::form_secondary(1, "dc2", &[], &primary).await?;
    let client = bootstrap_acls(&primary, &secondary).await?;
    wait_for_leaf(&client, "web").await?;
    let in_primary = primary.nodes[0].client().with_token(client.token().expect("the client has no token"));
    let replica = &secondary.nodes[0].running().context().replica;

    for halted in [true, false] {
        let set = send_body(&in_primary, "PUT", "/v1/carrack/halt", &json!({ "Halted": halted })).await?;
        assert_eq!(set.status, 200, "{}", set.body);
        until("the secondary has replicated the halt state", || {
            replica.state().state.cluster().is_primary_halted() == halted
        })
        .await?;
        if halted {
            let (message, code) = refusal(&client, "api").await?;
            assert!(message.contains("issuing is halted"), "{message}");
            assert_eq!(code, "halted");
        }
    }

    wait_for_leaf(&client, "api").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_is_renewed_by_the_primary_after_half_of_its_lifetime() -> anyhow::Result<()> {
    let mut primary = Datacenter::form(1).await?;
    let mut secondary = Datacenter::form_secondary(1, "dc2", &[], &primary).await?;
    let issuer = secondary.nodes[0].running().context().issuance.service.issuer();

    // The renewal time is derived from the issuer's key, and lies between 45% and 55% of its one-year lifetime.
    restart_on_day(&mut primary, 160).await?;
    restart_on_day(&mut secondary, 160).await?;
    until("the secondary has a valid issuer", || all_have_issuers(&secondary)).await?;
    assert_eq!(
        secondary.nodes[0].running().context().issuance.service.issuer(),
        issuer,
        "the issuer was renewed too early"
    );

    restart_on_day(&mut primary, 205).await?;
    restart_on_day(&mut secondary, 205).await?;
    let context = secondary.nodes[0].running().context();
    until("the secondary has a renewed issuer", || {
        context.issuance.service.issuer().is_some_and(|renewed| Some(renewed) != issuer)
    })
    .await?;

    let state = context.replica.state().state.clone();
    let live = state.issuance().issuers().filter(|issuer| issuer.phase == IssuerPhase::Live).map(|issuer| issuer.id);
    assert_eq!(live.collect::<Vec<_>>(), context.issuance.service.issuer().into_iter().collect::<Vec<_>>());
    Ok(())
}

/// Starts an agent that joins a single-server datacenter and uses `clock` as its wall clock.
async fn agent(datacenter: &Datacenter, client: &Http, clock: &SkewedClock) -> anyhow::Result<(Agent, Http, TempDir)> {
    let created = send_body(client, "PUT", "/v1/carrack/agent-token", &json!({ "NodeName": "n1" })).await?.json();
    let token = created["Token"].as_str().expect("the response has no join token").parse()?;
    let directory = TempDir::new()?;
    let http = free_address();
    assert_eq!(datacenter.nodes.len(), 1);

    let options = AgentOptions {
        data_dir: directory.path().join("agent"),
        http: Some(http),
        https: None,
        http_connections: None,
        blocking_queries_max: carrack_base::config::agent::BLOCKING_QUERIES_DEFAULT,
        http_names: Vec::new(),
        settings: Vec::new(),
        advertise_address: None,
        check_networks: Default::default(),
        servers: Vec::new(),
        join: Some(token),
    };
    let ports = AgentPorts { wall_clock: Arc::new(clock.clone()), ..AgentPorts::for_host() };
    Ok((Agent::start(options, ports).await?, Http::new(http), directory))
}

async fn send_body(client: &Http, method: &str, path: &str, body: &Value) -> anyhow::Result<HttpResponse> {
    client.send_async(method, path, Some(body)).await.map_err(anyhow::Error::msg)
}

/// Requests a leaf until one is issued, for up to a minute.
async fn wait_for_leaf(client: &Http, service: &str) -> anyhow::Result<Value> {
    let path = format!("/v1/agent/connect/ca/leaf/{service}");
    for _ in 0..600 {
        let response = send(client, "GET", &path).await?;
        if response.status == 200 {
            return Ok(response.json());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    anyhow::bail!("no leaf for {service} within a minute")
}

/// The agent's own certificate expires while its host is suspended, so the server must authenticate the agent by its
/// key.
#[tokio::test(flavor = "multi_thread")]
async fn an_agent_suspended_past_certificate_expiry_serves_no_expired_leaf_and_recovers() -> anyhow::Result<()> {
    let mut datacenter = Datacenter::form(1).await?;
    let created = send(&datacenter.nodes[0].client(), "PUT", "/v1/acl/bootstrap").await?.json();
    let secret = tokens::secret(&created).to_owned();
    let client = datacenter.nodes[0].client().with_token(&secret);

    let clock = SkewedClock::default();
    let (agent, workload, _directory) = agent(&datacenter, &client, &clock).await?;
    let workload = workload.with_token(&secret);
    let before = wait_for_leaf(&workload, "web").await?;

    datacenter.nodes[0].stop().await;
    clock.set_ahead(10 * DAY);

    let refused = async {
        loop {
            let response = send(&workload, "GET", LEAF).await?;
            if response.status == 503 && response.body.contains("this agent has just started or resumed") {
                return anyhow::Ok(());
            }
            assert_ne!(response.status, 200, "the agent served a leaf cached before the suspend: {}", response.body);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), refused).await??;

    restart_on_day(&mut datacenter, 10).await?;
    let after = wait_for_leaf(&workload, "web").await?;
    assert_ne!(before["SerialNumber"], after["SerialNumber"]);
    let valid_after = after["ValidAfter"].as_str().expect("the leaf has no ValidAfter");
    assert!(valid_after > before["ValidBefore"].as_str().expect("the leaf has no ValidBefore"), "{valid_after}");

    agent.stop().await;
    Ok(())
}
