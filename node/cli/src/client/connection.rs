//! Resolves the server address, token, trusted CAs and namespace of a command. Flags take precedence over `CARRACK_*`
//! variables, which take precedence over Consul's variables.

use std::{collections::BTreeMap, fmt, path::PathBuf};

use carrack_authority::{spiffe::Name, text::redacted::Redacted};
use carrack_base::{
    address::{Address, AddressWarning, url_warning},
    config::CertificateFiles,
};

use crate::{error::CliError, files, namespace::NamespaceSelection, output::Output};

/// The server address if no flag or variable sets one.
const DEFAULT_ADDRESS: &str = "http://127.0.0.1:8500";
/// The variables that supply a token, in order of precedence.
pub const TOKEN_VARIABLES: &[&str] = &["CARRACK_TOKEN", "CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE"];

/// The global connection flags. Each falls back to a `CARRACK_*` variable, and then to Consul's equivalent.
#[derive(Clone, Default, clap::Args)]
pub struct ConnectionArgs {
    /// Address of a server's HTTP API [env: CARRACK_HTTP_ADDR, CONSUL_HTTP_ADDR; default: http://127.0.0.1:8500]
    #[arg(long, global = true, value_name = "ADDRESS", help_heading = "Connection")]
    pub http_addr: Option<String>,
    /// Secret of the ACL token to authenticate with; @FILE reads it from a file [env: CARRACK_TOKEN, CONSUL_HTTP_TOKEN]
    #[arg(long, global = true, value_name = "SECRET", help_heading = "Connection")]
    pub token: Option<String>,
    /// PEM file with the CA certificates to trust for HTTPS, or a directory of such files [env: CARRACK_CACERT,
    /// CONSUL_CACERT, CONSUL_CAPATH]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Connection")]
    pub cacert: Option<PathBuf>,
    /// DNS name to verify in the server's HTTPS certificate, instead of the host in --http-addr [env:
    /// CARRACK_TLS_SERVER_NAME, CONSUL_TLS_SERVER_NAME]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    pub tls_server_name: Option<String>,
    /// Namespace for commands that act on services, intentions or ACLs; `*` lists all namespaces [env:
    /// CARRACK_NAMESPACE, CONSUL_NAMESPACE; default: the token's namespace]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    pub namespace: Option<String>,
}

/// The resolved connection settings of a command.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Connection {
    /// The server's base URL: `http://host:port` or `https://host:port`, without a trailing slash.
    pub address: String,
    /// The token's secret.
    pub token: Option<String>,
    /// The regular file that `token` was read from.
    pub token_file: Option<PathBuf>,
    /// The file or directory with the CA certificates to trust.
    pub cacert: Option<PathBuf>,
    /// The certificate to present to an HTTPS server. Only Consul's servers request one.
    pub client_certificate: Option<CertificateFiles>,
    /// The name that an HTTPS server's certificate must have, if it is not the host in `address`.
    pub server_name: Option<String>,
    /// The namespace that the command acts on. `None` means the token's namespace.
    pub namespace: Option<String>,
}

impl Connection {
    /// Rereads the token file, so that a long-running command uses a replaced token. While the file is missing or
    /// empty, as during its replacement, the first token is used.
    pub(crate) fn current_token(&self) -> Option<String> {
        let text = self.token_file.as_ref().and_then(|path| files::secret_text(path).ok());
        text.map(|text| text.trim().to_owned()).filter(|token| !token.is_empty()).or_else(|| self.token.clone())
    }
}

/// Omits the token's secret, to keep it out of logs and panic messages.
impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let token = self.token.as_ref().map(|_| "...");
        write!(f, "Connection({}, token {token:?}, cacert {:?})", self.address, self.cacert)
    }
}

impl ConnectionArgs {
    /// Resolves the connection settings from the flags and the environment.
    pub fn resolve(&self, environment: &BTreeMap<String, String>) -> Result<Connection, CliError> {
        // An empty variable counts as unset. Surrounding whitespace is trimmed, since it comes from a file or a shell.
        let variable = |name: &str| environment.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());
        let either_variable = |carrack_name: &str, consul_name: &str| {
            variable(carrack_name).or_else(|| variable(consul_name)).map(str::to_owned)
        };

