//! Runs a server with an empty data directory until it has joined or founded a datacenter with the shared join secret.
//! `carrack_authority::cluster::formation` makes the decisions.

use std::{path::Path, sync::Arc, time::Duration};

use carrack_api::grpc;
use carrack_authority::{
    backoff::Backoff,
    cluster::formation::{Commitment, EmptyServer, FormationStep, plan},
    id::StoreId,
    x509::{
        pem,
        server::{ServerRootProfile, create_server_root},
    },
};
use carrack_base::{
    config::{Config, Recovery},
    data_directory::{DataDirectory, NodeIdentity},
    file_worker, log,
    telemetry::labels::Port,
    tls::{
        acceptor::{Acceptor, ConnectionLimits},
        identity::{ServerCredential, ServerIdentity},
    },
};
use carrack_http::listen::{accept, bind};
use carrack_keys::serial::random_serial;
use carrack_ports::error_chain::describe;
use carrack_server::{
    backup::directory::backup_of,
    cluster::member_record::SERVER_KEY_KIND,
    enroll::{
        federation_token::FederationTokenText, formation_client::PeerClient, join::JoiningServer,
        join_secret::JoinSecret,
    },
    reconciler::StepError,
};
use tokio::{sync::watch, task::JoinSet, time::sleep};
use uuid::Uuid;

use super::{
    listeners::{STANDARD_LISTENER_COUNT, serve_routes},
    server::OPENING,
    start::ServerBuilder,
    start_error::StartError,
};

/// The range of the delay between two rounds of probes.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// The TTL of the temporary certificate. No peer verifies it.
const CERTIFICATE_TTL: Duration = Duration::from_secs(86_400);

/// The federation token of a secondary, or the reason why it is unusable. Only the founder needs it, so a server that
/// joins later can start after the token file was deleted.
pub type PrimaryToken = Result<FederationTokenText, String>;

/// A server that belongs to no datacenter yet.
struct Candidate<'a> {
    builder: &'a ServerBuilder,
    data: &'a DataDirectory,
    primary: Option<&'a PrimaryToken>,
    commitment: Option<Commitment>,
    /// The report that this server gives to its peers.
    report: watch::Sender<EmptyServer>,
}

/// The result of one round of probes.
enum Round {
    Joined(NodeIdentity),
    Founder,
    /// The commitment has changed, so the next round starts immediately.
    Advanced,
    Waiting(String),
}

impl ServerBuilder {
    /// Returns this server's identity once it has joined or founded the datacenter.
    pub(super) async fn form_or_join(
        &self,
        data: &DataDirectory,
        secret_file: &Path,
        primary: Option<PrimaryToken>,
    ) -> Result<NodeIdentity, StartError> {
        // A wrong path must fail now. Later errors are retried, because the file may be in the middle of an update.
        JoinSecret::read(secret_file).await?;

        let store = data.load_or_create_store_id(|| self.random_store())?;
        let commitment = data.commitment()?;
        let report = watch::Sender::new(self.report(store, commitment.as_ref(), primary.as_ref()).await);
        let mut responder = self.serve_probes(secret_file, report.subscribe()).await?;

        let candidate = Candidate { builder: self, data, primary: primary.as_ref(), commitment, report };
        let joined = candidate.run(secret_file).await;

        self.progress.send_replace(OPENING.into());
        // The full server binds the same port.
        responder.shutdown().await;

        match (joined?, primary) {
            (Some(identity), _) => Ok(identity),
            (None, Some(token)) => self.new_secondary(data, token.map_err(StartError::Forbidden)?).await,
            (None, None) => self.new_primary(data).await,
        }
    }

