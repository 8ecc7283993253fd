//! Measures a root rotation through the routes that carrack and Consul share. Each leaf has a client that watches it
//! with blocking queries, because Consul renews only such leaves.

use std::time::Duration;

use anyhow::{Context, Error, ensure};
use carrack_tests::{
    http::{Http, runtime},
    openssl::expect_openssl,
    wait,
};
use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::Deployment;
use crate::{
    issuing::{CLIENTS, new_service},
    process::cpu_seconds,
};

const CONFIGURATION: &str = "/v1/connect/ca/configuration";
/// The time for all clients to send their first blocking query.
const SETTLE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(1800);

/// Returns a leaf's serial number and its index.
async fn read_leaf(server: &Http, service: &str, index: &str) -> anyhow::Result<(Value, String)> {
    let path = format!("/v1/agent/connect/ca/leaf/{service}?index={index}&wait=15s");
    let response = server.send_async("GET", &path, None).await.map_err(Error::msg)?;
    ensure!(response.status == 200, "{path}: {} {}", response.status, response.body);
    let index = response.header("x-consul-index").context("a leaf has no index")?.into();
    Ok((response.json()["SerialNumber"].take(), index))
}

pub(super) fn measure(deployment: &Deployment, leaves: usize, add: &mut dyn FnMut(&str, f64)) -> anyhow::Result<()> {
    let servers =
        deployment.rotation_clients.as_ref().context("--rotation measures only carrack and Consul; use --only")?;

    let mut configuration = servers[0].read(CONFIGURATION).map_err(Error::msg)?;
    // A new key makes both products rotate their root.
    configuration["Config"]["PrivateKey"] =
        expect_openssl(&["ecparam", "-name", "prime256v1", "-genkey", "-noout"]).into();

    runtime().block_on(async {
        let first = stream::iter(servers.iter().cycle().take(leaves)).map(async |server| {
            let service = new_service();
            read_leaf(server, &service, "0").await.map(|leaf| (server, service, leaf))
        });
        let first: Vec<_> = first.buffer_unordered(CLIENTS).try_collect().await?;

        let watches = try_join_all(first.into_iter().map(async |(server, service, (serial, mut index))| {
            loop {
                match read_leaf(server, &service, &index).await? {
                    (found, next) if found == serial => index = next,
                    _ => return anyhow::Ok(()),
                }
            }
        }));

        let rotation = async {
            sleep(SETTLE).await;
            let start = (wait::now(), cpu_seconds(&deployment.processes)?);
            let response =
                servers[0].send_async("PUT", CONFIGURATION, Some(&configuration)).await.map_err(Error::msg)?;
            ensure!(response.status == 200, "{CONFIGURATION}: {} {}", response.status, response.body);
            Ok(start)
        };

        let (_, (started, cpu_before)) = timeout(TIMEOUT, futures::future::try_join(watches, rotation)).await??;
        add("every client has a new certificate, s", started.elapsed().as_secs_f64());
        add("CPU per certificate, µs", (cpu_seconds(&deployment.processes)? - cpu_before) * 1e6 / leaves as f64);
        Ok(())
    })
}
