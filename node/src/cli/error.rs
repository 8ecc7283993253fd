//! Why a command failed, said to a person: what happened, to what, why, and what to do next. Exit code 2: the command was used wrongly.

pub(crate) mod redaction;

use std::{error::Error, io, path::PathBuf};

use carrack_base::{
    config::ConfigError,
    data_directory::DataDirectoryError,
    keys::secret::KeyError,
    terminal_text::{multi_line, single_line, with_indentation},
};
use carrack_daemon::{proxy::ProxyError, server::error_reason::ErrorReason};
use carrack_raft::error_chain::{chain_of, find_cause, message_of};
use carrack_startup::{AgentStartError, StartError};

use super::dev::DevError;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The command line or the environment cannot be used.
    #[error("{what}")]
    Usage {
        /// What was given, and why it is refused.
        what: String,
        /// What to do.
        next: String,
    },
    /// The configuration cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The proxy could not begin.
    #[error(transparent)]
    Proxy(ProxyError),
    /// No answer came.
    #[error("no answer from the server at {address} to {request}")]
    Unreachable {
        /// The server.
        address: String,
        /// The request's method and path.
        request: String,
        /// The reason.
        #[source]
        source: reqwest::Error,
    },
    /// The server refused.
    #[error("the server at {address} refused {request} with status {status}: {text}")]
    Refused {
        /// The server.
        address: String,
        /// The request's method and path.
        request: String,
        /// The HTTP status.
        status: u16,
        /// The specific cause, if the CLI handles it specially.
        reason: Option<ErrorReason>,
        /// What the server said.
        text: String,
    },
    /// The server has recorded what was asked for, and it is not done.
    #[error("{text}")]
    NotYet {
        /// What the server said.
        text: String,
    },
    /// The answer is not what this version expects.
    #[error("the answer of the server at {address} to {request} is not understood")]
    NotUnderstood {
        /// The server.
        address: String,
        /// The request's method and path.
        request: String,
        /// The reason.
        #[source]
        source: serde_json::Error,
    },
    /// The answer is too long.
    #[error("the answer of the server at {address} to {request} is longer than {bytes_max} bytes")]
    TooLong {
        /// The server.
        address: String,
        /// The request's method and path.
        request: String,
        /// The limit.
        bytes_max: usize,
    },
    /// What was to be deleted is not there. Scripts delete twice, so that is no failure.
    #[error("{what}")]
    Absent {
        /// What is missing.
        what: String,
        /// What to do.
        next: String,
    },
    /// A certificate or CSR cannot be used.
    #[error("{what} cannot be used: {why}")]
    Certificate {
        /// What was looked at.
        what: String,
        /// What is wrong with it.
        why: String,
    },
    /// The issuance log that the server shows is not the one that was shown before.
    #[error(
        "the issuance log does not hold together at record {sequence}: its hash is {shown}, but its contents give {computed}"
    )]
    BrokenChain {
        /// The record.
        sequence: u64,
        /// The hash that the server shows.
        shown: String,
        /// The hash that the record and the one before give.
        computed: String,
    },
    /// A key could not be made or used.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A file could not be read or written.
    #[error("cannot {action} {path}")]
    File {
        /// What was tried.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// The client could not be set up.
    #[error("cannot set up {what}")]
    Setup {
        /// What was set up.
        what: &'static str,
        /// The reason.
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    /// A server did not start.
    #[error("the server did not start")]
    Server(#[source] Box<StartError>),
    /// An agent did not start.
    #[error("the agent did not start")]
    Agent(#[source] Box<AgentStartError>),
    /// The development datacenter failed.
    #[error("the development datacenter failed")]
    Dev(#[source] Box<DevError>),
    /// What was asked for is printed: the datacenter has problems.
    #[error("the datacenter has problems")]
    Problems,
    /// The files that were kept fresh are not all that they should be.
    #[error("{0}")]
    NotFresh(String),
    /// The output could not be written.
    #[error("cannot write the output")]
    Output(#[source] io::Error),
}

impl From<AgentStartError> for CliError {
    fn from(error: AgentStartError) -> Self {
        Self::Agent(Box::new(error))
    }
}

impl From<StartError> for CliError {
    fn from(error: StartError) -> Self {
        Self::Server(Box::new(error))
    }
}

impl From<DevError> for CliError {
    fn from(error: DevError) -> Self {
        Self::Dev(Box::new(error))
    }
}

impl CliError {
    /// A usage error.
    pub fn usage(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self::Usage { what: what.into(), next: next.into() }
    }

    /// The process's exit code: 2 for wrong use, 3 for problems of the datacenter, 0 where nothing was left to do, 1 for anything else.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage { .. } => 2,
            Self::Problems => 3,
            Self::Absent { .. } => 0,
            _ => 1,
        }
    }

    /// Whether the reader of the output went away, which is no failure (`carrack ... | head`).
    pub fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// What to do next, if anything is known.
    fn next(&self) -> Option<String> {
        Some(match self {
            Self::Usage { next, .. } | Self::Absent { next, .. } => next.clone(),
            Self::Config(_) => "correct the settings above; `carrack config validate` checks them without a start".into(),
            Self::Server(error) => match &**error {
                StartError::Data(DataDirectoryError::Io { source, .. }) => storage_advice(source)?.into(),
                StartError::Keys { .. } | StartError::Open(_) | StartError::Own(_) => storage_advice(find_cause(&**error)?)?.into(),
                _ => return None,
            },
            Self::Agent(error) => match &**error {
                AgentStartError::Directory(_) | AgentStartError::Join(_) => storage_advice(find_cause(&**error)?)?.into(),
                _ => return None,
            },
            Self::Unreachable { source, .. } if is_scheme_mismatch(source) => {
                "something answers there, but with TLS where the address has none, or the other way round: write https:// for port 8501, and \
                 http:// for port 8500"
                    .into()
            }
            Self::Unreachable { source, .. } if chain_of(source).contains("failed to parse header value") => {
                "the token has a character that no token has, such as a line break: give it without".into()
            }
            Self::Unreachable { source, .. } => match find_cause(source) {
                Some(rustls::Error::InvalidCertificate(error)) => certificate_advice(error).into(),
                _ => "is a server running there? Name another one with --http-addr or CARRACK_HTTP_ADDR".into(),
            },
            Self::Refused { request, status, reason, .. } => refusal_advice(request, *status, *reason)?.into(),
            Self::NotUnderstood { .. } => "is that a carrack server, and of this version?".into(),
            Self::BrokenChain { .. } => "keep this output: a server rewrote its log, or answers were changed on the way".into(),
            _ => return None,
        })
    }

    /// The whole text for a person: the error, what caused it, what to do next.
    pub fn report(&self) -> String {
        self.redacted_report(str::to_owned)
    }

    /// Like [`Self::report`]. `redact` runs before the sanitizer, which would alter the secrets that it searches for.
    pub(super) fn redacted_report(&self, redact: impl Fn(&str) -> String) -> String {
        let kind = if matches!(self, Self::Absent { .. }) { "note" } else { "error" };
        let sanitize = match self {
            // One problem per line, each sanitized already.
            Self::Config(ConfigError::Problems(_)) => multi_line,
            // A server's response may include a policy or a manifest to apply, so its lines must stay usable.
            Self::Refused { .. } => with_indentation,
            _ => single_line,
        };
        let mut text = format!("{kind}: {}\n", sanitize(&redact(&self.to_string())));
        let causes = std::iter::successors(self.source(), |&error| error.source());
        let details = causes.map(|cause| ("because", message_of(cause))).chain(self.next().map(|next| ("next", next)));
        text.extend(details.map(|(label, detail)| format!("  {label}: {}\n", single_line(&redact(&detail)))));
        text
    }
}

/// The remedy for a failed read or write in the data directory.
fn storage_advice(error: &io::Error) -> Option<&'static str> {
    match error.kind() {
        io::ErrorKind::PermissionDenied => Some(
            "run carrack as the user that owns the data directory, give this user the directory and its contents (`chown -R`), or choose \
             another one with --data-dir",
        ),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Some("the disk is full: free some space or enlarge the volume, and delete nothing in the data directory")
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            Some("mount the volume writable, or choose another directory with --data-dir")
        }
        _ => None,
    }
}

/// The remedy for a rejected HTTPS certificate.
fn certificate_advice(error: &rustls::CertificateError) -> &'static str {
    use rustls::CertificateError as Invalid;
    match error {
        Invalid::Expired
        | Invalid::ExpiredContext { .. }
        | Invalid::NotValidYet
        | Invalid::NotValidYetContext { .. } => {
            "compare this host's clock with the server's, and correct the one that is wrong"
        }
        Invalid::NotValidForName | Invalid::NotValidForNameContext { .. } => {
            "connect with the server's advertised address or its node name"
        }
        _ => {
            "a server answers, but its certificate is not of the CA in that file: give its `server-ca.pem`, not the roots of the mesh"
        }
    }
}

