//! Classifies how each command treats `--namespace`. The `match` below has no wildcard arm, so a new command does not
//! compile until it is classified.

use carrack_cli::namespace_class::NamespaceClass::{self, DatacenterWide, Scoped, Shared};

use super::NamespaceCommand;
use crate::cli::{
    Command,
    access::acl::{
        self, AclCommand, PolicyCommand,
        binding_rule::{MethodCommand, RuleCommand},
        role::RoleCommand,
        token_secrets::TokenSecretsCommand,
    },
    agent::{AgentCommand, settings::SettingsCommand},
    ca::CaCommand,
    certificates::{
        acme::{AcmeCommand, CredentialCommand},
        bundle::BundleCommand,
        issuance::IssuanceCommand,
        jwt::JwtCommand,
        leaf::LeafCommand,
        service::ServiceCommand,
    },
    cluster::{
        clock::ClockCommand, federation::FederationCommand, members::MembersCommand, snapshot::SnapshotCommand,
        token::TokenCommand, upgrade::UpgradeCommand,
    },
    config::ConfigCommand,
    envoy::EnvoyCommand,
    intention::IntentionCommand,
};

pub(crate) fn for_command(command: &Command) -> NamespaceClass {
    match command {
        Command::Dev(_) | Command::Server(_) | Command::Gateway(_) | Command::Import(_) => DatacenterWide,
        Command::Agent(arguments) => match &arguments.command {
            Some(AgentCommand::Cache) => Scoped,
            Some(AgentCommand::List | AgentCommand::Settings(SettingsCommand::Show { .. })) => Shared,
            Some(AgentCommand::Remove { .. } | AgentCommand::Settings(_)) | None => DatacenterWide,
        },
        Command::Members(
            MembersCommand::Remove { .. } | MembersCommand::TransferLeader { .. } | MembersCommand::DisableJoinSecret,
        )
        | Command::Config(ConfigCommand::Init(_) | ConfigCommand::CreateSecret(_))
        | Command::Token(TokenCommand::Join { .. } | TokenCommand::Agent { .. } | TokenCommand::Delete { .. })
        | Command::Upgrade(UpgradeCommand::Finish)
        | Command::Snapshot(SnapshotCommand::Restore { plan: false, .. } | SnapshotCommand::Recover(_))
        | Command::Clock(ClockCommand::SetBack)
        | Command::Federation(FederationCommand::Token { .. } | FederationCommand::Remove { .. } | FederationCommand::Promote(_))
        | Command::Federation(FederationCommand::Switchover(_))
        | Command::Federation(FederationCommand::ForbidPromotion { .. } | FederationCommand::AllowPromotion { .. })
        | Command::Jwt(JwtCommand::Revoke { .. })
        | Command::Bundle(BundleCommand::Set { .. } | BundleCommand::Federate(_) | BundleCommand::Delete { .. }) => {
            DatacenterWide
        }
        Command::Status { .. }
        | Command::Members(MembersCommand::List)
        | Command::Token(TokenCommand::List)
        | Command::Upgrade(UpgradeCommand::Status)
        | Command::Snapshot(
            SnapshotCommand::Save { .. } | SnapshotCommand::Inspect(_) | SnapshotCommand::Restore { plan: true, .. },
        )
        | Command::Clock(ClockCommand::Status)
        | Command::Federation(FederationCommand::List | FederationCommand::Show { .. })
        // A revocation records only a serial number, so it has no namespace.
        | Command::Leaf(LeafCommand::Revoked)
        | Command::Jwt(JwtCommand::Keys)
        | Command::Bundle(BundleCommand::Show { .. } | BundleCommand::List)
        | Command::Namespace(
            NamespaceCommand::Create { .. }
            | NamespaceCommand::Read { .. }
            | NamespaceCommand::Update { .. }
            | NamespaceCommand::Delegate { .. }
            | NamespaceCommand::List
            | NamespaceCommand::Delete { .. },
        )
        | Command::Audit(_)
        | Command::Inject(_)
        | Command::Redirect(_)
        | Command::Mtls(_)
        | Command::Logout
        | Command::Ui { .. }
        | Command::Version | Command::Completion { .. }
        | Command::ManPages { .. }
        | Command::Config(ConfigCommand::Validate { .. } | ConfigCommand::Show(_)) => Shared,
        Command::Leaf(LeafCommand::Get(_) | LeafCommand::List(_) | LeafCommand::Revoke(_))
        | Command::Service(ServiceCommand::List(_) | ServiceCommand::Names(_))
        | Command::Acme(AcmeCommand::Credential(
            CredentialCommand::Create { .. } | CredentialCommand::List | CredentialCommand::Delete { .. },
        ))
        | Command::Jwt(JwtCommand::Get(_))
        | Command::Sign(_)
        | Command::Login(_)
        | Command::Intention(
            IntentionCommand::Create(_)
            | IntentionCommand::Check(_)
            | IntentionCommand::Match { .. }
            | IntentionCommand::List
            | IntentionCommand::Delete(_)
            | IntentionCommand::Apply { .. }
            | IntentionCommand::Explain(_)
            | IntentionCommand::Suggest(_),
        )
        | Command::Edges(_)
        | Command::Diagnose(_)
        | Command::Proxy(_)
        | Command::Envoy(EnvoyCommand::Bootstrap(_))
        | Command::Issuance(IssuanceCommand::Export(_)) => Scoped,
        Command::Ca(command) => for_ca_command(command),
        Command::Acl(command) => for_acl_command(command),
    }
}