    async fn report(
        &self,
        store: StoreId,
        commitment: Option<&Commitment>,
        primary: Option<&PrimaryToken>,
    ) -> EmptyServer {
        let unusable_token = primary.and_then(|token| token.as_ref().err().cloned());
        let may_only_join = self.config.formation.expected_servers.is_none();
        let join_only_reason = may_only_join.then(|| "bootstrap_expect is not set".to_owned());

        let mut refusal = self.creation_refusal(primary.is_none()).await.or(unusable_token).or(join_only_reason);
        if refusal.is_none() {
            refusal = self.backup_refusal().await;
        }

        EmptyServer {
            name: self.config.node_name.clone(),
            store,
            settings: describe_datacenter(&self.config, primary.and_then(|token| token.as_ref().ok())),
            founder: commitment.map(|commitment| commitment.founder),
            refusal,
        }
    }

    /// Returns the reason why the backup directory forbids a formation, if it does.
    async fn backup_refusal(&self) -> Option<String> {
        let directory = self.config.backup.directory.as_ref().filter(|_| !self.config.formation.ignores_backups)?;
        let datacenter = self.config.datacenter.clone();

        let evidence = match file_worker::run(directory, move |directory| backup_of(&datacenter, directory)).await {
            Ok(name) => {
                format!("the backup {} shows that this datacenter has existed", directory.join(name?).display())
            }
            Err(error) => {
                format!("{} may have backups of this datacenter, but cannot be read: {error}", directory.display())
            }
        };
        Some(format!(
            "{evidence}. Add the address of any surviving server to --server-address, or recover the datacenter \
             (docs/runbooks/all-servers-lost.md). To create a different CA instead, pass --bootstrap-despite-backups"
        ))
    }

    /// Returns the reason why the settings or the marker file forbid a new datacenter, if they do.
    pub(super) async fn creation_refusal(&self, is_primary: bool) -> Option<String> {
        if is_primary && self.config.formation.is_secondary {
            let reason = "`secondary` is set, but the server has no federation token; start it with --join-primary";
            return Some(reason.into());
        }
        if let Some(problem) = carrack_base::config::trust_domain_problem(&self.config).filter(|_| is_primary) {
            return Some(problem);
        }

        let marker = self.config.formation.marker_file.as_ref()?;
        match file_worker::run(marker, Path::try_exists).await {
            Ok(false) => None,
            Ok(true) => Some(format!(
                "the marker file {} shows that this datacenter has existed before. If all its disks are lost, recover \
                 it from a backup (docs/runbooks/all-servers-lost.md). To create a different CA instead, delete the \
                 marker",
                marker.display()
            )),
            Err(error) => Some(format!("cannot check for the marker file {}: {error}", marker.display())),
        }
    }

    async fn serve_probes(
        &self,
        secret_file: &Path,
        report: watch::Receiver<EmptyServer>,
    ) -> Result<JoinSet<()>, StartError> {
        let listener = bind(&*self.ports.network, Port::Grpc, self.config.listen.grpc).await?;
        let identity = Arc::new(self.temporary_identity().map_err(StartError::OwnKeys)?);
        let acceptor = Acceptor::agents(identity, &self.tls_clock(), ConnectionLimits::RPC, self.metrics.clone());
        let quota = self.ports.open_files.for_ports(STANDARD_LISTENER_COUNT).other;

        let mut tasks = JoinSet::new();
        let accepted = accept(acceptor.with_fd_quota(quota), listener, &mut tasks);
        let routes = grpc::routes_of_empty_server(secret_file.into(), self.config.datacenter.clone(), report);
        let running = watch::Sender::new(false);
        tasks.spawn(async move { serve_routes(routes, Port::Grpc, accepted, running.subscribe()).await });
        Ok(tasks)
    }

