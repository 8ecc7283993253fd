//! Starts one step-ca server as `step ca init` configures it: a P-256 intermediate CA, a JWK provisioner, and a Badger
//! database that syncs each used token and each certificate. step-ca has no rate limit.

use std::{fs, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use bytes::Bytes;
use carrack_authority::key::{KeyKind, Signer};
use carrack_base::{
    jwt::{jwk, svid::sign_compact},
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
};
use carrack_tests::{http::runtime, ports::free_address, processes::ServerProcesses, program, tls};
use http_body_util::Full;
use hyper::Request;
use rcgen::KeyPair;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
};
use serde_json::{Value, json};

use super::{
    CSR, CSRS, Deployment, csr, new_spiffe_id, run_program,
    tls_load::{Chain, HttpsConnection, SigningApi},
};
use crate::issuing::{new_service, text};

/// The provisioner's name, which is also the ID of its key.
const PROVISIONER: &str = "bench";
/// The password of the temporary CA's keys.
const PASSWORD: &str = "bench";
/// The number of one-time tokens that are signed for each second of a measurement.
const TOKENS_PER_SECOND: usize = 10_000;
const TOKEN_TTL_SECONDS: u64 = 3600;

/// The route that `step ca certificate` and `step ca sign` call.
struct SignRoute {
    address: SocketAddr,
    roots: Arc<RootCertStore>,
    provisioner_key: Arc<dyn Signer>,
    /// SPIFFE IDs, each with its PEM CSR.
    csrs: Vec<(String, String)>,
}

pub(super) fn start(program: &Path) -> anyhow::Result<Deployment> {
    let home = tempfile::tempdir()?;
    let address = free_address();
    let provisioner_key = AwsLcKeyFactory.signer(&AwsLcKeyFactory.generate(KeyKind::EcP256)?)?;
    let config = initialize(home.path(), address, &*provisioner_key)?;
    let roots = Arc::new(tls::root_store(&fs::read_to_string(text(&config, "/root")?)?)?);

    let mut csrs = Vec::new();
    for _ in 0..CSRS {
        let id = new_spiffe_id();
        let pem = csr(&id, &KeyPair::generate()?)?.pem()?;
        csrs.push((id, pem));
    }
    let route = SignRoute { address, roots, provisioner_key, csrs };

    let mut servers = ServerProcesses::new()?;
    servers.start(Path::new("env"), &[&step_path(home.path()), &program.to_string_lossy()], |_| config)?;
    servers.retry(|| runtime().block_on(route.connect()))?;

    Ok(Deployment {
        processes: servers.ids(),
        loads: vec![(CSR, Box::new(route))],
        rotation_clients: None,
        _servers: Box::new((servers, home)),
    })
}

/// Returns the argument for `env` that keeps `step` and `step-ca` out of the user's `~/.step`.
fn step_path(home: &Path) -> String {
    format!("STEPPATH={}", home.display())
}

/// Creates the CA in `home`, and returns the server's configuration.
fn initialize(home: &Path, address: SocketAddr, provisioner_key: &dyn Signer) -> anyhow::Result<Value> {
    let step =
        program::on_path("step").context("`step` is not on PATH; install it, or leave step-ca out with --only")?;
    let password_file = home.join("password");
    fs::write(&password_file, PASSWORD)?;

    run_program(
        Path::new("env"),
        &[
            &step_path(home),
            &step.to_string_lossy(),
            "ca",
            "init",
            "--deployment-type=standalone",
            "--name=bench",
            "--dns=localhost",
            &format!("--address={address}"),
            &format!("--provisioner={PROVISIONER}"),
            &format!("--password-file={}", password_file.display()),
        ],
    )?;

    let mut key = jwk::key_members(provisioner_key.public_key());
    key.insert("kid".into(), PROVISIONER.into());

    let mut config: Value = serde_json::from_slice(&fs::read(home.join("config/ca.json"))?)?;
    config["authority"]["provisioners"] = json!([{ "type": "JWK", "name": PROVISIONER, "key": key }]);
    config["password"] = PASSWORD.into();
    // No other product writes a log line for each request.
    config.as_object_mut().context("ca.json is not an object")?.remove("logger");
    Ok(config)
}

impl SignRoute {
    /// Encodes a request body with a new one-time token.
    fn encode(&self, id: &str, csr: &str) -> anyhow::Result<Bytes> {
        let now = UnixTime::now().as_secs();
        let header = json!({ "alg": "ES256", "typ": "JWT", "kid": PROVISIONER });
        let claims = json!({
            "iss": PROVISIONER,
            "aud": "https://localhost/1.0/sign",
            "sub": "bench",
            "sans": [id],
            "jti": new_service(),
            "iat": now,
            "exp": now + TOKEN_TTL_SECONDS,
        });

        let token = sign_compact(&*self.provisioner_key, &header, claims.to_string().as_bytes())?;
        Ok(json!({ "csr": csr, "ott": token }).to_string().into())
    }
}

impl SigningApi for SignRoute {
    type Connection = HttpsConnection;
    type Request = Bytes;
    type Response = Vec<u8>;

    fn roots(&self) -> Arc<RootCertStore> {
        self.roots.clone()
    }

    fn prepare(&self, duration: Duration) -> anyhow::Result<impl Iterator<Item = Bytes>> {
        let count = TOKENS_PER_SECOND * usize::try_from(duration.as_secs())?;
        let bodies = self.csrs.iter().cycle().take(count).map(|(id, csr)| self.encode(id, csr));
        Ok(bodies.collect::<anyhow::Result<Vec<_>>>()?.into_iter())
    }

    async fn connect(&self) -> anyhow::Result<Self::Connection> {
        HttpsConnection::open(self.address, &self.roots).await
    }

    async fn send(connection: &mut Self::Connection, body: Bytes) -> anyhow::Result<Vec<u8>> {
        let request = Request::post("/1.0/sign").header("host", "localhost").body(Full::new(body))?;
        connection.send(request).await
    }

    fn parse(response: Vec<u8>) -> anyhow::Result<Vec<Chain>> {
        let response: Value = serde_json::from_slice(&response)?;
        let decode = |field| anyhow::Ok(CertificateDer::from_pem_slice(text(&response, field)?.as_bytes())?);
        Ok(vec![vec![decode("/crt")?, decode("/ca")?]])
    }
}
