//! CLI errors. Each is printed with what failed, its chain of causes, and advice on what to do next.

pub mod redaction;
pub mod token_path;

use std::{error::Error, fmt, io, path::PathBuf};

use carrack_agent::server_connection::AgentRejected;
use carrack_agent_api::agent::AgentStartError;
use carrack_base::{
    config::ConfigError,
    keys::secret::KeyError,
    terminal_text::{escape_json, multi_line, single_line, with_indentation},
};
use carrack_client::{
    endpoints::{
        CREATE_FEDERATION_TOKEN, CREATE_JOIN_TOKEN, CREATE_POLICY, CREATE_ROLE, LOG_IN, LOG_IN_AGENT, LOG_IN_POD_AGENT,
        READ_AGENT_CACHE, READ_STATUS,
    },
    error_reason::ErrorReason,
};
use carrack_ports::error_chain::{find_cause, format_chain, readable_message};
use carrack_proxy::{DeregisterError, ProxyError};
use serde_json::json;

/// An error that makes a command fail.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// An argument or environment variable is invalid.
    #[error("{what}")]
    Usage {
        /// The invalid input and the reason it was rejected.
        what: String,
        /// Advice on how to fix the error.
        next: String,
    },
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The configuration of a new server is invalid, possibly because its token has not supplied any defaults.
    #[error("{config}")]
    ConfigWithoutToken {
        config: Box<ConfigError>,
        /// The reason why the token is unusable.
        #[source]
        token: Box<CliError>,
    },
    /// The proxy failed to start.
    #[error(transparent)]
    Proxy(ProxyError),
    #[error(transparent)]
    Redirect(carrack_proxy::RedirectError),
    #[error("{0}")]
    NotReadyForStrictMode(String),
    #[error(transparent)]
    Deregister(DeregisterError),
    /// The request got no response.
    #[error("no response from the server at {address} to {request}")]
    Unreachable {
        address: String,
        /// The request's method and path.
        request: String,
        #[source]
        source: reqwest::Error,
    },
    /// The server returned an error status.
    #[error("the server at {address} rejected {request} with status {status}: {text}")]
    Refused {
        address: String,
        /// The request's method and path.
        request: String,
        status: u16,
        /// The cause of the error response, if it is one of the causes that the CLI recognizes and handles specially.
        reason: Option<ErrorReason>,
        /// The error message from the response body.
        text: String,
        ids: Box<ResponseIds>,
        token_source: TokenSource,
    },
    /// The server accepted the request (HTTP 202), but has not carried it out yet.
    #[error("{text}")]
    Pending {
        /// The message from the response body.
        text: String,
    },
    /// The response does not have the format that this version expects.
    #[error("cannot parse the response of the server at {address} to {request}")]
    InvalidResponse {
        address: String,
        /// The request's method and path.
        request: String,
        #[source]
        source: serde_json::Error,
    },
    /// The response exceeds the size limit.
    #[error("the response of the server at {address} to {request} exceeds the limit of {bytes_max} bytes")]
    ResponseTooLarge {
        address: String,
        /// The request's method and path.
        request: String,
        bytes_max: usize,
    },
    /// The object to delete does not exist. The exit code is 0, so that deletions in scripts are idempotent.
    #[error("{what}")]
    NothingToDelete {
        /// The message that names the missing object.
        what: String,
        /// Advice on what to do next.
        next: String,
    },
    /// An error that already says what has failed.
    #[error(transparent)]
    Other(AdvisedError),
    /// An operation failed.
    #[error("{what}")]
    Failed {
        what: String,
        /// The suggested next step.
        next: Option<&'static str>,
        #[source]
        source: Option<Box<dyn Error + Send + Sync>>,
    },
    /// A certificate or CSR is invalid.
    #[error("{what} cannot be used: {reason}")]
    Certificate {
        /// The source of the certificate or CSR, such as a file name.
        what: String,
        reason: String,
    },
    /// The hash chain of the issuance log failed verification.
    #[error(
        "the hash chain of the issuance log is broken at record {sequence}: the server reports the hash {reported}, \
         but the computed hash is {computed}"
    )]
    BrokenChain {
        /// The sequence number of the issuance log record whose hash does not match.
        sequence: u64,
        /// The hash that the server reported.
        reported: String,
        /// The hash computed from the record and the previous record's hash.
        computed: String,
    },
    /// A key could not be generated or used.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A file could not be read or written.
    #[error("cannot {action} {path}")]
    File {
        /// The file operation that failed, as the verb in the message "cannot ACTION PATH".
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A component such as the HTTP client or the async runtime could not be initialized.
    #[error("cannot set up {what}")]
    Setup {
        /// The name of the component that could not be initialized.
        what: &'static str,
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    #[error("the agent failed to start")]
    Agent(#[source] Box<AgentStartError>),
    #[error("the sidecar agent has stopped, and logs in again when it is restarted")]
    SidecarRejected(#[source] AgentRejected),
    /// `carrack status --quiet` found problems, and has already printed them.
    #[error("the datacenter has problems")]
    Problems,
    /// `carrack diagnose` could not check a step, and has already printed why.
    #[error("a step is unknown")]
    Inconclusive,
    /// `carrack leaf get --renew` could not keep the certificate files up to date.
    #[error("{0}")]
    Renewal(String),
    /// The rotation that `carrack ca rotate --watch` started did not take effect.
    #[error("rotation {0} was rolled back")]
    RolledBack(u64),
    #[error("cannot write the output")]
    Output(#[source] io::Error),
    /// The output failed before a new secret was printed.
    #[error("the new secret was created, but it is lost because the output cannot be written")]
    SecretLost(#[source] io::Error),
}

/// An error with a suggested next step. It has the message and the causes of `error`.
#[derive(Debug)]
pub struct AdvisedError {
    error: Box<dyn Error + Send + Sync>,
    next: Option<&'static str>,
}

impl fmt::Display for AdvisedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl Error for AdvisedError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}

/// The origin of a request's token, which determines the advice after a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenSource {
    /// A flag or variable supplied the token, or there is none.
    Settings,
    /// The supplied token looks like a file path.
    MisplacedPath,
    SavedLogin,
    /// There is no token, because the saved login has expired or belongs to another datacenter.
    UnusableLogin,
    /// There is no token, because the request is part of a sign-in.
    SignIn,
}

/// The identifying headers of an error response. A load balancer's response has none.
#[derive(Debug, Default)]
pub struct ResponseIds {
    pub code: Option<String>,
    pub request_id: Option<String>,
    /// The namespaces that a refused sign-in could choose.
    pub namespace_choices: Vec<String>,
}

impl From<AgentStartError> for CliError {
    fn from(error: AgentStartError) -> Self {
        Self::Agent(Box::new(error))
    }
}

impl CliError {
    /// Creates a usage error from a message and advice on how to fix it.
    pub fn usage(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self::Usage { what: what.into(), next: next.into() }
    }

    /// Creates an error that names the failed operation, with `source` as its cause.
    pub fn failed(what: impl Into<String>, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Failed { what: what.into(), next: None, source: Some(source.into()) }
    }

    /// Wraps an error that already says what has failed.
    pub fn other(error: impl Into<Box<dyn Error + Send + Sync>>, next: Option<&'static str>) -> Self {
        Self::Other(AdvisedError { error: error.into(), next })
    }

    /// Returns the exit code: 2 for a usage error, 3 if the datacenter has problems, 0 if the object to delete did not
    /// exist, and 1 otherwise.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage { .. } => 2,
            Self::Problems => 3,
            Self::NothingToDelete { .. } => 0,
            _ => 1,
        }
    }

    /// Returns advice on what to do next, if there is any for this error.
    fn advice(&self) -> Option<String> {
        Some(match self {
            Self::Usage { next, .. } | Self::NothingToDelete { next, .. } => next.clone(),
            Self::SecretLost(_) => "repeat the command with --out FILE, which saves the secret in a file".into(),
            Self::Failed { next, .. } | Self::Other(AdvisedError { next, .. }) => (*next)?.into(),
            Self::Config(_) => {
                "correct the settings above; `carrack config validate` checks a server's settings, and `carrack \
                 config validate --agent` checks an agent's"
                    .into()
            }
            Self::ConfigWithoutToken { token, .. } => {
                let fix = token.advice().unwrap_or_else(|| "correct the token first".into());
                format!("{fix}; a valid token supplies the default of advertise.address")
            }
            Self::Agent(error) => match &**error {
                AgentStartError::Directory(_) | AgentStartError::Join(_) => {
                    storage_advice(find_cause(&**error)?)?.into()
                }
                _ => return None,
            },
            Self::Unreachable { source, .. } if is_scheme_mismatch(source) => {
                "the address is reachable, but the client and the server disagree on whether to use TLS: use \
                 https:// for port 8501, and http:// for port 8500"
                    .into()
            }
            Self::Unreachable { source, .. } if format_chain(source).contains("failed to parse header value") => {
                "the token contains an invalid character, such as a line break: remove it and try again".into()
            }
            Self::Unreachable { source, .. } => match find_cause(source) {
                Some(rustls::Error::InvalidCertificate(error)) => certificate_advice(error).into(),
                _ => "check that a server is running at that address, or select another one with --http-addr or \
                     CARRACK_HTTP_ADDR"
                    .into(),
            },
            Self::Refused {
                reason: Some(ErrorReason::TokenNotFound),
                token_source: TokenSource::MisplacedPath,
                ..
            } => {
                format!("the token looks like a file path; {}", token_path::ADVICE)
            }
            Self::Refused { ids, .. } if let Some(first) = ids.namespace_choices.first() => {
                format!("select the namespace with a flag, as in `carrack login --oidc --namespace {first}`")
            }
            // The server's message names the remedy, and a token would not help.
            Self::Refused { status: 401 | 403, token_source: TokenSource::SignIn, .. } => return None,
            Self::Refused { request, status, reason, ids, token_source, .. } => {
                let specific = ids.code.as_deref().and_then(|code| code_advice(request, code));
                let specific = specific.or_else(|| saved_login_advice(*token_source, *status, *reason));
                specific.or_else(|| refusal_advice(request, *status, *reason))?.into()
            }
            Self::InvalidResponse { .. } => {
                "check that the address belongs to a carrack server of the same version as this CLI".into()
            }
            Self::BrokenChain { .. } => {
                "keep this output as evidence: either a server rewrote its issuance log, or responses were modified \
                 in transit"
                    .into()
            }
            _ => return None,
        })
    }

    /// Formats the error for the user, with its causes and advice.
    pub fn report(&self) -> String {
        self.redacted_report(str::to_owned)
    }

    /// Like [`Self::report`], but applies `redact` to each message. Redaction runs before terminal sanitizing, which
    /// could alter a secret so that it no longer matches.
    pub(crate) fn redacted_report(&self, redact: impl Fn(&str) -> String) -> String {
        let kind = if matches!(self, Self::NothingToDelete { .. }) { "note" } else { "error" };
        let sanitize = match self {
            // The message has one problem per line, and each line is already sanitized.
            Self::Config(ConfigError::Problems(_)) | Self::ConfigWithoutToken { .. } => multi_line,
            // A server's response may include a policy or a manifest to apply, so its lines must stay usable.
            Self::Refused { .. } => with_indentation,
            _ => single_line,
        };
        let mut text = format!("{kind}: {}\n", sanitize(&redact(&self.to_string())));

        let causes = std::iter::successors(self.source(), |&error| error.source());
        // Status 503 has many causes, and the code distinguishes those that are worth a retry.
        let code = match self {
            Self::Refused { status: 503, ids, .. } => ids.code.clone().map(|code| ("code", code)),
            _ => None,
        };
        let causes = causes.map(|cause| ("because", readable_message(cause)));
        let details = causes.chain(code).chain(self.advice().map(|advice| ("next", advice)));
        text.extend(details.map(|(label, detail)| format!("  {label}: {}\n", single_line(&redact(&detail)))));
        text
    }

    /// Formats the error as one line of JSON. docs/reference/commands.md describes the fields.
    pub(crate) fn json_report(&self, redact: impl Fn(&str) -> String) -> String {
        let code = match self {
            Self::Refused { ids, .. } => ids.code.as_deref().unwrap_or("http_error"),
            Self::Usage { .. } => "usage",
            Self::Unreachable { .. } => "unreachable",
            Self::Pending { .. } => "pending",
            Self::RolledBack(_) => "rolled_back",
            _ => "failed",
        };
        let response = match self {
            Self::Refused { status, reason, ids, .. } => Some((status, reason, ids)),
            _ => None,
        };

        let causes = std::iter::successors(self.source(), |&error| error.source());
        let report = json!({
            "Error": redact(&self.to_string()),
            "Code": code,
            "Causes": Vec::from_iter(causes.map(|cause| redact(&readable_message(cause)))),
            "Advice": self.advice().map(|advice| redact(&advice)),
            "Status": response.map(|(status, ..)| status),
            "Reason": response.and_then(|(_, reason, _)| reason.map(ErrorReason::as_str)),
            "RequestID": response.and_then(|(.., ids)| ids.request_id.as_ref()),
        });
        format!("{}\n", escape_json(&report.to_string()))
    }

    /// Returns whether the server is unreachable, overloaded or without a leader, so that a retry can succeed.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Refused { status: 429 | 500.., .. })
    }
}

