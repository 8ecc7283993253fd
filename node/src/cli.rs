//! The `carrack` command line: argument parsing and dispatch to subcommands.
//!
//! Start reading at `execute`, which dispatches. `carrack_cli` parses the arguments, and has the client, the output and
//! the errors of every subcommand.

pub mod access;
pub mod agent;
pub mod certificates;
pub mod cluster;

pub mod ca;
mod catalog;
mod causes;
mod command_output;
pub mod config;
mod datacenter;
pub mod dev;
pub mod envoy;
pub mod gateway;
mod generated;
mod help;
mod id_prefixes;
mod inject;
pub mod intention;
pub mod probe;
pub mod server;

use std::{collections::BTreeMap, ffi::OsString, path::PathBuf, sync::LazyLock};

use access::{acl, audit, login, logout, namespace, ui};
#[cfg(test)]
pub(crate) use ca::config::is_ca_config_key;
use carrack_authority::{id::FeatureLevel, spiffe::Name};
use carrack_cli::{
    client::{Client, connection::ConnectionArgs},
    error::CliError,
    namespace_class::NamespaceClass,
    output::{Format, Output, TableWidth, secret_file::SecretFileArgs},
    process::block_on,
    program::{Program, version},
    proxy::ProxyArgs,
    redirect::RedirectArgs,
};
use certificates::{bundle, issuance, jwt, leaf, service};
use clap::{Parser, Subcommand, builder::NonEmptyStringValueParser};
use cluster::{clock, federation, import, members, snapshot, status, token, upgrade};

/// The text of `carrack --version`.
static VERSION: LazyLock<String> =
    LazyLock::new(|| version(env!("CARRACK_VERSION_COMMIT"), env!("CARRACK_VERSION_FEATURES")));

