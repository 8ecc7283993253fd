//! `carrack leaf get --renew`: keeps running and renews the certificate files, on the same schedule that agents and
//! servers use.

use std::{error::Error, sync::Arc, time::Duration};

use carrack_agent::leaf_cache::renewal_time;
use carrack_authority::{
    id::Serial,
    key::Der,
    spiffe::SpiffeId,
    time::Timestamp,
    x509::{CertificateFacts, pem},
};
use carrack_base::{
    config::{LogFormat, LogSettings},
    crl_subscriptions::CrlSubscriptions,
    jitter::spread,
    keys::secret::SecretKey,
    leaf_files::{
        CommandLine, LeafFeed, LeafFileContents, LeafFileProblems, LeafFileSettings, LeafFileUpdateError,
        LeafFileWriter, ReloadHook, ReloadSignal, WrittenRoots, clone_key,
    },
    loaded_trust::Programs,
    system::{SystemClock, SystemEntropy},
    telemetry::hardening::harden_process,
};
use carrack_cli::{
    client::{BLOCKING_WAIT, Client},
    error::{CliError, is_scheme_mismatch},
    process::start_logs,
};
use carrack_client::{
    ca::RootsResponse,
    endpoints::{LIST_AGENT_ROOTS, READ_REVOCATION},
};
use carrack_ports::{WallClock, error_chain::find_cause};
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use super::{LeafGetArgs, crl_feed, trust_report};

/// Minimum interval between checks whether renewal is due.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Delay before renewing a new certificate that is not under the active root. The server that signed it has not learned
/// of the new root yet.
const STALE_ROOT_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The flags for automatic renewal.
#[derive(Clone, Debug, Args)]
pub struct RenewalArgs {
    /// Keep running and renew the certificate at about half of its lifetime, and when the root changes
    #[arg(long, help_heading = "Automatic renewal")]
    pub renew: bool,
    /// Command to run after the files are updated, such as 'nginx -s reload'. It is split at whitespace; quote
    /// arguments that contain spaces. No shell is used: for variables, pipes or &&, write sh -c '...'. The time limit
    /// is 60 s
    #[arg(
        long,
        value_name = "COMMAND",
        requires = "renew",
        conflicts_with = "signal",
        help_heading = "Automatic renewal"
    )]
    pub exec: Option<CommandLine>,
    /// Signal to send after the files are updated, and the PID file of the target process, such as HUP:/run/nginx.pid
    #[arg(long, value_name = "SIGNAL:PIDFILE", requires = "renew", help_heading = "Automatic renewal")]
    pub signal: Option<ReloadSignal>,
    /// Also write the CRLs of all roots and issuers to crl.pem. New issuers then wait until the program has loaded it
    #[arg(long, requires = "renew", help_heading = "Automatic renewal")]
    pub crl: bool,
}

/// Renews the certificate files until SIGINT or SIGTERM. Returns an error if the files are out of date at that point,
/// or if the reload hook has failed.
pub(crate) async fn run(arguments: &LeafGetArgs, client: &Client) -> Result<(), CliError> {
    let setup_error = |source: std::io::Error| CliError::Setup { what: "the signal handlers", source: source.into() };
    start_logs(&LogSettings { format: LogFormat::Auto, level: "info".into() })?;
    harden_process();

    let renewal = &arguments.renewal;
    let command = renewal.exec.clone().map(ReloadHook::Run);
    let settings = LeafFileSettings {
        service: arguments.service.unresolved().clone(),
        directory: arguments.out.clone(),
        access: arguments.access(),
        reload_hook: command.or_else(|| renewal.signal.clone().map(ReloadHook::Signal)),
        pkcs12_password_file: arguments.pkcs12_password_file.clone(),
        writes_crls: renewal.crl,
    };

    let problems = Arc::<LeafFileProblems>::default();
    let clock = Arc::new(SystemClock);
    let entropy = Arc::new(SystemEntropy);
    let writer = LeafFileWriter {
        settings,
        problems: problems.clone(),
        crls: CrlSubscriptions::default(),
        programs: Programs::default(),
        clock,
        entropy,
    };
    let mut feed = ServerFeed {
        client,
        arguments,
        identity: None,
        current: None,
        active_root: String::new(),
        roots: Vec::new(),
        known_hash: None,
    };

    // The reports name the certificate from before this process, which leads to the program's previous ID.
    let host = arguments.host().await?;

    let mut terminate = signal(SignalKind::terminate()).map_err(setup_error)?;
    tokio::select! {
        error = writer.run(&mut feed) => return Err(convert_renewal_error(error)),
        () = crl_feed::run(&writer, arguments, &host, client), if renewal.crl => {}
        () = trust_report::run(&writer, arguments, &host, client) => {}
        result = tokio::signal::ctrl_c() => result.map_err(setup_error)?,
        _ = terminate.recv() => {}
    }

    problems.text().map_or(Ok(()), |problem| Err(CliError::Renewal(problem)))
}