/// Whether the client uses TLS and the server does not, or the reverse.
pub(super) fn is_scheme_mismatch(error: &(dyn Error + 'static)) -> bool {
    // reqwest does not expose hyper's parse errors as a type.
    matches!(find_cause(error), Some(rustls::Error::InvalidMessage(_)))
        || chain_of(error).to_ascii_lowercase().contains("invalid http ")
}

/// The remedy for an error response. Most 5xx responses state their own.
fn refusal_advice(request: &str, status: u16, reason: Option<ErrorReason>) -> Option<&'static str> {
    Some(match (reason, status) {
        // An agent does not have all the routes of a server.
        (Some(ErrorReason::UnknownRoute), _) => {
            "is it an agent? Give the address of a server with --http-addr or CARRACK_HTTP_ADDR"
        }
        (Some(ErrorReason::BootstrapDone), _) => "the management token was made already: use that one",
        (Some(ErrorReason::NoServerReachable), _) => {
            "the agent's log says why; ask a server itself with --http-addr or CARRACK_HTTP_ADDR"
        }
        (Some(ErrorReason::BootstrapNotLocal), _) => {
            "run this command there, or show a server the secret of its data directory with --secret"
        }
        (Some(ErrorReason::PlatformUnavailable), _) => {
            "the servers must reach the platform of this auth method, with valid credentials: fix that, or change the settings with \
             `carrack acl auth-method update`; then try again"
        }
        (_, 500..=599) if request.ends_with("/v1/carrack/status") => {
            "ask another server with --http-addr or CARRACK_HTTP_ADDR, or try again"
        }
        (Some(ErrorReason::AuthMethodNotFound), _) => {
            "check the name: `carrack acl auth-method list` shows what exists"
        }
        (Some(ErrorReason::TokenNotFound), _) => {
            "this token is unknown here: it is mistyped, deleted, or has ended; give another one with --token or CARRACK_TOKEN"
        }
        (Some(ErrorReason::NoBindingRule), _) => "run that command where there is a token with `acl:read`",
        (_, 403) if request.ends_with("/v1/acl/login") => "show another token with --bearer-token-file",
        (Some(ErrorReason::Halted), _) => "`carrack ca status` says where it is halted",
        (Some(ErrorReason::NoLeader), _) => {
            "a majority of the servers must run and reach each other; `carrack status` shows which do not"
        }
        (_, 400) => "correct what the server names",
        (_, 401 | 403) => "give a token that may do this with --token or CARRACK_TOKEN",
        (_, 404) => "check the name; the `list` commands show what exists",
        (_, 429) => "the server limits requests: try again later",
        (_, 501) => "this server cannot do that yet",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_says_what_why_and_what_next() {
        let source = io::Error::new(io::ErrorKind::PermissionDenied, "permission denied");
        let error = CliError::File { action: "read", path: "ca.pem".into(), source };
        assert_eq!(error.report(), "error: cannot read ca.pem\n  because: permission denied\n");
        let refused = CliError::Refused {
            address: "http://127.0.0.1:8500".into(),
            request: "GET /v1/acl/tokens".into(),
            status: 403,
            reason: None,
            text: "Permission denied".into(),
        };
        let report = refused.report();
        let (error, next) = report.split_once("\n  next: ").unwrap();
        assert!(error.starts_with("error: ") && error.ends_with("403: Permission denied"), "{report}");
        assert!(error.contains("http://127.0.0.1:8500") && error.contains("GET /v1/acl/tokens"), "{report}");
        assert!(next.contains("--token"), "{report}");
    }

    #[test]
    fn the_advice_depends_on_the_reason_and_the_status() {
        let (tokens, login, health) = ("GET /v1/acl/tokens", "POST /v1/acl/login", "GET /v1/carrack/status");
        for (request, status, reason, advice) in [
            (tokens, 403, Some(ErrorReason::TokenNotFound), "mistyped"),
            (tokens, 404, None, "`list`"),
            (login, 403, Some(ErrorReason::AuthMethodNotFound), "`carrack acl auth-method list`"),
            (login, 403, Some(ErrorReason::NoBindingRule), "`acl:read`"),
            (login, 403, None, "--bearer-token-file"),
            (login, 503, Some(ErrorReason::PlatformUnavailable), "`carrack acl auth-method update`"),
            (login, 503, Some(ErrorReason::NoLeader), "majority"),
            (health, 503, Some(ErrorReason::NoLeader), "another server"),
            (health, 503, Some(ErrorReason::NoServerReachable), "agent's log"),
            ("PUT /v1/acl/bootstrap", 403, Some(ErrorReason::BootstrapNotLocal), "--secret"),
        ] {
            let next = refusal_advice(request, status, reason).unwrap();
            assert!(next.contains(advice), "{reason:?}: {next}");
        }
    }

    #[test]
    fn only_a_missing_leader_gets_advice_about_the_leader() {
        assert_eq!(refusal_advice("PUT /v1/acl/token", 503, None), None);
    }

    #[test]
    fn each_storage_failure_has_its_own_advice() {
        for (kind, advice) in [
            (io::ErrorKind::PermissionDenied, "chown -R"),
            (io::ErrorKind::StorageFull, "the disk is full"),
            (io::ErrorKind::ReadOnlyFilesystem, "mount the volume writable"),
        ] {
            let failure = || DataDirectoryError::Io { what: "write", path: "data".into(), source: kind.into() };
            let agent = AgentStartError::Directory(failure().into());
            for error in [CliError::from(StartError::Data(failure())), agent.into()] {
                assert!(error.report().contains(advice), "{}", error.report());
            }
        }
    }

    #[test]
    fn wrong_use_is_2_and_failure_is_1() {
        assert_eq!(CliError::usage("a", "b").exit_code(), 2);
        assert_eq!(CliError::Output(io::ErrorKind::Other.into()).exit_code(), 1);
    }
}
