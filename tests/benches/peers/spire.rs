//! Starts one SPIRE server on SQLite, with its P-256 keys on disk and without a limit on the signing rate. The
//! benchmark attests as an agent, and then requests workload certificates as an agent does.

use std::{fs, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use carrack_tests::{http::runtime, ports::free_address, processes::ServerProcesses, tls};
use futures::TryFutureExt;
use hyper::http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use prost::Message;
use rcgen::KeyPair;
use rustls::{ClientConfig, RootCertStore, pki_types::PrivateKeyDer};
use serde_json::{Value, json};
use tonic::{
    client::Grpc,
    transport::{Channel, Endpoint, Uri},
};
use tonic_prost::ProstCodec;

use super::{
    CSR, CSR_BATCH, CSRS, Deployment, TRUST_DOMAIN, csr, new_spiffe_id, run_program,
    spire_messages::{AttestRequest, AttestResponse, EntryCsr, SignRequest, SignResponse, SignResult},
    tls_load::{Chain, SigningApi, client_builder, dial},
};
use crate::issuing::text;

const ATTEST: &str = "/spire.api.server.agent.v1.Agent/AttestAgent";
const SIGN: &str = "/spire.api.server.svid.v1.SVID/BatchNewX509SVID";

/// An attested agent, with a CSR for each of its registration entries.
#[derive(Clone)]
struct EmulatedAgent {
    address: SocketAddr,
    roots: Arc<RootCertStore>,
    tls: ClientConfig,
    csrs: Vec<EntryCsr>,
    batch_size: usize,
}

pub(super) fn start(program: &Path) -> anyhow::Result<Deployment> {
    let directory = tempfile::tempdir()?;
    let socket = directory.path().join("api.sock").display().to_string();
    let administer = |arguments: &[&str]| run_program(program, &[arguments, &["-socketPath", &socket]].concat());

    let address = free_address();
    let mut servers = ServerProcesses::new()?;
    servers.start(program, &["run", "-config"], |data| configuration(data, address, &socket))?;
    let bundle = servers.retry(|| administer(&["bundle", "show"]))?;
    let roots = Arc::new(tls::root_store(&String::from_utf8(bundle.stdout)?)?);

    let generated = administer(&["token", "generate", "-output", "json"])?;
    let token = text(&serde_json::from_slice(&generated.stdout)?, "/value")?;
    let tls = runtime().block_on(attest(address, &roots, &token))?;

    let entries_file = directory.path().join("entries.json");
    let csrs = write_entries(&entries_file, &agent_id(&token))?;
    administer(&["entry", "create", "-data", &entries_file.to_string_lossy()])?;

    // The server rejects the new entries until it reloads its cache.
    let batched = EmulatedAgent { address, roots, tls, csrs, batch_size: CSRS };
    servers.retry(|| runtime().block_on(batched.sign_all()))?;

    let single = EmulatedAgent { batch_size: 1, ..batched.clone() };
    Ok(Deployment {
        processes: servers.ids(),
        loads: vec![(CSR, Box::new(single)), (CSR_BATCH, Box::new(batched))],
        rotation_clients: None,
        _servers: Box::new((servers, directory)),
    })
}

fn configuration(data: &Path, address: SocketAddr, socket: &str) -> Value {
    let database = json!({ "database_type": "sqlite3", "connection_string": data.join("datastore.sqlite3") });
    json!({
        "server": {
            "bind_address": address.ip(),
            "bind_port": address.port(),
            "socket_path": socket,
            "trust_domain": TRUST_DOMAIN,
            "data_dir": data,
            "ca_key_type": "ec-p256",
            "log_level": "WARN",
            "ratelimit": { "signing": false },
        },
        "plugins": {
            "DataStore": [{ "sql": { "plugin_data": database } }],
            "KeyManager": [{ "disk": { "plugin_data": { "keys_path": data.join("keys.json") } } }],
            "NodeAttestor": [{ "join_token": { "plugin_data": {} } }],
        },
    })
}

fn agent_id(join_token: &str) -> String {
    format!("spiffe://{TRUST_DOMAIN}/spire/agent/join_token/{join_token}")
}

/// Redeems a join token, and returns a TLS configuration that presents the agent's certificate.
async fn attest(address: SocketAddr, roots: &Arc<RootCertStore>, token: &str) -> anyhow::Result<ClientConfig> {
    let key = KeyPair::generate()?;
    let request = AttestRequest::new(token, csr(&agent_id(token), &key)?.der());

    // The method is a stream, but a join token needs only one message in each direction.
    let mut connection = connect(address, client_builder(roots)?.with_no_client_auth()).await?;
    let response: AttestResponse = call(&mut connection, ATTEST, request).await?;

    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    Ok(client_builder(roots)?.with_client_auth_cert(response.into_chain(), key)?)
}

/// Writes registration entries for `spire-server entry create`, and returns a CSR for each.
fn write_entries(file: &Path, agent_id: &str) -> anyhow::Result<Vec<EntryCsr>> {
    let mut entries = Vec::new();
    let mut csrs = Vec::new();
    for number in 0..CSRS {
        let id = new_spiffe_id();
        let entry_id = format!("entry-{number}");
        let selector = json!({ "type": "unix", "value": format!("uid:{number}") });
        entries.push(json!({ "entry_id": entry_id, "parent_id": agent_id, "spiffe_id": id, "selectors": [selector] }));
        csrs.push(EntryCsr { entry_id, csr: csr(&id, &KeyPair::generate()?)?.der().to_vec() });
    }

    fs::write(file, json!({ "entries": entries }).to_string())?;
    Ok(csrs)
}

async fn connect(address: SocketAddr, mut tls: ClientConfig) -> anyhow::Result<Grpc<Channel>> {
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let connector = tower::service_fn(move |_: Uri| dial(address, tls.clone()).map_ok(TokioIo::new));
    Ok(Grpc::new(Endpoint::from_static("https://localhost").connect_with_connector(connector).await?))
}

async fn call<Response: Message + Default + 'static>(
    connection: &mut Grpc<Channel>,
    method: &'static str,
    request: impl Message + 'static,
) -> anyhow::Result<Response> {
    connection.ready().await?;
    let path = PathAndQuery::from_static(method);
    let response = connection.unary(tonic::Request::new(request), path, ProstCodec::default()).await;
    Ok(response.context(method)?.into_inner())
}

impl EmulatedAgent {
    async fn sign_all(&self) -> anyhow::Result<Vec<Chain>> {
        let request = SignRequest { csrs: self.csrs.clone() };
        Self::parse(Self::send(&mut self.connect().await?, request).await?)
    }
}

impl SigningApi for EmulatedAgent {
    type Connection = Grpc<Channel>;
    type Request = SignRequest;
    type Response = SignResponse;

    fn roots(&self) -> Arc<RootCertStore> {
        self.roots.clone()
    }

    fn prepare(&self, _: Duration) -> anyhow::Result<impl Iterator<Item = SignRequest>> {
        Ok(self.csrs.chunks(self.batch_size).cycle().map(|batch| SignRequest { csrs: batch.to_vec() }))
    }

    async fn connect(&self) -> anyhow::Result<Self::Connection> {
        connect(self.address, self.tls.clone()).await
    }

    async fn send(connection: &mut Self::Connection, request: SignRequest) -> anyhow::Result<SignResponse> {
        call(connection, SIGN, request).await
    }

    fn parse(response: SignResponse) -> anyhow::Result<Vec<Chain>> {
        response.results.into_iter().map(SignResult::into_chain).collect()
    }
}