/// A highly available certificate authority for service meshes.
#[derive(Parser)]
#[command(name = "carrack", version = VERSION.as_str(), propagate_version = true, max_term_width = help::WIDTH_MAX)]
pub struct Cli {
    /// Output format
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
    /// Print only this field of the JSON output, without quotes, such as SecretID or Leader.NodeName
    #[arg(long, global = true, value_name = "NAME", help_heading = "Output")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub field: Option<String>,
    /// Print complete values in tables, which a terminal otherwise shows shortened to 120 columns
    #[arg(long, global = true, help_heading = "Output")]
    pub wide: bool,
    /// Flags for connecting to a server.
    #[command(flatten)]
    pub connection: ConnectionArgs,
    /// Datacenter to which the server forwards the command's requests [default: the server's datacenter]
    #[arg(long, global = true, value_name = "NAME", value_parser = datacenter::parse, help_heading = "Connection")]
    pub dc: Option<Name>,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The top-level subcommands.
#[derive(Subcommand)]
pub enum Command {
    /// Run a local development environment in one process: two datacenters, each with three servers and an agent
    Dev(server::DevArgs),
    /// Run a server
    Server(Box<server::ServerArgs>),
    /// Run an agent on this host, or inspect, list and remove agents
    Agent(agent::AgentArgs),
    /// Show the datacenter's leader, Raft log, CA, servers and current problems
    Status {
        /// Print only problems, one line for each cause, and exit with code 3 if there are any (for scripts)
        #[arg(short, long)]
        quiet: bool,
    },
    /// Print a one-time link that signs in to the web UI with your token
    Ui {
        #[command(flatten)]
        file: SecretFileArgs,
    },
    /// List and remove servers
    #[command(subcommand)]
    Members(members::MembersCommand),
    /// Manage the one-time join tokens for servers and agents
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Show the status of a rolling upgrade of the servers, or finish it
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Save, inspect, restore and recover backups of a datacenter
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Migrate from Consul: import its ACLs, intentions and root
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Compare cluster time (the timestamps in the Raft log) with the servers' clocks, and correct it
    #[command(subcommand)]
    Clock(clock::ClockCommand),
    /// Federate datacenters into one trust domain
    #[command(subcommand)]
    Federation(federation::FederationCommand),
    /// Inspect and manage the CA: roots, configuration, rotation and revocation
    #[command(subcommand)]
    Ca(ca::CaCommand),
    /// Request, list and revoke leaf certificates
    #[command(subcommand)]
    Leaf(leaf::LeafCommand),
    /// List registered services, and manage the DNS names in their certificates
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Let ACME clients, such as Caddy, Traefik and certbot, obtain certificates
    #[command(subcommand)]
    Acme(certificates::acme::AcmeCommand),
    /// Request JWT-SVIDs and manage their signing keys
    #[command(subcommand)]
    Jwt(jwt::JwtCommand),
    /// Show the trust bundle and manage federation with other trust domains
    #[command(subcommand)]
    Bundle(bundle::BundleCommand),
    /// Sign a CSR and print the leaf certificate with its chain
    Sign(leaf::SignArgs),
    /// Manage ACL tokens, policies, roles, auth methods and binding rules
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Manage namespaces, which give each team its own services, tokens, policies and intentions
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Sign in with your identity provider (--oidc), or exchange a workload's platform token for an ACL token
    Login(login::LoginArgs),
    /// Delete the ACL token that `carrack login` created, and its saved login
    Logout,
    /// Manage intentions, the rules that allow or deny connections between services
    #[command(subcommand)]
    Intention(intention::IntentionCommand),
    /// Show observed traffic between services, and which intention allowed or denied it
    Edges(intention::traffic::EdgesArgs),
    /// Check each step of a connection between two services, and show the first fault with its repair. Exits with 3 for a
    /// fault, and with 1 if a step is unknown
    Diagnose(intention::diagnose::DiagnoseArgs),
    /// Prepare a Kubernetes namespace for strict transparent mTLS
    #[command(subcommand)]
    Mtls(intention::mtls::MtlsCommand),
    /// Redirect a Kubernetes pod's TCP connections to its proxy; the injector runs this in an init container
    Redirect(RedirectArgs),
    /// Run an mTLS sidecar proxy for a service that does not support TLS itself
    Proxy(ProxyArgs),
    /// Run a gateway that routes mTLS connections between datacenters by SNI, without terminating TLS
    Gateway(gateway::GatewayArgs),
    /// Configure Envoy as a service's sidecar proxy
    #[command(subcommand)]
    Envoy(envoy::EnvoyCommand),
    /// Add carrack's sidecars to the annotated pods in a Kubernetes manifest, and print it as YAML
    Inject(Box<inject::InjectArgs>),
    /// Search and verify the audit log of changes, logins and denied requests
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Read the issuance log, the audit record of issued certificates
    #[command(subcommand)]
    Issuance(issuance::IssuanceCommand),
    /// Generate, validate or show the configuration of a server or agent
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Print the version, as --version does
    Version,
    /// Print the completion script for a shell
    Completion {
        /// The shell that will load the script
        shell: clap_complete::Shell,
    },
    /// Write a man page for every command
    ManPages {
        /// Directory for the pages; created if missing
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

impl Program for Cli {
    fn format(&self) -> Format {
        self.format
    }

    fn configure<'a>(&self, output: Output<'a>, is_terminal: bool) -> Output<'a> {
        let width = match (self.wide, is_terminal) {
            (true, _) => TableWidth::Wide,
            (false, true) => TableWidth::Shortened,
            (false, false) => TableWidth::Complete,
        };
        output.with_table_width(width).with_field(self.field.clone())
    }

    fn extend_help(outcome: clap::Error, arguments: &[OsString]) -> clap::Error {
        help::extend(outcome, arguments)
    }

    fn is_setting(name: &str) -> bool {
        ca::config::is_ca_config_key(name)
    }

