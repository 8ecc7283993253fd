//! `carrack snapshot inspect`: verifies a backup offline and summarizes it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use carrack_authority::{State, time::format_short_duration};
use carrack_base::{keys::aws_lc::AwsLcKeyFactory, system::SystemClock};
use carrack_cli::{
    error::CliError,
    files,
    output::{Format, LabeledValue, Output},
};
use carrack_keys::sealing::{AgeSealer, SealingIdentity, read_identities};
use carrack_ports::WallClock;
use carrack_server::backup::{
    file::Backup,
    secrets::{self, RecoveredSecrets},
};
use serde::Serialize;

use super::{find_backup, read_archive, unusable};

/// The arguments of `carrack snapshot inspect`.
#[derive(Clone, Debug, clap::Args)]
pub struct InspectArguments {
    /// Backup to inspect, a directory of scheduled backups to use the newest, or - for standard input
    file: PathBuf,
    /// age key file. Checks that the key decrypts every CA key in the backup, and that those keys authenticate it
    #[arg(long, value_name = "FILE")]
    recovery_key: Option<PathBuf>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Summary {
    datacenter: String,
    /// The name of the primary datacenter, if the backup is from a secondary.
    primary_datacenter: Option<String>,
    trust_domain: String,
    #[serde(rename = "ClusterID")]
    cluster_id: String,
    server: String,
    taken_at: String,
    age_seconds: u64,
    index: u64,
    feature_level: u32,
    #[serde(rename = "ServerCARootID")]
    server_ca_root_id: String,
    roots: Vec<RootSummary>,
    counts: BTreeMap<&'static str, usize>,
    recovery_recipients: Vec<String>,
    recovery_key_verified: bool,
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RootSummary {
    #[serde(rename = "ID")]
    id: String,
    phase: &'static str,
    provider: String,
    not_after: String,
}

impl InspectArguments {
    pub fn run(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let identities = self.recovery_key.as_deref().map(read_recovery_key).transpose()?;
        let file = find_backup(&self.file, None, output)?;
        let archive = read_archive(&file)?;

        let backup = Backup::verify(&archive).map_err(unusable(&file))?;
        let state = backup.state().map_err(unusable(&file))?;
        let recovered = identities.map(|keys| secrets::recover((&backup, &state), &keys, &AgeSealer, &AwsLcKeyFactory));
        let summary = summarize(&backup, &state, recovered.transpose().map_err(unusable(&file))?.as_ref());
        if output.format() == Format::Json { output.json(&summary) } else { print(summary, output) }
    }
}

pub(super) fn read_recovery_key(path: &Path) -> Result<Vec<SealingIdentity>, CliError> {
    read_identities(&AgeSealer, &files::secret_text(path)?).map_err(|error| {
        let message = format!("the recovery key {} cannot be used: {error}", path.display());
        CliError::usage(message, "pass the file that `age-keygen` wrote; decrypt it first if it has a passphrase")
    })
}

/// Returns a warning if the backup has recovery recipients but no succession key.
pub(super) fn succession_warning(state: &State) -> Option<String> {
    (state.roots().succession_key().is_none() && state.cluster().recovery_recipients().next().is_some()).then(|| {
        "the backup has no succession key. After a recovery, returning servers are not fenced, and peers need new \
         tokens if the server CA was rotated after the backup"
            .into()
    })
}

fn summarize(backup: &Backup<'_>, state: &State, recovered: Option<&RecoveredSecrets>) -> Summary {
    let head = &backup.head;
    let acl = state.access().acl();
    let roots = state.roots().mesh().bundle().into_iter().map(|root| RootSummary {
        id: root.material.id.to_string(),
        phase: root.phase.as_str(),
        provider: root.material.provider.clone(),
        not_after: root.material.not_after.to_string(),
    });
    let service_names = state.issuance().named_services().all().flat_map(|record| &record.names);
    let counts = [
        ("Servers", state.cluster().members().count()),
        ("Agents", state.cluster().agents().count()),
        ("Datacenters", state.federation().datacenters().count() + 1),
        ("Certificates", state.issuance().log().after(0).count()),
        ("Revocations", state.revocation().revoked_leaves().all().count()),
        ("Tokens", acl.token_count()),
        ("Policies", acl.policy_count()),
        ("Roles", acl.roles().filter(|role| role.of_namespace.is_none()).count()),
        ("Namespaces", state.access().namespaces().filter(|role| role.is_live_namespace()).count() + 1),
        ("Intentions", state.access().intentions().count()),
        ("AuthMethods", state.access().logins().methods().count()),
        ("BindingRules", state.access().logins().rules().count()),
        ("DNSNames", service_names.filter_map(|name| name.as_dns()).count()),
    ];

    let lost_secrets = recovered.iter().flat_map(|secrets| secrets.unrecoverable());
    let mut warnings: Vec<String> =
        lost_secrets.map(|secret| format!("{} cannot be recovered", secret.describe())).collect();
    if state.cluster().recovery_recipients().next().is_none() {
        warnings.push(
            "the datacenter has no recovery key, so the CA keys in this backup are unusable once its servers are \
             lost; add one with `carrack ca recovery-key`, and save a new backup"
                .into(),
        );
    }
    warnings.extend(succession_warning(state));

    Summary {
        datacenter: head.datacenter.to_string(),
        primary_datacenter: state.cluster().primary().map(ToString::to_string),
        trust_domain: state.cluster().identity().map(|cluster| cluster.trust_domain.to_string()).unwrap_or_default(),
        cluster_id: head.cluster.to_string(),
        server: head.server.to_string(),
        taken_at: head.taken_at.floor_to_second().to_string(),
        age_seconds: SystemClock.now().since(head.taken_at).as_secs(),
        index: head.index,
        feature_level: head.feature_level.0,
        server_ca_root_id: backup.signer.to_string(),
        roots: roots.collect(),
        counts: counts.into(),
        recovery_recipients: state.cluster().recovery_recipients().map(str::to_owned).collect(),
        recovery_key_verified: recovered.is_some(),
        warnings,
    }
}

fn print(summary: Summary, output: &mut Output<'_>) -> Result<(), CliError> {
    let role = summary.primary_datacenter.map_or_else(|| "primary".into(), |name| format!("secondary of {name}"));
    let age = format_short_duration(std::time::Duration::from_secs(summary.age_seconds));
    let roots = summary.roots.iter();
    let roots =
        roots.map(|root| format!("{} ({}, {}, expires {})", root.id, root.phase, root.provider, root.not_after));
    let key = if summary.recovery_key_verified {
        "verified: it decrypts every CA key, and those keys authenticate the backup"
    } else {
        "not checked; pass --recovery-key FILE"
    };

    let labeled = |name, value: String| LabeledValue::new(name, Some(value));
    output.labeled_values([
        labeled("Datacenter", format!("{} ({role})", summary.datacenter)),
        labeled("Trust domain", summary.trust_domain),
        labeled("Cluster ID", summary.cluster_id),
        labeled("Taken", format!("{} ({age} ago) by server {}", summary.taken_at, summary.server)),
        labeled("Raft index", summary.index.to_string()),
        labeled("Feature level", summary.feature_level.to_string()),
        labeled("Signed by", format!("server CA root {}", summary.server_ca_root_id)),
        LabeledValue::list("Roots", roots.collect()),
        LabeledValue::list("Records", summary.counts.iter().map(|(kind, count)| format!("{kind}: {count}")).collect()),
        LabeledValue::list("Recovery recipients", summary.recovery_recipients),
        labeled("Recovery key", key.into()),
        LabeledValue::list("Warnings", summary.warnings),
    ])
}