fn convert_renewal_error(error: LeafFileUpdateError<CliError>) -> CliError {
    match error {
        LeafFileUpdateError::Feed(error) => error,
        error => CliError::Setup { what: "the certificate files", source: error.into() },
    }
}

/// A source of certificates that generates keys locally and has a server sign them.
struct ServerFeed<'a> {
    client: &'a Client,
    arguments: &'a LeafGetArgs,
    identity: Option<SpiffeId>,
    current: Option<CurrentLeaf>,
    /// The key ID of the most recently seen active root.
    active_root: String,
    /// The root certificates last returned for writing to the files, kept to detect when the roots change.
    roots: Vec<Der>,
    /// The content hash of the last roots response.
    known_hash: Option<String>,
}

/// The current certificate and its private key.
struct CurrentLeaf {
    key: SecretKey,
    serial: Serial,
    leaf: Der,
    chain: Vec<Der>,
    /// The key ID of the certificate's root.
    root: String,
    not_after: Timestamp,
    signed_at: Timestamp,
    renew_at: Timestamp,
}

impl CurrentLeaf {
    /// Returns the time at which renewal is due, given the key ID of the active root.
    fn due_at(&self, active_root: &str) -> Timestamp {
        if self.root == active_root {
            self.renew_at
        } else {
            self.renew_at.min(self.signed_at.plus(STALE_ROOT_RETRY_DELAY))
        }
    }
}

impl ServerFeed<'_> {
    async fn sign(&mut self) -> Result<CurrentLeaf, CliError> {
        let identity = match &self.identity {
            Some(identity) => identity.clone(),
            None => self.identity.insert(self.arguments.identity(self.client).await?).clone(),
        };
        let (key, _, full_chain) = self.arguments.sign(&identity, self.client).await?;

        let unusable = |reason: String| CliError::Certificate { what: "the server's response".into(), reason };
        let full_chain = pem::decode_certificates(&full_chain).map_err(|error| unusable(error.to_string()))?;
        let read = |der: &Der| CertificateFacts::read(der.as_bytes()).map_err(|error| unusable(error.to_string()));
        let [leaf, chain @ ..] = full_chain.as_slice() else {
            return Err(unusable("the response contains no leaf certificate".into()));
        };
        let issuer = chain
            .first()
            .ok_or_else(|| unusable("the chain has no issuer certificate after the leaf certificate".into()))?;
        let facts = read(leaf)?;
        let root = read(issuer)?.authority_key_id;

        let now = SystemClock.now();
        Ok(CurrentLeaf {
            key,
            serial: facts.serial,
            leaf: leaf.clone(),
            chain: chain.to_vec(),
            root: root.map(|root| root.to_string()).unwrap_or_default(),
            not_after: facts.not_after,
            signed_at: now,
            renew_at: renewal_time(facts.not_before, facts.not_after, now, spread(&SystemEntropy)),
        })
    }

    /// Returns whether the server reports the current certificate as revoked or due. An error counts as `false`,
    /// because an unreachable server is queried again later.
    async fn must_be_replaced(&self) -> bool {
        let Some(current) = &self.current else { return false };
        let response = self.client.send(READ_REVOCATION.request().query("serial", current.serial)).await;
        response.is_ok_and(|response| response.revoked || response.renewal_due)
    }

    /// Fetches the roots with a blocking query, which returns when they change or when renewal is due.
    async fn roots(&self) -> Result<(RootsResponse, Option<String>), CliError> {
        let due = self.current.as_ref().map(|current| current.due_at(&self.active_root).since(SystemClock.now()));
        let wait = due.unwrap_or(BLOCKING_WAIT).clamp(POLL_INTERVAL_MIN, BLOCKING_WAIT);
        self.client.read_changed(LIST_AGENT_ROOTS.request(), self.known_hash.as_deref(), wait).await
    }
}

fn decode_roots(bundle: &RootsResponse) -> Result<Vec<Der>, CliError> {
    let roots: Result<Vec<_>, _> = bundle.roots.iter().map(|root| pem::decode_certificates(&root.root_cert)).collect();

    roots
        .map(|roots| roots.concat())
        .map_err(|error| CliError::Certificate { what: "a root certificate".into(), reason: error.to_string() })
}

