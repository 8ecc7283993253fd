//! Decides which commands accept `--field`, and which have a secret for `--out`.

use carrack_cli::{
    error::CliError,
    output::secret_file::{SecretFields, SecretFile, SecretFileArgs, require_secret_field},
};

use crate::cli::{
    Command,
    access::acl::{self, AclCommand},
    ca::CaCommand,
    certificates::{
        acme::{AcmeCommand, CredentialCommand},
        bundle::BundleCommand,
        jwt::JwtCommand,
        leaf::LeafCommand,
    },
    cluster::{federation::FederationCommand, token::TokenCommand},
};

/// Fails if `command` prints no JSON, and would therefore ignore `--field`.
pub(crate) fn check_supported(command: &Command) -> Result<(), CliError> {
    let prints_json = match command {
        Command::Dev(_)
        | Command::Proxy(_)
        | Command::Inject(_)
        | Command::Redirect(_)
        | Command::Completion { .. }
        | Command::ManPages { .. }
        | Command::Ca(CaCommand::Roots { pem: true })
        | Command::Bundle(BundleCommand::Show { pem: true, .. }) => false,
        Command::Server(arguments) => arguments.validate,
        Command::Gateway(arguments) => arguments.validate,
        Command::Agent(arguments) => arguments.run.validate || arguments.command.is_some(),
        Command::Leaf(LeafCommand::Get(arguments)) => !arguments.renewal.renew,
        _ => true,
    };

    if !prints_json {
        return Err(CliError::usage("--field cannot be used with this command: it prints no JSON", "remove --field"));
    }
    Ok(())
}

/// Returns the file that `--out` names, if any. Fails if that flag or `--field` would lose the command's secret.
pub(crate) fn secret_file(command: &Command, field: Option<&str>) -> Result<Option<SecretFile>, CliError> {
    let (arguments, fields): (&SecretFileArgs, SecretFields) = match command {
        // These commands do not depend on standard output to deliver a new secret.
        Command::Login(login) if login.token_sink_file.is_some() => return Ok(None),
        Command::Login(login) if login.sign_in.oidc && login.file.out.is_none() => return Ok(None),
        Command::Acl(AclCommand::Token(acl::TokenCommand::Read { file, .. })) if file.out.is_none() => {
            return Ok(None);
        }

        // This command has its own flag, and creates no token if the file exists.
        Command::Federation(FederationCommand::Token { out, .. }) => {
            return match out {
                Some(path) if path.exists() => Ok(None),
                Some(path) => SecretFile::new(path, JOIN_TOKEN_FIELDS).map(Some),
                None => require_secret_field(field, JOIN_TOKEN_FIELDS).map(|()| None),
            };
        }

        Command::Acl(
            AclCommand::Bootstrap { file, .. }
            | AclCommand::Token(acl::TokenCommand::Clone { file, .. } | acl::TokenCommand::Read { file, .. }),
        ) => (file, ACL_TOKEN_FIELDS),
        Command::Acl(AclCommand::Token(acl::TokenCommand::Create(create))) => (&create.file, ACL_TOKEN_FIELDS),
        Command::Login(login) => (&login.file, ACL_TOKEN_FIELDS),
        Command::Token(TokenCommand::Join { file, .. } | TokenCommand::Agent { file, .. }) => (file, JOIN_TOKEN_FIELDS),
        Command::Acme(AcmeCommand::Credential(CredentialCommand::Create { file, .. })) => (file, &["MACKey"]),
        Command::Jwt(JwtCommand::Get(get)) => (&get.file, &["SVID"]),
        Command::Ui { file } => (file, &["URL"]),
        _ => return Ok(None),
    };

    SecretFile::select(arguments, fields, field)
}

const ACL_TOKEN_FIELDS: SecretFields = &["SecretID"];
const JOIN_TOKEN_FIELDS: SecretFields = &["Token", "Command"];
