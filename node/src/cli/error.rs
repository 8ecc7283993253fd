//! Why a command failed, said to a person: what happened, to what, why, and what to do next. Exit code 2: the command was used wrongly.

use std::{error::Error, io, path::PathBuf};

use carrack_api::http::error::HttpError;
use carrack_assembly::{AgentStartError, StartError};
use carrack_host::{
    config::ConfigError,
    data_directory::DataDirectoryError,
    keys::secret::KeyError,
    terminal_text::{multi_line, single_line, with_indentation},
};
use carrack_raft::error_chain::{chain_of, find_cause, message_of};
use carrack_roles::proxy::ProxyError;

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
            Self::Unreachable { source, .. } if speaks_otherwise(&chain_of(source)) => {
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
            // What an agent says of a server's route.
            Self::Refused { status: 404, text, .. } if text.contains("not a recognized HTTP API endpoint") => {
                "is it an agent? Give the address of a server with --http-addr or CARRACK_HTTP_ADDR".into()
            }
            Self::Refused { text, .. } if text.contains("ACL bootstrap no longer allowed") => {
                "the management token was made already: use that one".into()
            }
            Self::Refused { text, .. } if text.contains("has to answer this, and this agent reaches none") => {
                "the agent's log says why; ask a server itself with --http-addr or CARRACK_HTTP_ADDR".into()
            }
            Self::Refused { status: 403, text, .. } if text.contains("made on the machine of a server") => {
                "run this command there, or show a server the secret of its data directory with --secret".into()
            }
            Self::Refused { status: 503, text, .. } if is_of_platform(text) => {
                "the servers must reach the platform of this auth method, with valid credentials: fix that, or change the settings with \
                 `carrack acl auth-method update`; then try again"
                    .into()
            }
            Self::Refused { request, status: 500..=599, .. } if request.ends_with("/v1/carrack/status") => {
                "ask another server with --http-addr or CARRACK_HTTP_ADDR, or try again".into()
            }
            Self::Refused { status: 403, text, .. } if text.starts_with("ACL not found: auth method") => {
                "check the name: `carrack acl auth-method list` shows what exists".into()
            }
            // Whatever else is not found is no fault of the token.
            Self::Refused { text, .. } if matches!(text.as_str(), "ACL not found" | "Permission denied: ACL not found") => {
                "this token is unknown here: it is mistyped, deleted, or has ended; give another one with --token or CARRACK_TOKEN".into()
            }
            Self::Refused { text, .. } if text.contains("`carrack acl binding-rule test") => {
                "run that command where there is a token with `acl:read`".into()
            }
            Self::Refused { request, status: 403, .. } if request.ends_with("/v1/acl/login") => {
                "show another token with --bearer-token-file".into()
            }
            Self::Refused { text, .. } if text.starts_with("issuing is halted") => "`carrack ca status` says where it is halted".into(),
            // Consul's fixed text. Other 5xx responses state their own remedy.
            Self::Refused { text, .. } if *text == HttpError::NoLeader.to_string() => {
                "a majority of the servers must run and reach each other; `carrack status` shows which do not".into()
            }
            Self::Refused { status, .. } => next_after(*status)?.into(),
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

/// Whether TLS meets a port without it, or the other way round.
pub(super) fn speaks_otherwise(reason: &str) -> bool {
    let reason = reason.to_ascii_lowercase();
    ["received corrupt message", "invalid http "].iter().any(|words| reason.contains(words))
}

/// Whether a platform, which tells the servers who a workload is, has not answered them.
fn is_of_platform(text: &str) -> bool {
    text.starts_with("the keys at ") || text.starts_with("the auth method `")
}

fn next_after(status: u16) -> Option<&'static str> {
    match status {
        400 => Some("correct what the server names"),
        401 | 403 => Some("give a token that may do this with --token or CARRACK_TOKEN"),
        404 => Some("check the name; the `list` commands show what exists"),
        429 => Some("the server limits requests: try again later"),
        501 => Some("this server cannot do that yet"),
        _ => None,
    }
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
            text: "Permission denied".into(),
        };
        assert_eq!(
            refused.report(),
            "error: the server at http://127.0.0.1:8500 refused GET /v1/acl/tokens with status 403: Permission denied\n  \
             next: give a token that may do this with --token or CARRACK_TOKEN\n"
        );
    }

    #[test]
    fn the_advice_fits_what_was_refused() {
        let next = |request: &str, status: u16, text: &str| {
            let refused = CliError::Refused {
                address: "http://127.0.0.1:8500".into(),
                request: request.into(),
                status,
                text: text.into(),
            };
            refused.next().unwrap_or_default()
        };
        assert!(next("GET /v1/acl/tokens", 403, "ACL not found").contains("this token is unknown here"));
        let login = "POST /v1/acl/login";
        for (request, status, text, advice) in [
            ("GET /v1/acl/policy/name/x", 404, "ACL not found: no policy has this name", "check the name; the `list`"),
            (login, 403, "ACL not found: auth method \"gitlb\" not found", "`carrack acl auth-method list`"),
            (login, 503, "the keys at https://idp cannot be asked for: timed out", "must reach the platform"),
            (
                login,
                503,
                "the auth method `k8s` cannot ask the Kubernetes API server: it is off",
                "must reach the platform",
            ),
            (login, 503, "No cluster leader", "a majority of the servers"),
            ("GET /v1/carrack/status", 503, "No cluster leader", "ask another server"),
            (
                "GET /v1/carrack/status",
                503,
                "a server has to answer this, and this agent reaches none: silence",
                "ask a server itself",
            ),
            (
                "PUT /v1/acl/bootstrap",
                403,
                "Permission denied: the first management token is made on the machine of a server: run `carrack acl bootstrap` there",
                "run this command there",
            ),
        ] {
            let next = next(request, status, text);
            assert!(next.contains(advice), "{text}: {next}");
        }
    }

    #[test]
    fn only_a_missing_leader_gets_advice_about_the_leader() {
        let text = "too few servers have free space".into();
        let refused = CliError::Refused { address: "a".into(), request: "PUT /v1/acl/token".into(), status: 503, text };
        assert_eq!(refused.next(), None);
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
