//! Starts carrack in two ways: replicated and with plain HTTP like Vault and Consul, and as one server with TLS like
//! SPIRE and step-ca.

use std::{fs, iter, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use anyhow::Error;
use bytes::Bytes;
use carrack_tests::{cluster::Cluster, http::Http, load, server::Server, tls};
use http_body_util::Full;
use hyper::Request;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::{Value, json};

use super::{
    CSR, CSRS, Deployment, NEW_KEY, SERVERS,
    tls_load::{Chain, HttpsConnection, SigningApi},
};
use crate::{
    http_load,
    issuing::{Workload, create_tokens, leaf_requests, text},
};

const SIGN_PATH: &str = "/v1/carrack/sign";

/// The signing route on a server's HTTPS port.
struct SignRoute {
    address: SocketAddr,
    server_roots: Arc<RootCertStore>,
    mesh_roots: Arc<RootCertStore>,
    requests: Vec<SignRequest>,
}

#[derive(Clone)]
struct SignRequest {
    token: String,
    body: String,
}

pub(super) fn start_replicated(program: &Path) -> anyhow::Result<Deployment> {
    let cluster = Cluster::builder(SERVERS).program(program).form();
    let leader = cluster.leader_server();
    let mut addresses = Vec::from_iter(cluster.servers.iter().map(|server| server.http));
    addresses.sort_by_key(|address| *address != leader.http);

    let tokens = create_tokens(&leader.client().with_token(&cluster.token))?;
    let encode = |request: SignRequest| http_load::request("PUT", SIGN_PATH, &request.token, &request.body);
    let csrs = Vec::from_iter(sign_requests(&cluster, &tokens).into_iter().map(encode));

    let operators = addresses.iter().map(|address| Http::new(*address).with_token(&cluster.token)).collect();
    let issue = Workload { addresses: addresses.clone(), requests: leaf_requests(tokens) };
    let sign = Workload { addresses, requests: Arc::new(move |number| csrs[number % CSRS].clone()) };

    Ok(Deployment {
        processes: cluster.servers.iter().map(Server::process_id).collect(),
        loads: vec![(NEW_KEY, Box::new(issue)), (CSR, Box::new(sign))],
        rotation_clients: Some(operators),
        _servers: Box::new(cluster),
    })
}

pub(super) fn start_single(program: &Path) -> anyhow::Result<Deployment> {
    let cluster = Cluster::builder(1).program(program).form();
    let server = cluster.any();

    let server_roots = fs::read_to_string(server.data_directory().join("server-ca.pem"))?;
    let mesh_roots = cluster.client().read("/v1/connect/ca/roots").map_err(Error::msg)?;
    let route = SignRoute {
        address: server.https,
        server_roots: Arc::new(tls::root_store(&server_roots)?),
        mesh_roots: Arc::new(tls::root_store(&text(&mesh_roots, "/Roots/0/RootCert")?)?),
        requests: sign_requests(&cluster, &create_tokens(&cluster.client())?),
    };

    Ok(Deployment {
        processes: vec![server.process_id()],
        loads: vec![(CSR, Box::new(route))],
        rotation_clients: None,
        _servers: Box::new(cluster),
    })
}

fn sign_requests(cluster: &Cluster, tokens: &[String]) -> Vec<SignRequest> {
    let request = |token: &String| {
        let body = json!({ "Csr": load::csr(cluster, "bench") });
        SignRequest { token: token.clone(), body: body.to_string() }
    };
    tokens.iter().cycle().take(CSRS).map(request).collect()
}

impl SigningApi for SignRoute {
    type Connection = HttpsConnection;
    type Request = SignRequest;
    type Response = Vec<u8>;

    fn roots(&self) -> Arc<RootCertStore> {
        self.mesh_roots.clone()
    }

    fn prepare(&self, _duration: Duration) -> anyhow::Result<impl Iterator<Item = SignRequest>> {
        Ok(self.requests.iter().cloned().cycle())
    }

    async fn connect(&self) -> anyhow::Result<HttpsConnection> {
        HttpsConnection::open(self.address, &self.server_roots).await
    }

    async fn send(connection: &mut HttpsConnection, request: SignRequest) -> anyhow::Result<Vec<u8>> {
        let head = Request::put(SIGN_PATH).header("host", "localhost").header("x-consul-token", request.token);
        connection.send(head.body(Full::new(Bytes::from(request.body)))?).await
    }

    fn parse(response: Vec<u8>) -> anyhow::Result<Vec<Chain>> {
        let response: Value = serde_json::from_slice(&response)?;
        let leaf = CertificateDer::from_pem_slice(text(&response, "/CertPEM")?.as_bytes());
        let issuers = text(&response, "/ChainPEM")?;

        let chain = iter::once(leaf).chain(CertificateDer::pem_slice_iter(issuers.as_bytes()));
        Ok(vec![chain.collect::<Result<_, _>>()?])
    }
}
