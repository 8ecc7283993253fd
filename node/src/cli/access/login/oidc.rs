//! `carrack login --oidc`: signs a person in with a browser redirect or with the device flow.

use std::{collections::BTreeMap, process::Stdio, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::spiffe::Name;
use carrack_base::system::SystemEntropy;
use carrack_cli::{
    client::{
        Client,
        connection::{TOKEN_VARIABLES, first_variable},
    },
    error::CliError,
    output::Output,
};
use carrack_client::{
    Response,
    endpoints::{LIST_OIDC_METHODS, OIDC_AUTH_URL, OIDC_CALLBACK, POLL_OIDC_DEVICE, START_OIDC_DEVICE},
    header,
    oidc::{
        AuthUrlRequest, CALLBACK_HOSTS, CallbackRequest, DevicePending, DevicePoll, DevicePollRequest, DeviceRequest,
        OidcMethodEntry, OidcMethods, SignInToken,
    },
    value::Secret,
};
use carrack_ports::Entropy;
use clap::Args;
use reqwest::Url;
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use super::{
    SignInError,
    callback::{self, CallbackListener},
};

/// Consul's default. The port is fixed, because some providers match it exactly.
const DEFAULT_CALLBACK_PORT: u16 = 8550;
/// The server's state of a sign-in expires after this time.
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const DEFAULT_BROWSER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

/// The flags for signing in with an identity provider.
#[derive(Clone, Debug, Args)]
pub(crate) struct OidcArgs {
    /// Sign in as yourself in a browser, and save the login for later commands with the same --http-addr
    #[arg(long)]
    pub(crate) oidc: bool,
    /// Sign in by entering a code in a browser on any device, for example from an SSH session
    #[arg(long, requires = "oidc")]
    device: bool,
    /// Only print the sign-in URL, instead of also opening it with $BROWSER or xdg-open
    #[arg(long, requires = "oidc")]
    no_browser: bool,
    /// Port of the redirect URI `http://localhost:PORT/oidc/callback`; 0 selects a free port
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_CALLBACK_PORT, requires = "oidc")]
    #[arg(conflicts_with = "device")]
    callback_port: u16,
    /// Host of the redirect URI; default: localhost, or 127.0.0.1 if the auth method allows only that
    #[arg(long, value_name = "HOST", value_parser = CALLBACK_HOSTS, requires = "oidc", conflicts_with = "device")]
    callback_host: Option<String>,
}

/// A completed sign-in.
pub(super) struct SignIn {
    pub(super) response: Response<SignInToken>,
    pub(super) datacenter: String,
    pub(super) trust_domain: String,
}

/// The parameters that both flows share.
struct Attempt {
    client: Client,
    method: String,
    namespace: Option<Name>,
    meta: BTreeMap<String, String>,
}

impl OidcArgs {
    pub(super) async fn run(
        &self,
        method: Option<&str>,
        meta: BTreeMap<String, String>,
        client: &Client,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<SignIn, CliError> {
        let client = client.for_sign_in();
        let server = client.send(LIST_OIDC_METHODS.request()).await?.value;

        let method = self.select_method(method, &server)?;
        let attempt = Attempt { namespace: client.listed_namespace(), client, method: method.name.clone(), meta };

        let response = if self.device {
            attempt.run_device_flow(output).await?
        } else {
            let browser = first_variable(environment, &["BROWSER"]).map_or(DEFAULT_BROWSER, |(_, program)| program);
            attempt
                .run_browser_flow(
                    self.select_host(method),
                    self.callback_port,
                    (!self.no_browser).then_some(browser),
                    output,
                )
                .await?
        };

        response.header(header::NOTE).iter().for_each(|note| output.note(note));
        Ok(SignIn { response, datacenter: server.datacenter, trust_domain: server.trust_domain })
    }

    /// Returns the requested auth method, or else the only one that allows the flow.
    fn select_method<'a>(
        &self,
        requested: Option<&str>,
        server: &'a OidcMethods,
    ) -> Result<&'a OidcMethodEntry, CliError> {
        let datacenter = server.datacenter.clone();
        if server.methods.is_empty() {
            return Err(match server.new_primary.clone() {
                Some(primary) => SignInError::FormerPrimary { primary }.into(),
                None => SignInError::NoMethod { datacenter }.into(),
            });
        }

        // If this method does not allow the flow, the server names the missing setting.
        let is_requested =
            |method: &&OidcMethodEntry| requested.is_some_and(|name| method.name.eq_ignore_ascii_case(name));
        if let Some(method) = server.methods.iter().find(is_requested) {
            return Ok(method);
        }

        let candidates: Vec<_> = server.methods.iter().filter(|method| self.is_allowed_by(method)).collect();
        let problem = match (requested, candidates.as_slice()) {
            (_, []) if self.device => return Err(SignInError::NoDeviceMethod { datacenter }.into()),
            (_, []) => {
                let host = self.callback_host.as_deref().unwrap_or(CALLBACK_HOSTS[0]).into();
                return Err(SignInError::NoBrowserMethod { datacenter, host }.into());
            }
            (None, &[only]) => return Ok(only),
            (Some(name), _) => format!("{datacenter} has no auth method of type oidc named `{name}`"),
            (None, _) => format!("{datacenter} has several auth methods of type oidc"),
        };

