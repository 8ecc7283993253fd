//! The soak test's load. Each activity adds records under new names, and then deletes them or lets them expire.

use std::{fs, thread, time::Duration};

use anyhow::{Error, ensure};
use carrack_tests::{
    acme::AcmeClient,
    csr::{self, CsrKey, San},
    http::{Http, runtime},
    renewal::Renewal,
    wait,
};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::datacenter::{AUTH_METHOD, DNS_NAME, Datacenter, SERVICE, TTL, start_subscribing_agent};
use crate::issuing::{new_service, put, text};

/// How long a round keeps its records before it deletes them. It exceeds the interval between samples.
const HOLD: Duration = Duration::from_secs(5);
const CERTIFICATES_PER_LOGIN: usize = 50;
const CONCURRENT_REQUESTS_MAX: usize = 25;
const INSTANCES_PER_ROUND: usize = 5;
const ACCOUNTS_PER_CREDENTIAL: usize = 3;

/// One kind of churn, which repeats on its own thread.
pub(super) struct Activity {
    pub(super) name: &'static str,
    pub(super) period: Duration,
    pub(super) run_round: fn(&Datacenter, u32) -> anyhow::Result<()>,
    /// The tables that must grow and shrink as a result.
    pub(super) tables: &'static [&'static str],
}

/// No period divides [`TTL`]. Otherwise each new record would replace an expiring one, and the count would not change.
///
/// The certificates of agents and ACME accounts last an hour, so they accumulate in a default run. At these rates, they
/// add 5 % to the table `certificates` in 20 minutes, which is half of the allowed growth.
pub(super) static ACTIVITIES: [Activity; 6] = [
    Activity {
        name: "logins",
        period: Duration::from_millis(900),
        run_round: churn_login,
        tables: &["logins", "tokens", "certificates"],
    },
    Activity {
        name: "revocations",
        period: Duration::from_secs(7),
        run_round: churn_revocation,
        tables: &["revocations", "token_tombstones"],
    },
    Activity {
        name: "agents",
        period: Duration::from_secs(19),
        run_round: churn_agent,
        tables: &["agents", "crl_subscribers"],
    },
    Activity {
        name: "programs",
        period: Duration::from_secs(11),
        run_round: churn_program,
        tables: &["programs", "crl_subscribers_without_agent"],
    },
    Activity {
        name: "services",
        period: Duration::from_secs(9),
        run_round: churn_service,
        tables: &["instances", "intentions"],
    },
    Activity {
        name: "ACME accounts",
        period: Duration::from_secs(23),
        run_round: churn_acme,
        tables: &["acme_credentials", "acme_accounts", "acme_order_bytes"],
    },
];

/// A workload logs in, obtains certificates, and presents its token to the agent. Every second one logs out.
fn churn_login(datacenter: &Datacenter, round: u32) -> anyhow::Result<()> {
    let service = new_service();
    let bearer = datacenter.platform.token(json!({ "sub": service, "name": service }));
    let login = json!({ "AuthMethod": AUTH_METHOD, "BearerToken": bearer });
    let anonymous = datacenter.operator(round).with_token("");
    let secret = text(&send(&anonymous, "POST", "/v1/acl/login", Some(&login))?, "/SecretID")?;

    let workload = anonymous.with_token(&secret);
    let requests = stream::iter(0..CERTIFICATES_PER_LOGIN).map(|_| issue(datacenter, &workload, &service));
    runtime().block_on(requests.buffer_unordered(CONCURRENT_REQUESTS_MAX).try_collect::<Vec<_>>())?;
    send(&datacenter.agent_client.with_token(&secret), "GET", "/v1/agent/services", None)?;

    if round.is_multiple_of(2) {
        send(&workload, "POST", "/v1/acl/logout", None)?;
    }
    Ok(())
}

/// An operator revokes a certificate, and deletes the global token that obtained it.
fn churn_revocation(datacenter: &Datacenter, round: u32) -> anyhow::Result<()> {
    let operator = datacenter.operator(round);
    let service = new_service();
    let request = json!({ "ServiceIdentities": [{ "ServiceName": service }], "ExpirationTTL": TTL });
    let token = put(operator, "/v1/acl/token", &request)?;

    let workload = operator.with_token(&text(&token, "/SecretID")?);
    let serial = runtime().block_on(issue(datacenter, &workload, &service))?;

    put(operator, "/v1/carrack/revocation", &json!({ "SerialNumber": serial }))?;
    delete(operator, &format!("/v1/acl/token/{}", text(&token, "/AccessorID")?))
}