        let carrack_address = self.http_addr.clone().or_else(|| variable("CARRACK_HTTP_ADDR").map(str::to_owned));
        let is_tls = variable("CONSUL_HTTP_SSL").map(parse_consul_http_ssl).transpose()?.unwrap_or_default();
        // As in Consul's clients, `CONSUL_HTTP_SSL` forces HTTPS even if `CONSUL_HTTP_ADDR` starts with `http://`.
        let consul_address =
            variable("CONSUL_HTTP_ADDR").map(|text| match text.strip_prefix("http://").filter(|_| is_tls) {
                Some(rest) => format!("https://{rest}"),
                None => text.to_owned(),
            });
        let address = carrack_address.or(consul_address);

        let token = self.token.as_ref().map(|token| token.trim().to_owned());
        let token =
            token.or_else(|| variable("CARRACK_TOKEN").or_else(|| variable("CONSUL_HTTP_TOKEN")).map(str::to_owned));
        let token = token.or_else(|| variable("CONSUL_HTTP_TOKEN_FILE").map(|path| format!("@{path}")));
        let token_file = token.as_ref().and_then(|token| token.strip_prefix('@')).map(PathBuf::from);
        let token_file = token_file.filter(|path| path.as_os_str() != files::STANDARD_INPUT && path.is_file());
        let token = token.map(|token| files::secret(&token)).transpose()?;

        let namespace = self.validated_namespace(environment)?;
        let address = normalize_address(address.as_deref().unwrap_or(DEFAULT_ADDRESS), is_tls)?;

        // `CONSUL_CAPATH` may be left over from a Consul installation, so it is read only for HTTPS addresses.
        let directory = || variable("CONSUL_CAPATH").filter(|_| address.starts_with("https://")).map(str::to_owned);
        let cacert = either_variable("CARRACK_CACERT", "CONSUL_CACERT").or_else(directory);
        let cacert = self.cacert.clone().or_else(|| cacert.map(PathBuf::from));

        let server_name = self.tls_server_name.clone();
        let server_name = server_name.or_else(|| either_variable("CARRACK_TLS_SERVER_NAME", "CONSUL_TLS_SERVER_NAME"));

        Ok(Connection { address, token, token_file, cacert, client_certificate: None, server_name, namespace })
    }

    /// Warns about a suspicious address, and about empty flags that hide a variable.
    pub fn print_warnings(&self, environment: &BTreeMap<String, String>, output: &mut Output<'_>) {
        let flag = self.http_addr.as_deref().map(|address| ("--http-addr", address));
        let variable = first_variable(environment, &["CARRACK_HTTP_ADDR", "CONSUL_HTTP_ADDR"]);
        if let Some((source, address)) = flag.or(variable) {
            warn_of_address(source, address, output);
        }

        let name_variables = ["CARRACK_TLS_SERVER_NAME", "CONSUL_TLS_SERVER_NAME"].as_slice();
        for (flag, value, variables) in
            [("--token", &self.token, TOKEN_VARIABLES), ("--tls-server-name", &self.tls_server_name, name_variables)]
        {
            let is_empty = value.as_ref().is_some_and(|value| value.trim().is_empty());
            if is_empty && let Some((variable, _)) = first_variable(environment, variables) {
                output.warning(&format!("{flag} is empty and overrides {variable}; omit the flag to use the variable"));
            }
        }
    }

    /// Returns the namespace that the flags and environment select, for commands that do not connect to a server.
    pub fn selection(&self, environment: &BTreeMap<String, String>) -> Result<NamespaceSelection, CliError> {
        Ok(NamespaceSelection::from_validated(self.validated_namespace(environment)?.as_deref()))
    }

    fn validated_namespace(&self, environment: &BTreeMap<String, String>) -> Result<Option<String>, CliError> {
        let selected = self.namespace.as_deref().or_else(|| namespace_variable(environment).map(|(_, value)| value));
        selected.map(checked_namespace).transpose()
    }
}

