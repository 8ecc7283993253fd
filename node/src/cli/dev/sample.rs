//! The demo that `carrack dev` runs. A service in one datacenter connects to a service in another over mTLS. Their
//! agents supply the certificates and authorize the connection.

use carrack_authority::{access::acl::token::secret_digest, key::Der, spiffe::TrustDomain, x509::pem};
use carrack_base::{
    input_file::read_text_blocking,
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    tls::{
        identity::ServerCredential,
        workload::{Workload, run_mtls_handshake},
    },
};
use carrack_cli::{
    files,
    output::{Format, Output},
};
use carrack_client::{
    endpoints::{AUTHORIZE_CONNECTION, LIST_AGENT_ROOTS, READ_AGENT_LEAF},
    intention::{AuthorizeResponse, ConnectionRequest},
};
use carrack_startup::Server;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::{
    CALLER, DevError, Progress, SERVICE, STARTUP_TIMEOUT,
    formation::{Datacenter, POLL_INTERVAL, wait_until},
    layout::Dev,
};
use crate::cli::intention::{CreateArgs, IntentionCommand, PairArgs};

/// A sample service and the identity and serial number of its certificate.
struct SampleService {
    name: &'static str,
    uri: String,
    serial: String,
}

impl Dev {
    /// Runs the demo, in which a service in the last datacenter calls a service in the first.
    pub(super) async fn run_demo(
        &self,
        datacenters: &[Datacenter],
        token: &str,
        progress: &mut dyn Progress,
    ) -> Result<(), DevError> {
        let first = &datacenters[0];
        let last = &datacenters[datacenters.len() - 1];

        progress.begin(&format!("requesting a certificate for the service {SERVICE} from the agent of {}", first.name));
        let service = self.leaf(first.position, SERVICE, token).await?;

        progress.begin(&format!("requesting a certificate for the service {CALLER} from the agent of {}", last.name));
        wait_for_token_replication(last, token).await?;
        let caller = self.leaf(last.position, CALLER, token).await?;

        progress.begin(&format!("connecting {CALLER} in {} to {SERVICE} in {} over mTLS", last.name, first.name));
        self.handshake(&first.servers[0]).await?;

        progress.begin(&format!("creating intentions that allow only {CALLER} to connect to {SERVICE}"));
        self.create_intention(CALLER, true, token).await?;
        self.create_intention("*", false, token).await?;
        self.wait_for_decision(first, &caller, &service, true, token).await?;
        self.wait_for_decision(last, &service, &caller, false, token).await
    }

    /// Requests a certificate and key from a datacenter's agent, and writes the same files as `carrack leaf get`.
    async fn leaf(&self, position: u8, name: &'static str, token: &str) -> Result<SampleService, DevError> {
        let client = self.agent_client(position, token)?;
        let leaf = client.send(READ_AGENT_LEAF.request().variable(name)).await?.value;
        let roots = client.send_raw(LIST_AGENT_ROOTS.request().flag("pem", true)).await?;

        let unusable = |error: pem::PemError| DevError::Handshake(Box::new(error));
        let certificates = pem::decode_certificates(&leaf.cert_pem).map_err(unusable)?;
        let chain = pem::encode_certificates(certificates.iter().skip(1).collect::<Vec<&Der>>());
        let files: [(String, &[u8]); 4] = [
            ("roots.pem".into(), roots.bytes()),
            ("chain.pem".into(), chain.as_bytes()),
            (format!("{name}.key"), leaf.private_key_pem.expose().as_bytes()),
            (format!("{name}.pem"), leaf.cert_pem.as_bytes()),
        ];

        files::write_all(&self.directory.join(name), &files)?;
        Ok(SampleService { name, uri: leaf.service_uri, serial: leaf.serial_number })
    }

    /// Performs an mTLS handshake between the two services with their certificate files.
    async fn handshake(&self, server: &Server) -> Result<(), DevError> {
        let context = server.context();
        let trust_domain = &context.identity.trust_domain;
        let called = self.workload(SERVICE, trust_domain)?;
        let caller = self.workload(CALLER, trust_domain)?;

        let result = run_mtls_handshake(&called, &caller, context.replica.cluster_time()).await;
        result.map(drop).map_err(|error| DevError::Handshake(Box::new(error)))
    }

    fn workload(&self, service: &str, trust_domain: &TrustDomain) -> Result<Workload, DevError> {
        let file = |name: &str| -> Result<Zeroizing<String>, DevError> {
            let path = self.directory.join(service).join(name);
            read_text_blocking(&path, files::FILE_BYTES_MAX).map_err(|source| DevError::File { path, source })
        };

        let key = AwsLcKeyFactory.import(&file(&format!("{service}.key"))?);
        let key = key.map_err(|error| DevError::Handshake(Box::new(error)))?;
        let chain_pem = file(&format!("{service}.pem"))?.to_string();
        let credential = ServerCredential { key, chain_pem };

        let workload = Workload::new(credential, &file("roots.pem")?, trust_domain.clone());
        workload.map_err(|error| DevError::Handshake(Box::new(error)))
    }

    /// Creates an intention from `source` to the sample service, by running `carrack intention create`.
    async fn create_intention(&self, source: &str, allow: bool, token: &str) -> Result<(), DevError> {
        let pair = PairArgs { source: source.into(), destination: SERVICE.into() };
        let arguments = CreateArgs { pair, allow, deny: !allow, permissions: None, description: String::new() };

        let client = self.client(0, Some(token))?;
        let mut discarded = std::io::sink();
        Ok(IntentionCommand::Create(arguments).run(&client, &mut Output::new(Format::Table, &mut discarded)).await?)
    }

    /// Polls the called service's agent until its authorization decision equals `is_allowed`.
    async fn wait_for_decision(
        &self,
        datacenter: &Datacenter,
        caller: &SampleService,
        called: &SampleService,
        is_allowed: bool,
        token: &str,
    ) -> Result<(), DevError> {
        let client = self.agent_client(datacenter.position, token)?;
        let request = ConnectionRequest {
            target: Some(called.name.into()),
            client_id: Some(caller.uri.clone()),
            client_cert_serial: Some(caller.serial.clone()),
            ..ConnectionRequest::default()
        };

        let deadline = Instant::now() + STARTUP_TIMEOUT;
        loop {
            let AuthorizeResponse { authorized, reason } =
                client.send(AUTHORIZE_CONNECTION.with_body(&request)).await?.value;
            if authorized == is_allowed {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(DevError::UnexpectedDecision { caller: caller.name, called: called.name, reason });
            }
            // The new intention has not reached the agent yet.
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits until the token has been replicated from the primary to every server of the datacenter.
async fn wait_for_token_replication(datacenter: &Datacenter, token: &str) -> Result<(), DevError> {
    let digest = uuid::Uuid::try_parse(token).ok().map(|token| secret_digest(&token));
    let is_known = || {
        datacenter.servers.iter().all(|server| {
            let replica = &server.context().replica;
            digest.is_some_and(|digest| {
                replica.state().state.access().acl().token_by_secret(&digest, replica.cluster_time()).is_some()
            })
        })
    };

    wait_until(&datacenter.name, is_known, || {
        "the management token has not been replicated from the primary yet".into()
    })
    .await
}