impl LeafFeed for ServerFeed<'_> {
    type Error = CliError;

    async fn next(&mut self) -> Result<LeafFileContents, CliError> {
        loop {
            let (bundle, hash) = self.roots().await?;
            self.active_root.clone_from(&bundle.active_root_id);

            let is_due =
                self.current.as_ref().is_none_or(|current| current.due_at(&self.active_root) <= SystemClock.now());
            let is_due = is_due || self.must_be_replaced().await;
            if !is_due && hash == self.known_hash {
                continue;
            }

            if is_due {
                self.current = Some(self.sign().await?);
            }
            let roots = decode_roots(&bundle)?;
            self.known_hash = hash;

            // A new cross-signed certificate changes the response but not the files.
            let Some(current) = self.current.as_ref().filter(|_| is_due || roots != self.roots) else { continue };
            self.roots.clone_from(&roots);
            return Ok(LeafFileContents {
                key: clone_key(&current.key),
                leaf: current.leaf.clone(),
                chain: current.chain.clone(),
                roots,
                not_after: current.not_after,
            });
        }
    }

    async fn next_roots(&mut self, written: &WrittenRoots) -> Result<Vec<Der>, CliError> {
        let mut known_hash = None;

        loop {
            let request = LIST_AGENT_ROOTS.request();
            let (bundle, hash) = self.client.read_changed(request, known_hash.as_deref(), BLOCKING_WAIT).await?;

            let roots = decode_roots(&bundle)?;
            if written.is_replaced_by(&bundle.trust_domain, &roots) {
                self.known_hash = None;
                self.roots.clear();
                return Ok(roots);
            }

            known_hash = hash;
        }
    }

    /// Returns whether an error is transient. Outages and rate limits are; a rejected token or request is not.
    ///
    /// This is consulted only until the first certificate arrives. After that the settings are known to work, so every
    /// error is retried.
    fn is_transient(error: &CliError) -> bool {
        match error {
            CliError::Unreachable { source, .. } => !source.is_builder() && !is_configuration_error(source),
            CliError::Pending { .. } => true,
            CliError::Refused { status, .. } => *status == 429 || *status >= 500,
            _ => false,
        }
    }
}

/// Returns whether the error comes from a wrong address or CA file: a mismatch between HTTP and HTTPS, or an untrusted
/// server certificate.
///
/// An expired or not yet valid certificate does not count. It indicates clock skew, which is usually corrected shortly
/// after boot.
fn is_configuration_error(error: &(dyn Error + 'static)) -> bool {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    match find_cause(error) {
        Some(rustls::Error::InvalidCertificate(invalid)) => {
            !matches!(invalid, Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
        }
        _ => is_scheme_mismatch(error),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustls::{CertificateError, InvalidMessage};

    use super::*;
    use carrack_cli::client::connection::Connection;

    /// Returns the error for a connection to a server that has just stopped.
    async fn connection_error(token: Option<&str>) -> CliError {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("failed to bind a port");
        let address = format!("http://{}", listener.local_addr().expect("the listener has an address"));
        drop(listener);

        let connection = Connection { address, token: token.map(str::to_owned), ..Connection::default() };
        Client::new(connection)
            .expect("failed to create the client")
            .send(LIST_AGENT_ROOTS.request())
            .await
            .map(drop)
            .expect_err("the port is closed")
    }

    #[tokio::test]
    async fn configuration_errors_are_fatal_and_an_unreachable_server_is_transient() {
        assert!(
            !ServerFeed::is_transient(&connection_error(Some("a\nb")).await),
            "a token with a line break is never a valid header"
        );
        assert!(ServerFeed::is_transient(&connection_error(Some("a")).await));

        let tls = |error: rustls::Error| io::Error::other(io::Error::new(io::ErrorKind::InvalidData, error));
        for (error, expected) in [
            (tls(CertificateError::UnknownIssuer.into()), true),
            (tls(CertificateError::NotValidForName.into()), true),
            (tls(CertificateError::Expired.into()), false),
            (tls(CertificateError::NotValidYet.into()), false),
            (tls(InvalidMessage::InvalidContentType.into()), true),
            (io::Error::other("invalid HTTP version parsed"), true),
            (io::ErrorKind::ConnectionRefused.into(), false),
        ] {
            assert_eq!(is_configuration_error(&error), expected, "{error}");
        }
    }
}