/// Returns the name and value of the environment variable that selects the namespace, if one is set.
pub(crate) fn namespace_variable(environment: &BTreeMap<String, String>) -> Option<(&'static str, &str)> {
    first_variable(environment, &["CARRACK_NAMESPACE", "CONSUL_NAMESPACE"])
}

/// Returns the name and value of the first of these variables that is not empty.
pub fn first_variable<'a>(
    environment: &'a BTreeMap<String, String>,
    names: &[&'static str],
) -> Option<(&'static str, &'a str)> {
    let variables = names.iter().copied();
    variables.filter_map(|name| Some((name, environment.get(name)?.trim()))).find(|(_, value)| !value.is_empty())
}

/// Parses the value of `CONSUL_HTTP_SSL`. Go tools treat an unknown word such as `yes` as false and print a warning.
/// This function accepts the common spellings and rejects the rest.
fn parse_consul_http_ssl(text: &str) -> Result<bool, CliError> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err(CliError::usage(
            format!("CONSUL_HTTP_SSL is `{}`, which is not a boolean", Redacted::new(text)),
            "set it to true or false",
        )),
    }
}

fn checked_namespace(text: &str) -> Result<String, CliError> {
    let text = text.to_ascii_lowercase();
    if text != "*" {
        Name::parse_namespace(&text).map_err(|error| {
            CliError::usage(error.to_string(), "`carrack namespace list` shows the existing namespaces")
        })?;
    }
    Ok(text)
}

/// Validates an address and returns it with a scheme and without a trailing slash. Accepts a bare `host:port`, as
/// Consul's tools do.
pub fn normalize_address(text: &str, is_tls: bool) -> Result<String, CliError> {
    if let Some((before, host)) = text.rsplit_once('@') {
        // The text before the `@` may be a user name and password, so the error omits it.
        let scheme = before.split_once("://").map(|(scheme, _)| format!("{scheme}://")).unwrap_or_default();
        let message =
            format!("the address `{scheme}...@{host}` contains credentials before the `@`, which are not supported");
        return Err(CliError::usage(
            message,
            "remove the credentials from the address, and pass a token with --token or CARRACK_TOKEN",
        ));
    }

    let (scheme, rest) = match text.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        Some((scheme, _)) => {
            return Err(CliError::usage(
                format!("the address `{text}` has the unsupported scheme `{scheme}`"),
                "use http://127.0.0.1:8500 or https://host:8501",
            ));
        }
        None if is_tls => ("https", text),
        None => ("http", text),
    };

    let rest = rest.trim_end_matches('/');
    if rest.is_empty() || rest.contains(['/', '?', '#', ' ']) {
        let message = format!("the address `{text}` is not a valid host and port");
        return Err(CliError::usage(message, "use http://127.0.0.1:8500 or https://host:8501"));
    }
    if scheme == "http" && !Address::split(rest).is_loopback() {
        let message = format!("plain HTTP to `{rest}` would send the token in cleartext");
        return Err(CliError::usage(
            message,
            format!("use https://{rest} with --cacert; the default HTTPS port is 8501"),
        ));
    }

    Ok(format!("{scheme}://{rest}"))
}