    fn execute(&mut self, environment: &BTreeMap<String, String>, output: &mut Output<'_>) -> Result<(), CliError> {
        execute(self, environment, output)
    }
}

fn execute(cli: &mut Cli, environment: &BTreeMap<String, String>, output: &mut Output<'_>) -> Result<(), CliError> {
    let class = namespace::class::for_command(&cli.command);
    class.check(&cli.connection, environment, output)?;
    if let Some(name) = &cli.dc {
        datacenter::select(name, &mut cli.command, output)?;
    }

    if cli.field.is_some() {
        command_output::check_supported(&cli.command)?;
    }
    output.set_secret_file(command_output::secret_file(&cli.command, cli.field.as_deref())?);

    let is_login = match &cli.command {
        Command::Leaf(leaf::LeafCommand::Get(arguments)) => arguments.login.is_some(),
        command => matches!(command, Command::Login(_)),
    };
    let connect = || {
        let mut environment = environment.clone();
        // A login needs no token, and `CONSUL_HTTP_TOKEN_FILE` often names the file that the login is about to create.
        if is_login {
            environment.remove("CONSUL_HTTP_TOKEN_FILE");
        }
        let client = Client::new(cli.connection.resolve(&environment)?)?.in_datacenter(cli.dc.clone());
        Ok(if class == NamespaceClass::Scoped { client } else { client.unscoped() })
    };

    match &mut cli.command {
        Command::Dev(arguments) => server::run::dev(arguments, &mut output.writer()),
        Command::Server(arguments) if arguments.validate => {
            config::validate_server(arguments.resolve()?.0, true, output)
        }
        Command::Server(arguments) => server::run::server(arguments, &mut output.writer()),
        Command::Agent(arguments) if arguments.command.is_none() => {
            arguments.run.start(&cli.connection, environment, output)
        }
        Command::Config(command) => command.run(output),
        Command::Version if output.format() == Format::Json => output.json(&serde_json::json!({
            "Version": env!("CARGO_PKG_VERSION"),
            "Commit": env!("CARRACK_VERSION_COMMIT"),
            "FeatureLevel": FeatureLevel::SUPPORTED.0,
        })),
        Command::Version => output.line(&format!("carrack {}", *VERSION)),
        Command::Completion { shell } => generated::completion(*shell, output),
        Command::ManPages { out } => generated::man_pages(out),
        Command::Proxy(arguments) => arguments.run(&cli.connection.selection(environment)?, environment, output),
        Command::Gateway(arguments) => arguments.run(output),
        Command::Inject(arguments) => arguments.run(output),
        Command::Redirect(arguments) => arguments.run(environment, output),
        Command::Envoy(command) => {
            cli.connection.print_warnings(environment, output);
            command.run(&cli.connection.selection(environment)?, environment, connect, output)
        }
        Command::Ca(command) if command.is_local() => command.run_local(output),
        Command::Audit(command) if command.is_local() => block_on(command.run(None, output)),
        Command::Snapshot(snapshot::SnapshotCommand::Inspect(arguments)) => arguments.run(output),
        Command::Snapshot(snapshot::SnapshotCommand::Recover(arguments)) => arguments.run(output),
        command => {
            if let Command::Import(import) = command {
                import.use_consul_variables(environment);
            }

            cli.connection.print_warnings(environment, output);
            let mut client = connect()?;
            block_on(async {
                if login::uses_saved_login(command) {
                    client = client.with_saved_login(environment, output).await?;
                }

                id_prefixes::expand(command, &client, output).await?;
                run_remote_command(command, &client, environment, output).await
            })
        }
    }
}

/// Runs a command that sends requests to a server.
async fn run_remote_command(
    command: &Command,
    client: &Client,
    environment: &BTreeMap<String, String>,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    match command {
        Command::Status { quiet: false } => status::run(client, output).await,
        Command::Status { quiet: true } => status::problems(client, output).await,
        Command::Ui { .. } => ui::run(client, output).await,
        Command::Members(command) => command.run(client, output).await,
        Command::Token(command) => command.run(client, output).await,
        Command::Upgrade(command) => command.run(client, output).await,
        Command::Snapshot(command) => command.run(client, output).await,
        Command::Import(command) => command.run(client, output).await,
        Command::Clock(command) => command.run(client, output).await,
        Command::Federation(command) => command.run(client, output).await,
        Command::Ca(command) => command.run(client, output).await,
        Command::Leaf(command) => command.run(client, output).await,
        Command::Service(command) => command.run(client, output).await,
        Command::Acme(command) => command.run(client, output).await,
        Command::Jwt(command) => command.run(client, output).await,
        Command::Bundle(command) => command.run(client, output).await,
        Command::Edges(arguments) => arguments.run(client, output).await,
        Command::Diagnose(arguments) => arguments.run(client, output).await,
        Command::Mtls(command) => command.run(client, output).await,
        Command::Sign(arguments) => arguments.run(client, output).await,
        Command::Acl(command) => command.run(client, output).await,
        Command::Namespace(command) => command.run(client, output).await,
        Command::Login(arguments) => arguments.run(client, environment, output).await,
        Command::Logout => logout::run(client, environment, output).await,
        Command::Intention(command) => command.run(client, output).await,
        Command::Audit(command) => command.run(Some(client), output).await,
        Command::Issuance(command) => command.run(client, output).await,
        Command::Config(command) => command.run(output),
        Command::Agent(arguments) => match &arguments.command {
            Some(command) => command.run(client, output).await,
            None => unreachable!("`carrack agent` without a subcommand is dispatched before the client is created"),
        },
        Command::Dev(_)
        | Command::Server(_)
        | Command::Proxy(_)
        | Command::Gateway(_)
        | Command::Envoy(_)
        | Command::Inject(_)
        | Command::Redirect(_)
        | Command::Version
        | Command::Completion { .. }
        | Command::ManPages { .. } => {
            unreachable!("commands that need no server are dispatched before the client is created")
        }
    }
}

#[cfg(test)]
mod tests;