    /// Generates a self-signed certificate that identifies no server.
    fn temporary_identity(&self) -> Result<ServerIdentity, StepError> {
        let key = self.ports.key_factory.generate(SERVER_KEY_KIND)?;
        let profile = ServerRootProfile {
            cluster: &Uuid::nil(),
            datacenter: &self.config.datacenter,
            serial: random_serial(&*self.ports.entropy),
            now: self.ports.wall_clock.now(),
            ttl: CERTIFICATE_TTL,
        };
        let certificate = create_server_root(&*self.ports.key_factory.signer(&key)?, &profile)?;

        let identity = ServerIdentity::default();
        identity.set_credential(&ServerCredential { key, chain_pem: pem::encode_certificates([&certificate.der]) })?;
        Ok(identity)
    }
}

impl Candidate<'_> {
    /// Returns the identity under which this server has joined, or `None` if it must found the datacenter.
    async fn run(mut self, secret_file: &Path) -> Result<Option<NodeIdentity>, StartError> {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let round = match JoinSecret::read(secret_file).await {
                Ok(secret) => self.round(&secret).await?,
                Err(error) => Round::Waiting(describe(&error)),
            };
            match round {
                Round::Joined(identity) => return Ok(Some(identity)),
                Round::Founder => return Ok(None),
                Round::Advanced => backoff.reset(),
                Round::Waiting(reason) => {
                    if self.builder.progress.send_replace(reason.clone()) != reason {
                        log::warn!(reason, "this server has not joined or formed a datacenter yet");
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    async fn round(&mut self, secret: &JoinSecret) -> Result<Round, StartError> {
        let config = &self.builder.config;
        let store = self.report.borrow().store;
        let own_report = self.builder.report(store, self.commitment.as_ref(), self.primary).await;
        self.report.send_replace(own_report.clone());

        let client =
            PeerClient { secret, config, network: &*self.builder.ports.network, clock: &self.builder.tls_clock() };
        let reports = client.probe_all().await;

        let commitment = match plan(&own_report, self.commitment.as_ref(), config.formation.expected_servers, &reports)
        {
            FormationStep::Join(members) => return self.join(&client, &members, store).await,
            FormationStep::Found => return Ok(Round::Founder),
            FormationStep::Wait(blocker) => return Ok(Round::Waiting(blocker.to_string())),
            FormationStep::Commit(commitment) => Some(commitment),
            FormationStep::Release => {
                log::warn!("the founder lost its disk before a CA existed; choosing a new founder");
                None
            }
        };

        self.data.write_commitment(commitment.as_ref())?;
        self.commitment = commitment;
        Ok(Round::Advanced)
    }

    async fn join(&self, client: &PeerClient<'_>, members: &[String], store: StoreId) -> Result<Round, StartError> {
        let ServerBuilder { config, keys, ports, .. } = self.builder;
        let joiner = JoiningServer { addresses: self.builder.addresses(), store, supports: ports.supports };

        let mut failures = Vec::new();
        for address in members {
            match client.join(address, joiner.request(&config.node_name, &keys.tls())?).await {
                Ok(response) => {
                    let identity =
                        joiner.accept((&config.datacenter, &config.node_name), address, &keys.tls(), &response)?;
                    return Ok(Round::Joined(identity));
                }
                Err(reason) => failures.push(format!("{address}: {reason}")),
            }
        }

        Ok(Round::Waiting(format!("the datacenter exists, but has not admitted this server: {}", failures.join("; "))))
    }
}

/// Describes the settings that cannot change after the datacenter has formed, or that protect it from then on.
fn describe_datacenter(config: &Config, primary: Option<&FederationTokenText>) -> String {
    let role = primary.map_or_else(|| "a primary".into(), |token| format!("a secondary of `{}`", token.primary));
    let trust_domain = primary.map(|token| &token.trust_domain).or(config.trust_domain.as_ref());
    let trust_domain = trust_domain.map_or_else(|| "random".into(), ToString::to_string);
    let recovery = match &config.recovery {
        Some(Recovery::Recipient(recipients)) => recipients,
        _ => "none",
    };
    let servers = config.formation.expected_servers.unwrap_or_default();

    format!("{role} (servers: {servers}, trust domain: {trust_domain}, recovery recipients: {recovery})")
}