/// Warns if the address of an HTTP API is probably a mistake. `source` is the flag or variable that supplied it.
pub fn warn_of_address(source: &str, text: &str, output: &mut Output<'_>) {
    let warning = normalize_address(text, true).ok().and_then(|url| url_warning(&url));

    // An invalid URL fails the command with its own error.
    if let Some(warning) = warning.filter(|warning| *warning != AddressWarning::InvalidUrl) {
        output.warning(&format!("{source}: {warning}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
    }

    #[test]
    fn flags_override_carrack_variables_which_override_consul_variables() {
        let variables = environment(&[
            ("CARRACK_HTTP_ADDR", "https://a.example:8501"),
            ("CONSUL_HTTP_ADDR", "https://b.example:8501"),
            ("CONSUL_HTTP_TOKEN", "secret"),
            ("CONSUL_CACERT", "ca.pem"),
        ]);

        let resolved = ConnectionArgs::default().resolve(&variables).expect("the settings are valid");
        assert_eq!(resolved.address, "https://a.example:8501");
        assert_eq!(resolved.token.as_deref(), Some("secret"));
        assert_eq!(resolved.cacert, Some("ca.pem".into()));
        assert!(!format!("{resolved:?}").contains("secret"));

        let sparse = environment(&[
            ("CARRACK_HTTP_ADDR", ""),
            ("CONSUL_HTTP_ADDR", "http://b.example:8501"),
            ("CONSUL_HTTP_SSL", "TRUE"),
            ("CARRACK_TOKEN", " secret\n"),
        ]);
        let resolved = ConnectionArgs::default().resolve(&sparse).expect("the settings are valid");
        assert_eq!((&*resolved.address, resolved.token.as_deref()), ("https://b.example:8501", Some("secret")));

        let flags = ConnectionArgs { http_addr: Some("127.0.0.1:9500".into()), ..ConnectionArgs::default() };
        assert_eq!(flags.resolve(&variables).expect("the settings are valid").address, "http://127.0.0.1:9500");
        assert_eq!(
            ConnectionArgs::default().resolve(&BTreeMap::new()).expect("the settings are valid").address,
            "http://127.0.0.1:8500"
        );
    }

    #[test]
    fn consul_tls_variables_and_token_files_are_supported() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("token");
        std::fs::write(&file, "secret\n").expect("failed to write the token file");
        let flags = ConnectionArgs { token: Some(format!("@{}", file.display())), ..ConnectionArgs::default() };
        let resolve_with_ssl = |ssl: &str| {
            let variables =
                [("CONSUL_CAPATH", "cas"), ("CONSUL_HTTP_ADDR", "127.0.0.1:8501"), ("CONSUL_HTTP_SSL", ssl)];
            flags.resolve(&environment(&variables))
        };

        let resolved = resolve_with_ssl("yes").expect("the settings are valid");
        assert_eq!((&*resolved.address, resolved.token.as_deref()), ("https://127.0.0.1:8501", Some("secret")));
        assert_eq!(resolved.cacert, Some("cas".into()));
        assert_eq!(resolve_with_ssl("0").expect("the settings are valid").address, "http://127.0.0.1:8501");
        assert!(resolve_with_ssl("maybe").expect_err("`maybe` is not a boolean").report().contains("is not a boolean"));
    }

    #[test]
    fn consul_style_addresses_are_normalized() {
        for (text, expected) in [
            ("localhost:8500", "http://localhost:8500"),
            ("http://127.0.0.1:8500/", "http://127.0.0.1:8500"),
            ("http://[::1]:8500", "http://[::1]:8500"),
            ("https://10.0.0.1:8501", "https://10.0.0.1:8501"),
        ] {
            assert_eq!(normalize_address(text, false).expect("the settings are valid"), expected);
        }
        assert_eq!(normalize_address("10.0.0.1:8501", true).expect("the settings are valid"), "https://10.0.0.1:8501");
    }

    #[test]
    fn remote_plain_http_and_malformed_addresses_are_rejected() {
        for text in ["10.0.0.1:8500", "http://server.example:8500", "http://127.0.0.1.example:8500"] {
            assert_eq!(
                normalize_address(text, false).expect_err("the address should be rejected").exit_code(),
                2,
                "{text}"
            );
        }

        for text in ["unix:///run/a.sock", "", "http://", "http://127.0.0.1:8500/v1", "http://a@127.0.0.1:8500"] {
            assert!(normalize_address(text, false).is_err(), "{text}");
        }

        for text in
            ["http://user:hunter2@127.0.0.1:8500", "user:hunter2@127.0.0.1:8500", "http://user:hunter2/@127.0.0.1:8500"]
        {
            let report = normalize_address(text, false).expect_err("the address should be rejected").report();
            assert!(!report.contains("hunter2") && report.contains("...@127.0.0.1:8500"), "{report}");
        }
    }
}
