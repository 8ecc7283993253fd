//! `carrack snapshot recover`: writes a data directory from a backup, or rehearses that with `--drill`.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_authority::{
    roots::root::{LOST_PROVIDER, NewRoot},
    time::format_short_duration,
    x509::{CertificateFacts, pem},
};
use carrack_base::{
    config::Purpose, data_directory::is_recovered, keys::aws_lc::AwsLcKeyFactory, system::SystemClock,
    telemetry::hardening::harden_process,
};
use carrack_cli::{
    error::CliError,
    files,
    output::{Format, Output},
    settings::{ConfigArgs, ServerFlags},
};
use carrack_keys::sealing::AgeSealer;
use carrack_ports::WallClock;
use carrack_server::{
    ServerPorts,
    backup::{error::BackupError, file::Backup, recover::UnlockedBackup, secrets},
};
use carrack_startup::{RecoverError, RecoverOptions, Recovered, advertised_addresses, drill, recover};
use serde_json::json;

use super::{
    find_backup,
    inspect::{read_recovery_key, succession_warning},
    read_archive, unusable,
};

/// A backup does not record whether its servers encrypted their keys, so every plaintext recovery gets this warning.
const PLAINTEXT_WARNING: &str = "the private keys in the data directory are in plaintext, because it was recovered \
    without a wrapping key. If the lost servers used key encryption, erase the directory, and repeat the recovery with \
    the server's --config or --wrapping-key (docs/operations/key-encryption.md)";

/// The arguments of `carrack snapshot recover`.
#[derive(Clone, Debug, clap::Args)]
pub struct RecoverArguments {
    /// Backup to recover, a directory of scheduled backups to use the newest, or - for standard input
    file: PathBuf,
    /// age key file of a recovery recipient of the backup
    #[arg(long, value_name = "FILE")]
    recovery_key: PathBuf,
    /// Rehearse: recover into a temporary directory, issue a test certificate, and delete the directory. Contacts no
    /// server or CA provider, and ignores the settings
    #[arg(long)]
    drill: bool,
    /// PEM file with roots that were published after the backup. They stay trusted for one LeafCertTTL. Not needed if
    /// a secondary datacenter survives
    #[arg(long, value_name = "FILE")]
    trust_root: Option<PathBuf>,
    /// Succeed without reading a backup if the data directory was already recovered from any backup, for a command that
    /// runs before every start
    #[arg(long, conflicts_with = "drill")]
    once: bool,
    #[command(flatten)]
    config: ConfigArgs<ServerFlags>,
}

/// Verifies a backup, and decrypts its secrets with a recovery key. [`find_backup`] describes `path` and `cluster_id`.
pub(in crate::cli) fn unlock(
    path: &Path,
    recovery_key: &Path,
    cluster_id: Option<&str>,
    output: &mut Output<'_>,
) -> Result<UnlockedBackup, CliError> {
    let file = &find_backup(path, cluster_id, output)?;
    unlock_archive(&read_archive(file)?, recovery_key, unusable(file))
}

/// Verifies a backup, and decrypts its secrets. `unusable` adds the backup's source to an error.
pub(in crate::cli) fn unlock_archive(
    archive: &[u8],
    recovery_key: &Path,
    unusable: impl Fn(BackupError) -> CliError,
) -> Result<UnlockedBackup, CliError> {
    harden_process();
    let identities = read_recovery_key(recovery_key)?;

    let backup = Backup::verify(archive).map_err(&unusable)?;
    let state = backup.state().map_err(&unusable)?;
    let secrets = secrets::recover((&backup, &state), &identities, &AgeSealer, &AwsLcKeyFactory).map_err(unusable)?;
    Ok(UnlockedBackup { head: backup.head, state, secrets })
}

