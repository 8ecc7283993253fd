//! `carrack leaf get --renew`: the command stays, and the files stay fresh. When a leaf is renewed, agents and servers decide by the same rule.

use std::{error::Error, path::PathBuf, sync::Arc, time::Duration};

use carrack_api::http::bodies::ca::Roots;
use carrack_authority::{
    id::Serial,
    key::Der,
    spiffe::SpiffeId,
    time::Timestamp,
    x509::{CertificateFacts, pem},
};
use carrack_base::{
    config::{LogFormat, LogSettings},
    jitter::spread,
    keys::secret::SecretKey,
    leaf_files::{
        Access, CommandLine, Contents, FilesSettings, KeepError, KeptFiles, LeafFeed, Mode, Owner, SignalTo, Telling,
        Troubles, copy_of,
    },
    system::{MachineClock, MachineEntropy},
    telemetry::hardening::harden_process,
};
use carrack_daemon::agent::leaf_cache::renewal_of;
use carrack_raft::{error_chain::find_cause, ports::WallClock};
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use super::LeafGetArgs;
use crate::cli::{
    client::Client,
    error::{CliError, is_scheme_mismatch},
    server::run::start_logs,
};

/// It blocks by the hash of its content, on agents and on servers.
const ROOTS: &str = "/v1/agent/connect/ca/roots";
/// Whether a leaf is revoked.
const REVOCATION: &str = "/v1/carrack/revocation";
/// The longest pause between two looks at what is due: the clock may jump, and a machine may sleep.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// The shortest.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The rest of a new leaf whose root is not the active one: the server that signed it has not heard of that yet.
const REST: Duration = Duration::from_secs(10);

/// Whether and how files stay fresh.
#[derive(Clone, Debug, Args)]
pub struct RenewalArgs {
    /// Stay, and keep the files fresh: each leaf is renewed at about half of its life, and at once when the root changes
    #[arg(long, help_heading = "Kept fresh")]
    pub renew: bool,
    /// What to run when the files are new, such as 'nginx -s reload': a program and its arguments, parted by white space, with quotes around
    /// what has some. No shell reads it: for variables, pipes or && write sh -c '...'. It has 60 s
    #[arg(long, value_name = "COMMAND", requires = "renew", conflicts_with = "signal", help_heading = "Kept fresh")]
    pub exec: Option<CommandLine>,
    /// What to send when the files are new, and the file with the process id: HUP:/run/nginx.pid
    #[arg(long, value_name = "SIGNAL:PIDFILE", requires = "renew", help_heading = "Kept fresh")]
    pub signal: Option<SignalTo>,
    /// Owner of the files; default: this user
    #[arg(long, value_name = "USER[:GROUP]", requires = "renew", help_heading = "Kept fresh")]
    pub owner: Option<Owner>,
    /// Mode of the files, the key's too: 0600, or 0640 for a group [default: 0600]
    #[arg(long, value_name = "MODE", requires = "renew", help_heading = "Kept fresh")]
    pub mode: Option<Mode>,
    /// Write a PKCS#12 file too, for Java: the first line of this file is its password
    #[arg(long, value_name = "FILE", requires = "renew", help_heading = "Kept fresh")]
    pub pkcs12_password_file: Option<PathBuf>,
}

