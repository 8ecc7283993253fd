//! Compares ML-DSA-65 with P-256, in interleaved runs.

use std::{fs, num::NonZero, sync::Arc, time::Duration};

use carrack_authority::{key::KeyKind, x509::pem};
use carrack_tests::{
    cluster::Cluster,
    leaf::LeafFiles,
    load,
    tls::{Credential, PeerPair},
    wait,
};
use clap::Args;
use serde_json::json;

use crate::{
    figures::Figures,
    http_load,
    issuing::{CLIENTS, Workload},
};

const HANDSHAKES: u32 = 500;
const WARM_UP: Duration = Duration::from_secs(1);
const MEASUREMENT: Duration = Duration::from_secs(4);

#[derive(Args)]
pub(crate) struct PostQuantumArguments {
    /// Number of runs of each combination of key types
    #[arg(long, default_value = "3")]
    runs: NonZero<usize>,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &PostQuantumArguments) -> anyhow::Result<()> {
    let classical = KeyKind::EcP256;
    let post_quantum = KeyKind::MlDsa65;
    let mut figures = Figures::default();
    for _ in 0..arguments.runs.get() {
        for (ca, leaf) in [(classical, classical), (post_quantum, classical), (post_quantum, post_quantum)] {
            measure(ca, leaf, &mut |row, value| figures.add(&format!("{ca} CA, {leaf} leaf"), row, value))?;
        }
    }
    figures.print(arguments.json)
}

fn measure(ca: KeyKind, leaf: KeyKind, add: &mut dyn FnMut(&str, f64)) -> anyhow::Result<()> {
    let bits = ca.consul_bits().to_string();
    let cluster =
        Cluster::builder(3).flags(&["--private-key-type", ca.consul_type(), "--private-key-bits", &bits]).form();
    let directory = tempfile::tempdir()?;
    let files = LeafFiles::generate_with_key_type(&cluster, "bench", leaf.as_str(), directory.path());

    let body = json!({ "Csr": load::csr_with_key(&cluster, "bench", leaf) }).to_string();
    let request = http_load::request("PUT", "/v1/carrack/sign", &cluster.token, &body);
    let addresses = cluster.servers.iter().map(|server| server.http).collect();
    let workload = Workload { addresses, requests: Arc::new(move |_| request.clone()) };
    workload.run(CLIENTS, WARM_UP)?.require_success()?;
    add("certificates/s", workload.run(CLIENTS, MEASUREMENT)?.require_success()?.rate());
    drop(cluster);

    let chain = fs::read_to_string(files.leaf)?;
    let key = fs::read_to_string(files.key)?;
    let roots = fs::read_to_string(files.roots)?;
    let peer = || (Credential::from_pem(&chain, &key), roots.as_str());
    let peers = PeerPair::new(peer(), peer())?;
    add("handshake, bytes", peers.handshake()? as f64);

    let started = wait::now();
    (0..HANDSHAKES).try_for_each(|_| peers.handshake().map(drop))?;
    add("handshake, µs", ((wait::now() - started) / HANDSHAKES).as_micros() as f64);

    add(
        "leaf and issuer, bytes",
        pem::decode_certificates(&chain)?.iter().map(|der| der.as_bytes().len() as f64).sum(),
    );
    Ok(())
}
