//! The `carrack` command: what it takes, and which exit code it ends with: 0 done, 1 failed, 2 used wrongly.

pub mod acl;
pub mod agent;
pub mod api;
mod bundle;
pub mod ca;
pub mod client;
pub mod clock;
pub mod config;
pub mod dev;
pub mod error;
pub mod federation;
pub mod files;
pub mod intention;
pub mod issuance;
mod jwt;
pub mod leaf;
pub mod login;
pub mod members;
pub mod namespace;
pub mod output;
pub mod probe;
pub mod proxy;
pub mod server;
mod service;
pub mod status;
pub mod token;
pub mod upgrade;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, Write},
    process::ExitCode,
    sync::LazyLock,
};

#[cfg(test)]
pub(crate) use ca::config::is_key_of_configuration;
use carrack_authority::id::FeatureLevel;
use carrack_base::terminal_text::{multi_line, with_continuation_marks};
use clap::{Parser, Subcommand};
use client::{Client, connection::ConnectionArgs};
use error::{CliError, redaction::without_secrets};
use namespace::class::NamespaceClass;
use output::{Format, Output};

/// One line that starts with the version number, which scripts read as the second word of `carrack --version`.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{} (commit {}, feature level {}, cargo features: {})",
        env!("CARGO_PKG_VERSION"),
        env!("CARRACK_VERSION_COMMIT"),
        FeatureLevel::SUPPORTED.0,
        env!("CARRACK_VERSION_FEATURES"),
    )
});

/// A replicated certificate authority for service meshes.
#[derive(Parser)]
#[command(name = "carrack", version = VERSION.as_str(), propagate_version = true, max_term_width = 120)]
pub struct Cli {
    /// Form of the output
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "table",
        env = "CARRACK_FORMAT",
        hide_env_values = true,
        help_heading = "Output"
    )]
    pub format: Format,
    /// Where the server is.
    #[command(flatten)]
    pub connection: ConnectionArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Subcommand)]
pub enum Command {
    /// Run two datacenters of three servers and an agent each in this process: a first look, and a place to develop against
    Dev(server::DevArgs),
    /// Run a server
    Server(Box<server::ServerArgs>),
    /// Run the agent of this host, and show and remove agents
    Agent(agent::AgentArgs),
    /// Show leader, log, CA and servers of the datacenter, and what is wrong
    Status {
        /// Print problems only, and end with 3 if there are any: for scripts
        #[arg(short, long)]
        quiet: bool,
    },
    /// List and remove servers
    #[command(subcommand)]
    Members(members::MembersCommand),
    /// Create tokens with which servers and agents join
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Show and finish an upgrade of the datacenter's servers
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Compare the log's time with the servers' clocks, and correct it
    #[command(subcommand)]
    Clock(clock::ClockCommand),
    /// Connect datacenters into one trust domain
    #[command(subcommand)]
    Federation(federation::FederationCommand),
    /// Show and manage the CA
    #[command(subcommand)]
    Ca(ca::CaCommand),
    /// Get, list and revoke leaves
    #[command(subcommand)]
    Leaf(leaf::LeafCommand),
    /// Manage services: the DNS names in their leaves
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Get JWT-SVIDs, and manage the keys that sign them
    #[command(subcommand)]
    Jwt(jwt::JwtCommand),
    /// Show the trust bundle, and trust other trust domains
    #[command(subcommand)]
    Bundle(bundle::BundleCommand),
    /// Request a leaf for a CSR, and print leaf and chain
    Sign(leaf::SignArgs),
    /// Manage tokens, policies, roles and logins
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Manage namespaces: teams with services, tokens, policies and intentions of their own
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Log in with the platform's token of this workload, and receive an ACL token
    Login(login::LoginArgs),
    /// Log out: delete the token of a login
    Logout,
    /// Manage intentions: which service may reach which
    #[command(subcommand)]
    Intention(intention::IntentionCommand),
    /// Show who talks to whom, and what has decided on it
    Edges(intention::traffic::EdgesArgs),
    /// Run the proxy of a service whose program speaks no TLS
    Proxy(proxy::ProxyArgs),
    /// Configure Envoy as the proxy of a service
    #[command(subcommand)]
    Envoy(proxy::envoy::EnvoyCommand),
    /// Read the issuance log
    #[command(subcommand)]
    Issuance(issuance::IssuanceCommand),
    /// Check and show the configuration of a server or agent
    #[command(subcommand)]
    Config(config::ConfigCommand),
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let text =
        |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned()));
    let environment = std::env::vars_os().filter_map(text).collect();
    run(std::env::args_os(), &environment, &mut io::stdout(), &mut io::stderr())
}