fn for_ca_command(command: &CaCommand) -> NamespaceClass {
    match command {
        CaCommand::Status { probes, .. } if !probes.is_empty() => Scoped,
        CaCommand::Config { changes, plan, .. } if changes.is_empty() || *plan => Shared,
        CaCommand::RecoveryKey { recipients } if recipients.is_empty() => Shared,
        CaCommand::Roots { .. }
        | CaCommand::Export { .. }
        | CaCommand::Inspect { .. }
        | CaCommand::Status { .. }
        | CaCommand::Crl
        | CaCommand::CrlSubscribers { remove: None }
        | CaCommand::Revoked => Shared,
        CaCommand::Config { .. }
        | CaCommand::RecoveryKey { .. }
        | CaCommand::RestoreKey(_)
        | CaCommand::Csr(_)
        | CaCommand::Import(_)
        | CaCommand::ConfirmMesh(_)
        | CaCommand::CrlSubscribers { .. }
        | CaCommand::Dismiss(_)
        | CaCommand::DismissLostServers
        | CaCommand::Halt
        | CaCommand::Unhalt
        | CaCommand::Rotate(_)
        | CaCommand::Pause
        | CaCommand::Resume { .. }
        | CaCommand::Rollback { .. }
        | CaCommand::Taint { .. }
        | CaCommand::Withdraw(_)
        | CaCommand::Schedule { .. }
        | CaCommand::Revoke { .. } => DatacenterWide,
    }
}

const fn for_acl_command(command: &AclCommand) -> NamespaceClass {
    match command {
        AclCommand::Bootstrap { .. }
        | AclCommand::Offboard(_)
        | AclCommand::TokenSecrets(TokenSecretsCommand::Enable | TokenSecretsCommand::Disable)
        | AclCommand::AuthMethod(
            MethodCommand::Create { .. } | MethodCommand::Update { .. } | MethodCommand::Delete { .. },
        ) => DatacenterWide,
        AclCommand::AuthMethod(MethodCommand::Read { .. } | MethodCommand::List)
        | AclCommand::TokenSecrets(TokenSecretsCommand::Status)
        | AclCommand::BindingRule(RuleCommand::Test(_)) => Shared,
        AclCommand::Token(
            acl::TokenCommand::Create(_)
            | acl::TokenCommand::Read { .. }
            | acl::TokenCommand::Update { .. }
            | acl::TokenCommand::Clone { .. }
            | acl::TokenCommand::TakeOver { .. }
            | acl::TokenCommand::List { .. }
            | acl::TokenCommand::Delete { .. },
        )
        | AclCommand::Policy(
            PolicyCommand::Create(_)
            | PolicyCommand::Read { .. }
            | PolicyCommand::Update { .. }
            | PolicyCommand::List
            | PolicyCommand::Delete { .. },
        )
        | AclCommand::Role(
            RoleCommand::Create { .. }
            | RoleCommand::Read { .. }
            | RoleCommand::Update { .. }
            | RoleCommand::List
            | RoleCommand::Delete { .. },
        )
        | AclCommand::BindingRule(
            RuleCommand::Create { .. }
            | RuleCommand::Update { .. }
            | RuleCommand::List { .. }
            | RuleCommand::Delete { .. },
        ) => Scoped,
    }
}