/// Returns advice for an I/O error in the data directory.
pub fn storage_advice(error: &io::Error) -> Option<&'static str> {
    match error.kind() {
        io::ErrorKind::PermissionDenied => Some(
            "run carrack as the user that owns the data directory, make the current user the owner (`chown -R`), or \
             choose another directory with --data-dir",
        ),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Some(
            "the disk is full: free some space or enlarge the volume, but do not delete anything in the data directory",
        ),
        io::ErrorKind::ReadOnlyFilesystem => {
            Some("mount the volume writable, or choose another directory with --data-dir")
        }
        _ => None,
    }
}

/// Returns advice for a server certificate that failed TLS verification.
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
            "connect with a name that the server's certificate contains, or pass one with --tls-server-name; the \
             server's setting https.names adds names"
        }
        _ => {
            "the server's certificate was not issued by a CA in the --cacert file: use the `server-ca.pem` from a \
             server's data directory, not the mesh roots. If the server has https.cert_file, use that certificate's \
             CA. Only an agent's HTTPS port needs the mesh roots"
        }
    }
}

/// Returns whether the client uses TLS and the server does not, or the reverse.
pub fn is_scheme_mismatch(error: &(dyn Error + 'static)) -> bool {
    // reqwest does not expose hyper's parse errors as a type.
    matches!(find_cause(error), Some(rustls::Error::InvalidMessage(_)))
        || format_chain(error).to_ascii_lowercase().contains("invalid http ")
}

/// Returns advice for the error codes that identify a cause more precisely than their status does.
fn code_advice(request: &str, code: &str) -> Option<&'static str> {
    Some(match code {
        "in_secondary" => {
            "pass the address of a server in the primary datacenter with --http-addr or CARRACK_HTTP_ADDR"
        }
        "no_path_to_datacenter" => "check the name of the datacenter; `carrack federation list` shows the known ones",
        "bad_body" | "unknown_field" => "correct the invalid input that the server's error message describes",
        "share_used" => "the quota is used up, so a retry fails until some of its certificates expire",
        "already_exists" if request.ends_with(CREATE_FEDERATION_TOKEN.operation.path) => {
            "choose another name for a new datacenter. To add a server to the existing one, run `carrack token join` \
             there. To replace a lost secondary, first run `carrack federation remove <name>`"
        }
        "already_exists" if request.ends_with(CREATE_JOIN_TOKEN.operation.path) => {
            "choose another name for a new server. To replace a server that is lost or has not finished joining, \
             first run `carrack members remove <name>`"
        }
        "already_exists" if request.ends_with(CREATE_POLICY.operation.path) => {
            "choose another name, or change the existing policy with `carrack acl policy update`"
        }
        "already_exists" if request.ends_with(CREATE_ROLE.operation.path) => {
            "choose another name, or change the existing role with `carrack acl role update`"
        }
        _ => return None,
    })
}