/// Keeps the files fresh until it is asked to stop. An error says that they are not, or that their program has not heard of them.
pub(crate) async fn run(arguments: &LeafGetArgs, client: &Client) -> Result<(), CliError> {
    let setup = |source: std::io::Error| CliError::Setup { what: "the signal handlers", source: source.into() };
    start_logs(&LogSettings { format: LogFormat::Auto, level: "info".into() })?;
    harden_process();
    let wanted = &arguments.renewal;
    let command = wanted.exec.clone().map(Telling::Run);
    let settings = FilesSettings {
        service: arguments.service.unresolved().clone(),
        directory: arguments.out.clone(),
        access: Access { owner: wanted.owner.clone(), mode: wanted.mode.unwrap_or_default() },
        telling: command.or_else(|| wanted.signal.clone().map(Telling::Signal)),
        pkcs12_password_file: wanted.pkcs12_password_file.clone(),
    };
    let troubles = Arc::<Troubles>::default();
    let (clock, entropy) = (Arc::new(MachineClock), Arc::new(MachineEntropy));
    let kept = KeptFiles { settings, troubles: troubles.clone(), clock, entropy };
    let mut feed = ServerFeed {
        client,
        arguments,
        identity: None,
        held: None,
        active: String::new(),
        roots: Vec::new(),
        known: None,
    };
    let mut terminate = signal(SignalKind::terminate()).map_err(setup)?;
    tokio::select! {
        error = kept.keep(&mut feed) => return Err(of_keeping(error)),
        result = tokio::signal::ctrl_c() => result.map_err(setup)?,
        _ = terminate.recv() => {}
    }
    troubles.text().map_or(Ok(()), |trouble| Err(CliError::NotFresh(trouble)))
}

fn of_keeping(error: KeepError<CliError>) -> CliError {
    match error {
        KeepError::Feed(error) => error,
        error => CliError::Setup { what: "the files", source: error.into() },
    }
}

/// Leaves that a server signs for keys that are made here.
struct ServerFeed<'a> {
    client: &'a Client,
    arguments: &'a LeafGetArgs,
    identity: Option<SpiffeId>,
    held: Option<Held>,
    /// The key id of the root that was active last.
    active: String,
    /// The roots that were given last.
    roots: Vec<Der>,
    /// The hash of the answer with them.
    known: Option<String>,
}

/// The leaf of now.
struct Held {
    key: SecretKey,
    serial: Serial,
    leaf: Der,
    chain: Vec<Der>,
    /// The key id of its root.
    root: String,
    not_after: Timestamp,
    signed_at: Timestamp,
    renew_at: Timestamp,
}

impl Held {
    /// When it is renewed, by the root that is active.
    fn due_at(&self, active: &str) -> Timestamp {
        if self.root == active { self.renew_at } else { self.renew_at.min(self.signed_at.plus(REST)) }
    }
}

impl ServerFeed<'_> {
    async fn sign(&mut self) -> Result<Held, CliError> {
        let identity = match &self.identity {
            Some(identity) => identity.clone(),
            None => self.identity.insert(self.arguments.identity(self.client).await?).clone(),
        };
        let (key, _, served) = self.arguments.sign(&identity, self.client).await?;
        let unusable = |why: String| CliError::Certificate { what: "the server's answer".into(), why };
        let served = pem::decode_certificates(&served).map_err(|error| unusable(error.to_string()))?;
        let read = |der: &Der| CertificateFacts::read(der.as_bytes()).map_err(|error| unusable(error.to_string()));
        let [leaf, chain @ ..] = served.as_slice() else { return Err(unusable("it holds no leaf".into())) };
        let issuer = chain.first().ok_or_else(|| unusable("the issuer is not behind the leaf".into()))?;
        let (facts, root) = (read(leaf)?, read(issuer)?.authority_key_id);
        let now = MachineClock.now();
        Ok(Held {
            key,
            serial: facts.serial,
            leaf: leaf.clone(),
            chain: chain.to_vec(),
            root: root.map(|root| root.to_string()).unwrap_or_default(),
            not_after: facts.not_after,
            signed_at: now,
            renew_at: renewal_of(facts.not_before, facts.not_after, now, spread(&MachineEntropy)),
        })
    }

    /// Whether the leaf of now is revoked. A server of an older version cannot say it, and one that is away says it later.
    async fn is_revoked(&self) -> bool {
        let Some(held) = &self.held else { return false };
        let answer = self.client.read(REVOCATION, &[("serial", held.serial.to_string())]).await;
        answer.is_ok_and(|answer| answer["Revoked"] == true)
    }

    /// The roots: at once if they are others than those that were given, else when they are, or the leaf is due.
    async fn roots(&self) -> Result<(Roots, Option<String>), CliError> {
        let due = self.held.as_ref().map(|held| held.due_at(&self.active).since(MachineClock.now()));
        let wait = due.unwrap_or(LOOK_AGAIN).clamp(PAUSE_MIN, LOOK_AGAIN);
        self.client.read_changed(ROOTS, self.known.as_deref(), wait).await
    }
}

