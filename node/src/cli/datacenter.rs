//! `--dc`: decides which commands can run in another datacenter.
//!
//! [`Client`](carrack_cli::client::Client) adds the datacenter to every request, and servers and agents reject it on a route
//! that they cannot forward. This module refuses such commands before their first request, along with those that send
//! none. The `match` lists every top-level command, so a new one does not compile until it is classified.

use carrack_authority::spiffe::{Name, SpiffeError};
use carrack_cli::{error::CliError, output::Output};

use super::{
    Command,
    access::acl::{AclCommand, PolicyCommand},
    agent::AgentCommand,
    ca::CaCommand,
    certificates::leaf::LeafCommand,
    cluster::{federation::FederationCommand, import::ImportCommand, snapshot::SnapshotCommand},
};

/// Validates the value of `--dc`. A server would read an empty value as its own datacenter.
pub(super) fn parse(text: &str) -> Result<Name, SpiffeError> {
    Name::parse("datacenter", text)
}

/// Prepares `command` to run in `datacenter`, or fails if it cannot run there.
pub(super) fn select(datacenter: &Name, command: &mut Command, output: &mut Output<'_>) -> Result<(), CliError> {
    check_supported(command)?;

    match command {
        Command::Leaf(LeafCommand::Get(arguments)) => merge(datacenter, &mut arguments.datacenter)?,
        Command::Leaf(LeafCommand::List(arguments)) => merge(datacenter, &mut arguments.datacenter)?,
        Command::Acl(AclCommand::Policy(PolicyCommand::Create(_) | PolicyCommand::Update { .. })) => {
            output.note("--dc only routes the request; --datacenter limits the datacenters in which a policy applies");
        }
        _ => {}
    }
    Ok(())
}

/// Sets a command's own `--datacenter` flag, which must not name another datacenter.
fn merge(datacenter: &Name, flag: &mut Option<String>) -> Result<(), CliError> {
    let named = flag.get_or_insert_with(|| datacenter.to_string());
    if named.as_str() != datacenter.as_str() {
        return Err(CliError::usage("--dc and --datacenter name different datacenters", "pass only one of them"));
    }
    Ok(())
}

fn check_supported(command: &Command) -> Result<(), CliError> {
    let refuse = |reason: &str, advice: &str| {
        Err(CliError::usage(format!("--dc cannot be used with this command: {reason}"), advice))
    };
    let runs_locally = || refuse("it runs on this host", "remove --dc");
    let needs_direct_connection =
        || refuse("its requests cannot be forwarded", "pass an address in that datacenter with --http-addr instead");

    match command {
        Command::Server(_) => refuse("it runs on this host", "set the server's datacenter with --datacenter"),
        Command::Dev(_)
        | Command::Proxy(_)
        | Command::Gateway(_)
        | Command::Envoy(_)
        | Command::Inject(_)
        | Command::Redirect(_)
        | Command::Config(_)
        | Command::Version
        | Command::Completion { .. }
        | Command::ManPages { .. }
        | Command::Snapshot(SnapshotCommand::Inspect(_) | SnapshotCommand::Recover(_)) => runs_locally(),
        Command::Ca(command) if command.is_local() => runs_locally(),
        Command::Audit(command) if command.is_local() => runs_locally(),

        Command::Agent(arguments) => match &arguments.command {
            None => runs_locally(),
            Some(AgentCommand::Cache) => needs_direct_connection(),
            Some(AgentCommand::List | AgentCommand::Remove { .. } | AgentCommand::Settings(_)) => Ok(()),
        },

        Command::Ui { .. }
        | Command::Acl(AclCommand::Bootstrap { .. })
        | Command::Ca(CaCommand::RestoreKey(_))
        | Command::Import(ImportCommand::Consul(_))
        | Command::Federation(FederationCommand::Promote(_) | FederationCommand::Switchover(_)) => {
            needs_direct_connection()
        }
        Command::Leaf(LeafCommand::Get(arguments)) if arguments.renewal.renew => needs_direct_connection(),
        Command::Login(arguments) if arguments.sign_in.oidc => needs_direct_connection(),

        // The primary executes this request, and may have a server with the same name.
        Command::Ca(CaCommand::Revoke { server: Some(_), .. }) => {
            refuse("--server selects the datacenter", "pass --server DATACENTER/NAME instead")
        }

        Command::Status { .. }
        | Command::Members(_)
        | Command::Token(_)
        | Command::Upgrade(_)
        | Command::Snapshot(SnapshotCommand::Save { .. } | SnapshotCommand::Restore { .. })
        | Command::Import(ImportCommand::Finish)
        | Command::Clock(_)
        | Command::Federation(_)
        | Command::Ca(_)
        | Command::Leaf(_)
        | Command::Service(_)
        | Command::Acme(_)
        | Command::Jwt(_)
        | Command::Bundle(_)
        | Command::Sign(_)
        | Command::Acl(_)
        | Command::Namespace(_)
        | Command::Login(_)
        | Command::Logout
        | Command::Intention(_)
        | Command::Edges(_)
        | Command::Diagnose(_)
        | Command::Mtls(_)
        | Command::Audit(_)
        | Command::Issuance(_) => Ok(()),
    }
}