/// An agent joins with a CRL subscriber and instances. It then stops or is killed, and an operator removes it.
fn churn_agent(datacenter: &Datacenter, round: u32) -> anyhow::Result<()> {
    let node = format!("host-{round}");
    let directory = tempfile::tempdir()?;
    let mut agent = start_subscribing_agent(&datacenter.cluster, &node, directory.path())?;
    register_instances(&agent.client().with_token(&datacenter.cluster.token), SERVICE)?;
    thread::sleep(HOLD);

    if round.is_multiple_of(2) {
        ensure!(agent.stop(), "{node} did not stop cleanly:\n{}", agent.log());
    } else {
        agent.kill();
    }
    delete(datacenter.operator(round), &format!("/v1/carrack/agents/{node}"))
}

/// A CRL subscriber without an agent starts, and is killed on drop. Its records expire with its certificate.
fn churn_program(datacenter: &Datacenter, _round: u32) -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let files = directory.path().join("files");
    let program = Renewal::start(&datacenter.cluster, &new_service(), &files, &["--crl", "--ttl", TTL]);

    wait::until("the program to write the CRLs", || fs::metadata(files.join("crl.pem")).map_err(|_| program.log()));
    thread::sleep(HOLD);
    Ok(())
}

/// A service gets an intention, and instances on the long-running agent. Both are then deleted.
fn churn_service(datacenter: &Datacenter, round: u32) -> anyhow::Result<()> {
    let service = new_service();
    let intention = format!("/v1/connect/intentions/exact?source={SERVICE}&destination={service}");
    put(datacenter.operator(round), &intention, &json!({ "Action": "allow" }))?;
    let instances = register_instances(&datacenter.agent_client, &service)?;
    thread::sleep(HOLD);

    for id in instances {
        send(&datacenter.agent_client, "PUT", &format!("/v1/agent/service/deregister/{id}"), None)?;
    }
    delete(datacenter.operator(round), &intention)
}

/// Several accounts register with a new credential, and each abandons an order. The last one also obtains a
/// certificate. An operator then deletes the credential.
fn churn_acme(datacenter: &Datacenter, round: u32) -> anyhow::Result<()> {
    let operator = datacenter.operator(round);
    let credential = put(operator, "/v1/carrack/acme/credential", &json!({ "Service": SERVICE }))?;

    let mut client = AcmeClient::new(&datacenter.cluster.servers);
    for _ in 0..ACCOUNTS_PER_CREDENTIAL {
        client.register(&credential);
        let order = client.order(DNS_NAME, json!({}));
        ensure!(order.status == 201, "cannot create an ACME order: {} {}", order.status, order.body);
    }
    client.obtain(DNS_NAME, &CsrKey::generate(), json!({}));
    thread::sleep(HOLD);

    delete(operator, &format!("/v1/carrack/acme/credential/{}", text(&credential, "/KeyID")?))
}

/// Returns the IDs of the new instances.
fn register_instances(agent: &Http, service: &str) -> anyhow::Result<Vec<String>> {
    let register = |number| {
        let id = format!("{service}-{number}");
        put(agent, "/v1/agent/service/register", &json!({ "ID": id, "Name": service }))?;
        Ok(id)
    };
    (0..INSTANCES_PER_ROUND).map(register).collect()
}

/// Obtains a short-lived certificate for a new key, and returns its serial number.
async fn issue(datacenter: &Datacenter, client: &Http, service: &str) -> anyhow::Result<String> {
    let id = format!("spiffe://{}/ns/default/dc/dc1/svc/{service}", datacenter.trust_domain);
    let request = json!({ "Csr": csr::pem(&CsrKey::generate().request(&[San::Uri(&id)])), "TTL": TTL });

    text(&send_async(client, "PUT", "/v1/carrack/sign", Some(&request)).await?, "/SerialNumber")
}

fn delete(client: &Http, path: &str) -> anyhow::Result<()> {
    send(client, "DELETE", path, None).map(drop)
}

fn send(client: &Http, method: &str, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
    runtime().block_on(send_async(client, method, path, body))
}

async fn send_async(client: &Http, method: &str, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
    let response = client.send_async(method, path, body).await.map_err(Error::msg)?;
    ensure!(response.status == 200, "{method} {path}: {} {}", response.status, response.body);
    Ok(if response.body.is_empty() { Value::Null } else { response.json() })
}