        let names: Vec<&str> = candidates.iter().map(|method| method.name.as_str()).collect();
        Err(CliError::usage(problem, format!("pass --method with one of: {}", names.join(", "))))
    }

    fn is_allowed_by(&self, method: &OidcMethodEntry) -> bool {
        if self.device {
            return method.allows_device_flow;
        }
        method.callback_hosts.iter().any(|host| host == self.select_host(method))
    }

    /// Returns only a loopback host, whatever the server has listed.
    fn select_host(&self, method: &OidcMethodEntry) -> &str {
        if let Some(host) = &self.callback_host {
            return host;
        }

        let is_allowed = |host: &&str| method.callback_hosts.iter().any(|allowed| allowed == host);
        CALLBACK_HOSTS.into_iter().find(is_allowed).unwrap_or(CALLBACK_HOSTS[0])
    }
}

impl Attempt {
    async fn run_browser_flow(
        self,
        host: &str,
        port: u16,
        browser: Option<&str>,
        output: &mut Output<'_>,
    ) -> Result<Response<SignInToken>, CliError> {
        let listener = CallbackListener::bind(port).await?;
        let start = AuthUrlRequest {
            auth_method: Some(self.method),
            redirect_uri: Some(listener.redirect_uri(host)),
            client_nonce: Some(generate_nonce()),
            meta: self.meta,
        };
        let response = self.client.send(OIDC_AUTH_URL.with_body(&start).optional("ns", self.namespace)).await?;

        let (url, state) = parse_auth_url(&response.auth_url).ok_or(SignInError::InvalidUrl)?;
        output.note(&format!("to sign in, open {url}"));
        if let Some(program) = browser {
            open_browser(program, &url, output);
        }

        let redirect = timeout(SIGN_IN_TIMEOUT, listener.receive(&state)).await;
        let authorization = redirect.map_err(|_| SignInError::NoRedirect)??;

        let finish = CallbackRequest {
            auth_method: start.auth_method,
            state: Some(state.into()),
            code: Some(authorization.code.into()),
            client_nonce: start.client_nonce,
            issuer: authorization.issuer,
            require_issuer: true,
        };
        self.client.send(OIDC_CALLBACK.with_body(&finish)).await
    }

    async fn run_device_flow(self, output: &mut Output<'_>) -> Result<Response<SignInToken>, CliError> {
        let start = DeviceRequest { auth_method: Some(self.method), meta: self.meta };
        let device = self.client.send(START_OIDC_DEVICE.with_body(&start).optional("ns", self.namespace)).await?.value;
        output.note(&format!("to sign in, open {} and enter the code {}", device.verification_uri, device.user_code));

        let lifetime = Duration::from_secs(device.expires_in).min(SIGN_IN_TIMEOUT);
        let pending = DevicePending { state: device.state, interval: device.interval };
        timeout(lifetime, poll_device(pending, &self.client, output)).await.map_err(|_| SignInError::CodeExpired)?
    }
}

/// Polls until the sign-in is approved or refused. The code stays valid during an outage.
async fn poll_device(
    mut pending: DevicePending,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<Response<SignInToken>, CliError> {
    loop {
        sleep(Duration::from_secs(pending.interval).max(POLL_INTERVAL_MIN)).await;

        let request = DevicePollRequest { state: Some(pending.state.clone()) };
        let response = match client.send(POLL_OIDC_DEVICE.with_body(&request)).await {
            Err(error) if error.is_outage() => {
                output.warning(&format!("retrying, because {error}"));
                continue;
            }
            result => result?,
        };

        match response.value.clone() {
            DevicePoll::Pending(next) => pending = next,
            DevicePoll::Complete(_) => return Ok(response.decode().expect("the body was decoded as this type before")),
        }
    }
}

fn generate_nonce() -> Secret {
    let mut bytes = [0; 32];
    SystemEntropy.fill(&mut bytes);
    URL_SAFE_NO_PAD.encode(bytes).into()
}

/// Returns the URL and its state. Other schemes than HTTP and HTTPS would start other programs than a browser.
fn parse_auth_url(text: &str) -> Option<(Url, String)> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    let state = callback::parameter(&url, "state")?;
    Some((url, state))
}

fn open_browser(program: &str, url: &Url, output: &mut Output<'_>) {
    let mut command = Command::new(program);
    command.arg(url.as_str()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());

    // The browser outlives this command, so it must neither receive its Ctrl-C nor inherit its token.
    command.process_group(0);
    for variable in TOKEN_VARIABLES {
        command.env_remove(variable);
    }

    if let Err(error) = command.spawn() {
        output.note(&format!("cannot run {program}: {error}; open the URL in a browser on this host, or use --device"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_web_url_with_a_state_is_opened() {
        assert_eq!(parse_auth_url("https://id.example/auth?state=a%2Bb").unwrap().1, "a+b");

        for text in ["https://id.example/auth", "file:///page.html?state=a", "--help?state=a", ""] {
            assert!(parse_auth_url(text).is_none(), "{text}");
        }
    }
}