/// Returns advice for a denial, if the user has a saved login.
const fn saved_login_advice(source: TokenSource, status: u16, reason: Option<ErrorReason>) -> Option<&'static str> {
    Some(match (source, status, reason) {
        (TokenSource::UnusableLogin, 401 | 403, _) => "sign in again with `carrack login --oidc`",
        (TokenSource::SavedLogin, _, Some(ErrorReason::TokenNotFound)) => {
            "the token of your saved login is deleted, expired or local to another datacenter; sign in again with \
             `carrack login --oidc`, or remove the login with `carrack logout`"
        }
        (TokenSource::SavedLogin, 401 | 403, None) => {
            "this command used your saved login, whose roles `carrack acl token read self` shows; new groups or \
             another namespace need a new sign-in, and changes to global data need a sign-in to the primary"
        }
        _ => return None,
    })
}

/// Returns advice for an error response. Most 5xx responses already include their own. Status 400 gets none, because
/// it also covers valid requests that fail due to the datacenter's state or its CA provider.
fn refusal_advice(request: &str, status: u16, reason: Option<ErrorReason>) -> Option<&'static str> {
    Some(match (reason, status) {
        (Some(ErrorReason::UnknownRoute), _) if request.ends_with(READ_AGENT_CACHE.operation.path) => {
            "only an agent has a cache; pass the address of an agent with --http-addr or CARRACK_HTTP_ADDR"
        }
        // An agent does not have all the routes of a server.
        (Some(ErrorReason::UnknownRoute), _) => {
            "the address may belong to an agent, and agents do not serve this API endpoint; pass the address of a \
             server with --http-addr or CARRACK_HTTP_ADDR. If it is a server, upgrade it: its release is too old \
             for this command"
        }
        (Some(ErrorReason::BootstrapDone), _) => {
            "the management token has already been created: use the existing token"
        }
        (Some(ErrorReason::NoServerReachable), _) => {
            "check the agent's log for the cause, or contact a server directly with --http-addr or CARRACK_HTTP_ADDR"
        }
        (Some(ErrorReason::BootstrapNotLocal), _) => {
            "run this command on a server's host, or pass the file `acl-bootstrap-secret` from the server's data \
             directory with --secret @FILE"
        }
        (Some(ErrorReason::PlatformUnavailable), _) => {
            "check that the servers can reach the identity provider of this auth method and have valid credentials \
             for it, or change the settings with `carrack acl auth-method update`; then try again"
        }
        (_, 500..=599) if request.ends_with(READ_STATUS.operation.path) => {
            "try again, or query another server with --http-addr or CARRACK_HTTP_ADDR"
        }
        (Some(ErrorReason::AuthMethodNotFound), _) => {
            "check the name; `carrack acl auth-method list` shows the existing auth methods"
        }
        (Some(ErrorReason::TokenNotFound), _) => {
            "the token is unknown in this datacenter: it is mistyped, deleted or expired; pass another one with \
             --token or CARRACK_TOKEN"
        }
        (Some(ErrorReason::NoBindingRule), _) => {
            "run the suggested `carrack acl binding-rule test` command with a token that has `acl:read`"
        }
        (_, 403) if request.ends_with(LOG_IN.operation.path) => {
            "pass a different bearer token with --bearer-token-file"
        }
        // An agent's login uses no ACL token, and the server's message names the remedy.
        (_, 403) if request.ends_with(LOG_IN_AGENT.operation.path) => return None,
        (_, 403) if request.ends_with(LOG_IN_POD_AGENT.operation.path) => return None,
        (Some(ErrorReason::Halted), _) => "`carrack ca status` shows in which datacenters issuance is halted",
        (Some(ErrorReason::NoLeader), _) => {
            "electing a leader requires a majority of the servers to be running and connected to each other; \
             `carrack status` shows which are not"
        }
        (Some(ErrorReason::NamespaceNotFound), _) => {
            "check the namespace; `carrack namespace list` shows the existing ones"
        }
        (_, 401 | 403) => "pass a token that has the required permission with --token or CARRACK_TOKEN",
        (_, 404) => "check the name; the `list` subcommands show the existing objects",
        (_, 429) => "the server is rate limiting requests: try again later",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_the_error_its_causes_and_advice() {
        let source = io::Error::new(io::ErrorKind::PermissionDenied, "permission denied");
        let error = CliError::File { action: "read", path: "ca.pem".into(), source };
        assert_eq!(error.report(), "error: cannot read ca.pem\n  because: permission denied\n");

        let refused = CliError::Refused {
            address: "http://127.0.0.1:8500".into(),
            request: "GET /v1/acl/tokens".into(),
            status: 403,
            reason: None,
            text: "Permission denied".into(),
            ids: Box::default(),
            token_source: TokenSource::Settings,
        };

        let report = refused.report();
        let (error, next) = report.split_once("\n  next: ").unwrap();
        assert!(error.starts_with("error: ") && error.ends_with("403: Permission denied"), "{report}");
        assert!(error.contains("http://127.0.0.1:8500") && error.contains("GET /v1/acl/tokens"), "{report}");
        assert!(next.contains("--token"), "{report}");
    }

    #[test]
    fn the_advice_depends_on_the_reason_and_the_status() {
        let tokens = "GET /v1/acl/tokens";
        let login = "POST /v1/acl/login";
        let health = "GET /v1/carrack/status";

        for (request, status, reason, advice) in [
            (tokens, 403, Some(ErrorReason::TokenNotFound), "mistyped"),
            (tokens, 403, Some(ErrorReason::NamespaceNotFound), "`carrack namespace list`"),
            (tokens, 404, None, "`list`"),
            ("GET /v1/carrack/services", 404, Some(ErrorReason::UnknownRoute), "upgrade it"),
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

    fn advice_for(path: &str, status: u16, code: &str) -> Option<String> {
        let refused = CliError::Refused {
            address: String::new(),
            request: format!("PUT {path}"),
            status,
            reason: None,
            text: String::new(),
            ids: Box::new(ResponseIds { code: Some(code.into()), ..ResponseIds::default() }),
            token_source: TokenSource::Settings,
        };
        refused.advice()
    }

    #[test]
    fn an_error_code_selects_the_advice_for_its_cause() {
        for (path, status, code, expected) in [
            ("/v1/carrack/federation/token", 409, "already_exists", "carrack federation remove"),
            ("/v1/carrack/join-token", 409, "already_exists", "carrack members remove"),
            ("/v1/acl/policy", 409, "already_exists", "policy update"),
            ("/v1/acl/role", 409, "already_exists", "role update"),
            ("/v1/acl/role", 400, "unknown_field", "invalid input"),
            ("/v1/acl/token", 429, "share_used", "quota"),
            ("/v1/acl/token", 429, "rate_limited", "rate limiting"),
        ] {
            let advice = advice_for(path, status, code).unwrap();
            assert!(advice.contains(expected), "{path}, {code}: {advice}");
        }
    }

    #[test]
    fn a_code_with_many_causes_does_not_blame_the_input() {
        assert_eq!(advice_for("/v1/carrack/promotion", 400, "invalid"), None);
        assert_eq!(advice_for("/v1/connect/ca/configuration", 400, "bad_request"), None);
    }

    #[test]
    fn only_a_missing_leader_gets_advice_about_the_leader() {
        assert_eq!(refusal_advice("PUT /v1/acl/token", 503, None), None);
    }

    #[test]
    fn usage_errors_exit_with_2_and_other_errors_with_1() {
        assert_eq!(CliError::usage("a", "b").exit_code(), 2);
        assert_eq!(CliError::Output(io::ErrorKind::Other.into()).exit_code(), 1);
    }
}