/// Runs a command line with an environment; output and errors go to the writers.
pub fn run(
    arguments: impl IntoIterator<Item = OsString>,
    environment: &BTreeMap<String, String>,
    output: &mut (dyn Write + Send),
    errors: &mut (dyn Write + Send),
) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let given: Vec<String> = arguments.iter().skip(1).map(|it| it.to_string_lossy().into_owned()).collect();
    let redact = |text: &str| without_secrets(text, &given, environment);
    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(error) => {
            let is_help = !error.use_stderr();
            let text = error.render().to_string();
            // Nobody is left to tell if this fails.
            let _ = if is_help {
                output.write_all(text.as_bytes())
            } else {
                errors.write_all(sanitize_usage_error(&error, &redact(&text)).as_bytes())
            };
            return ExitCode::from(if is_help { 0 } else { 2 });
        }
    };
    let outcome = execute(&cli, environment, &mut Output::new(cli.format, output).with_notes(errors));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        // They stand on the output.
        Err(error @ CliError::Problems) => ExitCode::from(error.exit_code()),
        Err(error) => {
            // Nobody is left to tell if this fails.
            let _ = errors.write_all(error.redacted_report(redact).as_bytes());
            ExitCode::from(error.exit_code())
        }
    }
}

/// clap quotes the rejected argument verbatim. If that has a line break, its lines are indistinguishable from clap's own.
fn sanitize_usage_error(error: &clap::Error, text: &str) -> String {
    let quotes_line_break = error
        .context()
        .any(|(_, value)| matches!(value, clap::error::ContextValue::String(quoted) if quoted.contains('\n')));
    if quotes_line_break { format!("{}\n", with_continuation_marks(text)) } else { multi_line(text) }
}

fn execute(cli: &Cli, environment: &BTreeMap<String, String>, output: &mut Output<'_>) -> Result<(), CliError> {
    let class = NamespaceClass::of(&cli.command);
    class.check(&cli.connection, environment, output)?;
    let connect = || {
        let mut environment = environment.clone();
        // A login needs no token, and this variable often names the file that the login is about to create.
        if matches!(cli.command, Command::Login(_)) {
            environment.remove("CONSUL_HTTP_TOKEN_FILE");
        }
        let client = Client::new(cli.connection.resolve(&environment)?)?;
        Ok(if class == NamespaceClass::Scoped { client } else { client.unscoped() })
    };
    match &cli.command {
        Command::Dev(arguments) => server::run::dev(arguments, &mut output.writer()),
        Command::Server(arguments) => server::run::server(arguments, &mut output.writer()),
        Command::Agent(arguments) if arguments.command.is_none() => {
            let token = arguments.log_in(connect)?;
            server::run::agent(arguments, token.as_ref(), &mut output.writer())
        }
        Command::Config(command) => command.run(output),
        Command::Proxy(arguments) => arguments.run(&cli.connection.selection(environment)?, environment, output),
        Command::Envoy(command) => command.run(&cli.connection.selection(environment)?, environment, output),
        Command::Ca(command) if command.is_local() => command.run_local(output),
        command => {
            let client = connect()?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|source| CliError::Setup { what: "the runtime", source: source.into() })?;
            runtime.block_on(ask(command, &client, output))?;
            output.flush()
        }
    }
}

/// Runs a command that speaks to a server.
async fn ask(command: &Command, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    match command {
        Command::Status { quiet: false } => status::run(client, output).await,
        Command::Status { quiet: true } => status::problems(client, output).await,
        Command::Members(command) => command.run(client, output).await,
        Command::Token(command) => command.run(client, output).await,
        Command::Upgrade(command) => command.run(client, output).await,
        Command::Clock(command) => command.run(client, output).await,
        Command::Federation(command) => command.run(client, output).await,
        Command::Ca(command) => command.run(client, output).await,
        Command::Leaf(command) => command.run(client, output).await,
        Command::Service(command) => command.run(client, output).await,
        Command::Jwt(command) => command.run(client, output).await,
        Command::Bundle(command) => command.run(client, output).await,
        Command::Edges(arguments) => arguments.run(client, output).await,
        Command::Sign(arguments) => arguments.run(client, output).await,
        Command::Acl(command) => command.run(client, output).await,
        Command::Namespace(command) => command.run(client, output).await,
        Command::Login(arguments) => arguments.run(client, output).await,
        Command::Logout => login::logout(client, output).await,
        Command::Intention(command) => command.run(client, output).await,
        Command::Issuance(command) => command.run(client, output).await,
        Command::Config(command) => command.run(output),
        Command::Agent(arguments) => match &arguments.command {
            Some(command) => command.run(client, output).await,
            None => unreachable!("it runs, and is handled before a client is made"),
        },
        Command::Dev(_) | Command::Server(_) | Command::Proxy(_) | Command::Envoy(_) => {
            unreachable!("they ask no server, and are handled before a client is made")
        }
    }
}

#[cfg(test)]
mod tests;