impl RecoverArguments {
    pub fn run(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        if self.once && is_recovered(&self.config.load(Purpose::Start, BTreeMap::new())?.config.data_dir) {
            return match output.format() {
                Format::Json => output.json(&json!({ "Changed": false })),
                Format::Table => output.line("The data directory was already recovered; nothing was changed."),
            };
        }

        let backup = unlock(&self.file, &self.recovery_key, None, output)?;
        let later_roots =
            self.trust_root.as_deref().map(|path| read_roots(path, &backup)).transpose()?.unwrap_or_default();

        let setup = |what| move |source: std::io::Error| CliError::Setup { what, source: source.into() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(setup("the async runtime"))?;
        let ports = ServerPorts::for_host().map_err(setup("the signing threads"))?;

        if self.drill {
            runtime.block_on(run_drill(&backup, later_roots, &ports, output))?;
        } else {
            let options = self.options(&backup, later_roots, output)?;
            let recovered = runtime.block_on(recover(&backup, &options, &ports)).map_err(failed)?;
            print_recovery(&backup, &recovered, &options, output)?;
        }
        output.flush()
    }

    fn options(
        &self,
        backup: &UnlockedBackup,
        later_roots: Vec<NewRoot>,
        output: &mut Output<'_>,
    ) -> Result<RecoverOptions, CliError> {
        let datacenter = &backup.head.datacenter;
        let loaded = self.config.load(Purpose::Start, [("datacenter", datacenter.to_string())].into())?;
        loaded.warnings.iter().for_each(|warning| output.note(warning));

        let config = loaded.config;
        if config.datacenter != *datacenter {
            let message =
                format!("the backup is of datacenter `{datacenter}`, but the settings name `{}`", config.datacenter);
            return Err(CliError::usage(message, "correct the setting `datacenter`, or use another backup"));
        }

        Ok(RecoverOptions {
            addresses: advertised_addresses(&config),
            other_addresses: config.server_addresses.iter().map(ToString::to_string).collect(),
            data_dir: config.data_dir,
            name: config.node_name,
            key_encryption: config.key_encryption,
            later_roots,
        })
    }
}

fn failed(error: RecoverError) -> CliError {
    CliError::failed("the datacenter was not recovered", error)
}

fn read_roots(path: &Path, backup: &UnlockedBackup) -> Result<Vec<NewRoot>, CliError> {
    if let Some(primary) = backup.state.cluster().primary() {
        let message =
            format!("--trust-root does not apply to a secondary, which replicates its roots from `{primary}`");
        return Err(CliError::usage(message, "remove the flag"));
    }

    let invalid = |reason: String| CliError::Certificate { what: path.display().to_string(), reason };
    let certificates =
        pem::decode_certificates(&files::certificates(path)?).map_err(|error| invalid(error.to_string()))?;
    let roots = certificates.into_iter().map(|certificate| {
        let facts = CertificateFacts::read(certificate.as_bytes()).map_err(|error| invalid(error.to_string()))?;
        if !facts.is_ca {
            return Err(invalid("it contains a certificate that is not a CA".into()));
        }
        Ok(NewRoot {
            id: facts.key_id.unwrap_or(facts.public_key.id),
            provider: LOST_PROVIDER.into(),
            certificate,
            chain: Vec::new(),
            key_kind: facts.public_key.kind,
            not_before: facts.not_before,
            not_after: facts.not_after,
            sealed_key: None,
        })
    });
    roots.collect()
}

fn warnings(backup: &UnlockedBackup) -> Vec<String> {
    let lost_secrets = backup.secrets.unrecoverable();
    let warnings = lost_secrets
        .map(|secret| format!("{} cannot be recovered; set its {} again", secret.describe(), secret.setting()));
    warnings.chain(succession_warning(&backup.state)).collect()
}

async fn run_drill(
    backup: &UnlockedBackup,
    later_roots: Vec<NewRoot>,
    ports: &ServerPorts,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let mut random = [0; 16];
    ports.entropy.fill(&mut random);
    let scratch = std::env::temp_dir().join(format!("carrack-drill-{:032x}", u128::from_le_bytes(random)));

    let issued = drill(backup, &scratch, later_roots, ports).await;
    let deleted = fs::remove_dir_all(&scratch);
    let certificate = issued.map_err(failed)?;
    deleted.map_err(|source| CliError::File { action: "delete", path: scratch, source })?;

    if output.format() == Format::Json {
        return output.json(&json!({
            "Datacenter": backup.head.datacenter.as_str(),
            "TakenAt": backup.head.taken_at.floor_to_second().to_string(),
            "Identity": certificate.identity,
            "IsLeaf": certificate.is_leaf,
            "CertPEM": pem::encode_certificates(&certificate.chain),
            "Warnings": warnings(backup),
        }));
    }

    warnings(backup).iter().for_each(|warning| output.note(warning));
    if !certificate.is_leaf {
        output.note("no leaf was issued, because the primary datacenter or an external CA provider holds the root key");
    }
    output.line(&format!(
        "The drill succeeded: it recovered datacenter {} from the backup of {}, and issued and verified a certificate \
         for {}. Nothing was kept.",
        backup.head.datacenter,
        backup.head.taken_at.floor_to_second(),
        certificate.identity
    ))
}

fn print_recovery(
    backup: &UnlockedBackup,
    recovered: &Recovered,
    options: &RecoverOptions,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let state = &backup.state;
    let identity = &recovered.identity;
    let taken_at = backup.head.taken_at.floor_to_second();
    let age = SystemClock.now().since(taken_at).as_secs();
    let root = state.roots().mesh().active().map(|root| root.material.id.to_string());
    let lost = losses(backup);

    let mut warnings = warnings(backup);
    if !recovered.is_repeated && options.key_encryption.wrapping_key.is_none() {
        warnings.push(PLAINTEXT_WARNING.into());
    }

    if output.format() == Format::Json {
        return output.json(&json!({
            "Datacenter": identity.datacenter.as_str(),
            "TrustDomain": identity.trust_domain.to_string(),
            "NodeName": identity.name.as_str(),
            "NodeID": identity.node.0,
            "RootID": root,
            "TakenAt": taken_at.to_string(),
            "AgeSeconds": age,
            "Changed": !recovered.is_repeated,
            "Lost": lost,
            "Warnings": warnings,
        }));
    }

    warnings.iter().for_each(|warning| output.note(warning));
    if recovered.is_repeated {
        output.note("this data directory was already recovered from the same backup, and was not changed");
    }
    output.line(&format!(
        "Recovered datacenter {} (trust domain {}) as server {} in {}.",
        identity.datacenter,
        identity.trust_domain,
        identity.name,
        options.data_dir.display()
    ))?;

    let age = format_short_duration(Duration::from_secs(age));
    output.line(&format!("\nThe backup is from {taken_at}, {age} ago. Since then:"))?;
    lost.iter().try_for_each(|loss| output.line(&format!("- {loss}")))?;
    output.line(
        "\nIf this address is new, first give it to the secondaries with --server-address. Then start `carrack server` \
         with the same settings, run `carrack status`, and join more servers.",
    )
}

/// Describes the changes after the backup that the recovered datacenter lacks.
fn losses(backup: &UnlockedBackup) -> Vec<String> {
    let state = &backup.state;
    let secondaries = Vec::from_iter(state.federation().datacenters().map(|other| other.name.as_str())).join(", ");
    let global = match state.cluster().primary() {
        Some(primary) => format!("Global data is not lost: the datacenter replicates it again from `{primary}`."),
        None if secondaries.is_empty() => {
            "Deleted tokens and revoked certificates are valid again, and a later root is no longer trusted unless you \
             passed it with --trust-root. Repeat those deletions and revocations."
                .into()
        }
        None => format!(
            "Deletions of global tokens, revocations and root rotations take effect again when a secondary \
             ({secondaries}) connects."
        ),
    };

    let records = match state.cluster().primary() {
        Some(_) => "Changes to local tokens, auth methods, binding rules and prepared queries are lost.",
        None => {
            "New tokens are lost, and so are changes to policies, roles, intentions, auth methods, prepared queries \
             and local tokens."
        }
    };

    let length = state.issuance().log().length();
    let issuances = format!("Certificates after number {length} are missing from the issuance log. They stay valid.");
    let agents = "Agents and datacenters that joined after the backup need a new token. Those removed after it are admitted again.";
    vec![global, records.into(), issuances, agents.into()]
}
