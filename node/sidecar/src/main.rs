//! The `carrack-sidecar` binary: the commands that an injected pod runs. It contains no server, and no code that can
//! read a server's keys.

use std::{collections::BTreeMap, process::ExitCode, sync::LazyLock};

use carrack_cli::{
    agent::RunAgentArgs,
    client::connection::ConnectionArgs,
    error::CliError,
    namespace_class::NamespaceClass,
    output::{Format, Output},
    program::{self, Program, version},
    proxy::ProxyArgs,
    redirect::RedirectArgs,
};
use clap::{Parser, Subcommand};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

static VERSION: LazyLock<String> =
    LazyLock::new(|| version(env!("CARRACK_VERSION_COMMIT"), env!("CARRACK_VERSION_FEATURES")));

/// The agent and the proxy of a Kubernetes pod. `carrack` has these commands too, and all others.
#[derive(Parser)]
#[command(name = "carrack-sidecar", version = VERSION.as_str())]
struct Sidecar {
    /// Output format
    #[arg(long, global = true, value_enum, default_value = "table", env = "CARRACK_FORMAT", hide_env_values = true)]
    format: Format,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run an agent
    Agent(RunAgentArgs),
    /// Run an mTLS sidecar proxy for a service that does not support TLS itself
    Proxy(Box<ProxyArgs>),
    /// Redirect a Kubernetes pod's TCP connections to its proxy
    Redirect(RedirectArgs),
}

impl Program for Sidecar {
    fn format(&self) -> Format {
        self.format
    }

    fn execute(&mut self, environment: &BTreeMap<String, String>, output: &mut Output<'_>) -> Result<(), CliError> {
        match &self.command {
            Command::Agent(arguments) => {
                NamespaceClass::DatacenterWide.check(&self.connection, environment, output)?;
                arguments.start(&self.connection, environment, output)
            }
            Command::Proxy(arguments) => arguments.run(&self.connection.selection(environment)?, environment, output),
            Command::Redirect(arguments) => arguments.run(environment, output),
        }
    }
}

fn main() -> ExitCode {
    program::main::<Sidecar>()
}