impl LeafFeed for ServerFeed<'_> {
    type Error = CliError;

    async fn next(&mut self) -> Result<Contents, CliError> {
        loop {
            let (told, hash) = self.roots().await?;
            self.active = told.active_root_id;
            let is_due = self.held.as_ref().is_none_or(|held| held.due_at(&self.active) <= MachineClock.now());
            let is_due = is_due || self.is_revoked().await;
            if !is_due && hash == self.known {
                continue;
            }
            if is_due {
                self.held = Some(self.sign().await?);
            }
            let unusable =
                |error: pem::PemError| CliError::Certificate { what: "a root".into(), why: error.to_string() };
            let roots = told.roots.iter().map(|root| pem::decode_certificates(&root.root_cert));
            let roots = roots.collect::<Result<Vec<_>, _>>().map_err(unusable)?.concat();
            self.known = hash;
            // A bridge to a root is news of the answer, and none of the files.
            let Some(held) = self.held.as_ref().filter(|_| is_due || roots != self.roots) else { continue };
            let (key, leaf, chain) = (copy_of(&held.key), held.leaf.clone(), held.chain.clone());
            self.roots.clone_from(&roots);
            return Ok(Contents { key, leaf, chain, roots, not_after: held.not_after });
        }
    }

    /// A server that is away comes back, and a limit ends; what it refuses to this token or this request it refuses again. This is asked only
    /// while no leaf has come: what was right once is right again.
    fn passes(error: &CliError) -> bool {
        match error {
            CliError::Unreachable { source, .. } => !source.is_builder() && !is_of_settings(source),
            CliError::NotYet { .. } => true,
            CliError::Refused { status, .. } => *status == 429 || *status >= 500,
            _ => false,
        }
    }
}

/// Whether a server answers, but not as the address or the CA file has it: TLS where none is expected or the other way round, or a certificate
/// of somebody else. One that has ended or not begun is a matter of clocks, which are set right after a start.
fn is_of_settings(error: &(dyn Error + 'static)) -> bool {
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
    use crate::cli::client::connection::Connection;

    /// Why nobody answers who has just gone.
    async fn refusal(token: Option<&str>) -> CliError {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = format!("http://{}", listener.local_addr().expect("an address"));
        drop(listener);
        let connection = Connection { address, token: token.map(str::to_owned), cacert: None, namespace: None };
        Client::new(connection).expect("a client").read(ROOTS, &[]).await.expect_err("nobody is there")
    }

    #[tokio::test]
    async fn a_wrong_setting_ends_the_command_and_a_server_that_is_away_does_not() {
        assert!(!ServerFeed::passes(&refusal(Some("a\nb")).await), "no header has a line end");
        assert!(ServerFeed::passes(&refusal(Some("a")).await));
        let tls = |error: rustls::Error| io::Error::other(io::Error::new(io::ErrorKind::InvalidData, error));
        for (error, is_wrong) in [
            (tls(CertificateError::UnknownIssuer.into()), true),
            (tls(CertificateError::NotValidForName.into()), true),
            (tls(CertificateError::Expired.into()), false),
            (tls(CertificateError::NotValidYet.into()), false),
            (tls(InvalidMessage::InvalidContentType.into()), true),
            (io::Error::other("invalid HTTP version parsed"), true),
            (io::ErrorKind::ConnectionRefused.into(), false),
        ] {
            assert_eq!(is_of_settings(&error), is_wrong, "{error}");
        }
    }
}
