//! `carrack ca`: inspects and manages the mesh CA. Configuration, rotation and most revocation commands are in
//! submodules.

pub(crate) mod ceremony;
pub(crate) mod config;
pub(crate) mod config_file;
mod confirm_mesh;
pub(super) mod confirmation;
mod crl;
mod dismiss;
pub(crate) mod export;
mod recovery_key;
pub(super) mod restore_key;
mod revoke;
mod revoke_roots;
pub(crate) mod rollback;
pub mod rotation;
pub(crate) mod rotation_plan;
pub(crate) mod rotation_status;
pub(crate) mod rotation_watch;
mod withdraw;

use std::path::PathBuf;

use carrack_authority::x509::pem::CERTIFICATE;
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, visible, yes_or_no},
};
use carrack_client::{
    ca::{HaltRequest, IssuerRevocationRequest, RootRevocationsRequest},
    endpoints,
};
use clap::{ArgGroup, Subcommand};
use serde_json::json;

use self::{
    ceremony::{CsrArguments, ImportArguments},
    config::{change_configuration, parse_change, plan_changes, read_changes, show_configuration},
    confirm_mesh::ConfirmMeshArguments,
    confirmation::{Change, Confirmation},
    dismiss::DismissArguments,
    restore_key::RestoreKeyArguments,
    rotation::RotateArguments,
    rotation_watch::ProbeArguments,
    withdraw::WithdrawArguments,
};
use crate::cli::certificates::leaf::inspect::Certificate;

/// The subcommands of `carrack ca`.
#[derive(Clone, Debug, Subcommand)]
pub enum CaCommand {
    /// List the root certificates in the trust bundle
    Roots {
        /// Print the certificates in PEM format
        #[arg(long)]
        pem: bool,
    },
    /// Show or change the CA configuration
    Config {
        /// Settings to change, such as LeafCertTTL=24h or PrivateKeyType=rsa. KEY=@FILE reads a value from a file, such
        /// as PrivateKey=@root.key. @FILE reads all settings from a Consul CA configuration file in HCL or JSON
        #[arg(value_name = "KEY=VALUE", value_parser = parse_change)]
        changes: Vec<(String, String)>,
        /// Confirm a key type that some TLS clients reject (ed25519 or ML-DSA)
        #[arg(long)]
        yes: bool,
        /// Dry run: show the effect of the changes and validate them with the CA provider
        #[arg(long, requires = "changes")]
        plan: bool,
    },
    /// Generate a root key on the servers or in an HSM, and write a CSR for your company's CA to sign
    Csr(CsrArguments),
    /// Import a root certificate that your company's CA signed, and rotate to it
    Import(ImportArguments),
    /// Export the active root and its private key, encrypted to the recovery key, so that you can restore the root if
    /// all servers are lost
    Export {
        /// Directory in which to write root.pem and root.key.age
        #[arg(long, value_name = "DIR", default_value = "carrack-root")]
        out: PathBuf,
    },
    /// Show or replace the recovery recipients: the public keys to which this datacenter's CA keys are also encrypted
    RecoveryKey {
        /// age public keys that replace all current recipients, as printed by `age-keygen`
        #[arg(value_name = "AGE1...", value_delimiter = ',')]
        recipients: Vec<String>,
    },
    /// After a promotion or a recovery, restore lost root keys from a backup or a key file
    RestoreKey(RestoreKeyArguments),
    /// Show the details of certificates
    Inspect {
        /// PEM files to inspect; default: the roots in the server's trust bundle
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Stop issuing certificates in this datacenter. If run in the primary, stops issuance in every datacenter
    Halt,
    /// Resume issuing certificates after `carrack ca halt`
    Unhalt,
    /// Rotate the root: publish a new root, wait until servers and agents have it, activate it, and retire the old root
    Rotate(RotateArguments),
    /// Show the roots, the number of certificates under each, and the progress of any rotation
    Status {
        /// Keep showing progress until the rotation has finished and no automatically renewed certificate is under a
        /// retired root
        #[arg(long)]
        watch: bool,
        /// Workloads that test mTLS handshakes during `--watch`.
        #[command(flatten)]
        probes: ProbeArguments,
    },
    /// Pause the rotation before it activates the new root
    Pause,
    /// Resume the paused rotation. If Linkerd is in use, this confirms the trust bundle as its trust anchors
    Resume {
        /// Also stop waiting for federated trust domains to fetch the new root
        #[arg(long)]
        skip_partner_wait: bool,
    },
    /// Confirm that all pods of Linkerd or Istio have restarted with the current trust bundle
    ConfirmMesh(ConfirmMeshArguments),
    /// Print the certificate revocation lists (CRLs) of all roots and issuers in PEM format
    Crl,
    /// List the verifiers in this datacenter that enforce CRLs, or remove one
    CrlSubscribers {
        /// Remove this subscriber, so that new issuers and roots no longer wait for it
        #[arg(long, value_name = "ID")]
        remove: Option<String>,
    },
    /// Roll back the current or most recent root rotation. Running the command again has no further effect
    Rollback {
        /// Number of the rotation to roll back, as shown by `carrack ca status`; it may itself be a rollback
        #[arg(value_name = "ROTATION")]
        rotation: Option<u64>,
    },
    /// Mark a retired root as tainted in every datacenter, so that agents immediately renew the certificates under it
    Taint {
        /// ID of the root, as shown by `carrack ca status`
        #[arg(long, value_name = "ID")]
        root: String,
        /// Human-readable reason
        #[arg(long, value_name = "TEXT", default_value = "")]
        reason: String,
    },
    /// Set how often the root is rotated automatically
    Schedule {
        /// Rotation period, such as 2160h; `off` or 0 disables automatic rotation
        #[arg(value_name = "PERIOD")]
        period: String,
    },
    /// Revoke an issuer, a retired root, or a compromised server or datacenter everywhere. Affected certificates are
    /// rejected, and agents renew them
    #[command(group = ArgGroup::new("what").required(true).args(["issuer", "server", "root", "compromised_roots", "datacenter"]))]
    Revoke {
        /// ID of the issuer to revoke, as shown by `carrack status`
        #[arg(long, value_name = "ID")]
        issuer: Option<String>,
        /// Name or ID of a compromised server. Revokes its issuers, removes it, and rotates the root without
        /// cross-signing. For a server in another datacenter, use DATACENTER/NAME or DATACENTER/ID
        #[arg(long, value_name = "SERVER")]
        server: Option<String>,
        /// ID of the retired root to revoke, as shown by `carrack ca status`. The roots that cross-signed it are
        /// replaced too
        #[arg(long, value_name = "ID")]
        root: Option<String>,
        /// Revoke every root that is compromised or tainted, has a revoked issuer, or leads to a revoked root. Waits up
        /// to 90 seconds for a running rotation and for the renewals
        #[arg(long)]
        compromised_roots: bool,
        /// Name of a compromised secondary datacenter, which may already be removed. Revokes its issuers, removes it,
        /// and rotates the root without cross-signing
        #[arg(long, value_name = "NAME")]
        datacenter: Option<String>,
        /// Human-readable reason
        #[arg(long, value_name = "TEXT", default_value = "")]
        reason: String,
        /// Revoke the issuer or root even if certificates under it are still in use
        #[arg(long)]
        force: bool,
        /// Dry run for --root and --compromised-roots: list each root, its blockers, and the hosts that it cuts off
        #[arg(long, conflicts_with_all = ["issuer", "server", "datacenter"])]
        plan: bool,
    },
    /// Withdraw an issuer whose key is not compromised: renew its certificates, and then reject the old ones everywhere
    Withdraw(WithdrawArguments),
    /// List revoked and withdrawn issuers
    Revoked,
    /// Stop `carrack status` from reporting a party that does not respond, a removed datacenter, exposed provider
    /// credentials, or a warning about a root. Nothing is revoked
    Dismiss(DismissArguments),
    /// After a recovery or a promotion, confirm that the lost servers' disks are destroyed. `carrack status` stops
    /// reporting them and their provider credentials, and the leader stops dialing their addresses
    DismissLostServers,
}

impl CaCommand {
    /// Returns whether the command runs locally, without contacting a server.
    pub fn is_local(&self) -> bool {
        matches!(self, Self::Inspect { files } if !files.is_empty())
    }

    /// Runs the command against a server.
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Roots { pem: true } => output.text(&pem(client).await?),
            Self::Roots { pem: false } => roots(client, output).await,
            Self::Config { changes, .. } if changes.is_empty() => {
                show_configuration(&client.send(endpoints::READ_CA_CONFIG.request()).await?, output)
            }
            Self::Config { changes, yes, plan } => {
                let changes = read_changes(changes, *yes)?;
                if *plan {
                    plan_changes(&changes, client, output).await
                } else {
                    change_configuration(&changes, *yes, client, output).await
                }
            }
            Self::Csr(arguments) => ceremony::request(arguments, client, output).await,
            Self::Import(arguments) => ceremony::import(arguments, client, output).await,
            Self::Export { out } => export::export(out, client, output).await,
            Self::RestoreKey(arguments) => arguments.run(client, output).await,
            Self::RecoveryKey { recipients } => recovery_key::run(recipients, client, output).await,
            Self::Inspect { files } if files.is_empty() => {
                let source = format!("the trust bundle from {}", client.address());
                print(&Certificate::read_all(&source, pem(client).await?.as_bytes())?, output)
            }
            Self::Inspect { .. } => self.run_local(output),
            Self::DismissLostServers => {
                client.send(endpoints::DISMISS_LOST_SERVERS.request()).await?;
                if output.format() == Format::Json {
                    return output.json(&json!({ "Dismissed": true }));
                }
                output.line(
                    "The lost servers are dismissed. `carrack status` no longer reports them, or the workloads of a \
                     former primary.",
                )
            }
            Self::Halt => halt(true, client, output).await,
            Self::Unhalt => halt(false, client, output).await,
            Self::Rotate(arguments) => rotation::rotate(arguments, client, output).await,
            Self::Status { watch, probes } => rotation_status::status(*watch, probes, client, output).await,
            Self::Pause => rotation::pause(client, output).await,
            Self::Resume { skip_partner_wait } => rotation::resume(*skip_partner_wait, client, output).await,
            Self::ConfirmMesh(arguments) => arguments.run(client, output).await,
            Self::Crl => crl::print(client, output).await,
            Self::CrlSubscribers { remove: None } => crl::list_subscribers(client, output).await,
            Self::CrlSubscribers { remove: Some(id) } => crl::remove_subscriber(id, client, output).await,
            Self::Rollback { rotation } => rollback::run(*rotation, client, output).await,
            Self::Taint { root, reason } => revoke::taint(root, reason, client, output).await,
            Self::Schedule { period } => rotation::schedule(period, client, output).await,
            Self::Revoke { server: Some(server), reason, .. } => {
                revoke::revoke_server(server, reason, client, output).await
            }
            Self::Revoke { datacenter: Some(name), reason, .. } => {
                revoke::revoke_datacenter(name, reason, client, output).await
            }
            Self::Dismiss(arguments) => arguments.run(client, output).await,
            Self::Revoke { root, compromised_roots, reason, force, plan, .. } if *compromised_roots || *plan => {
                let request = RootRevocationsRequest {
                    root_id: root.clone(),
                    compromised: *compromised_roots,
                    reason: reason.clone(),
                    force: *force,
                    plan: *plan,
                };
                revoke_roots::run(&request, client, output).await
            }
            Self::Revoke { root: Some(root), reason, force, .. } => {
                revoke::revoke_root(root, reason, *force, client, output).await
            }
            Self::Revoke { issuer, reason, force, .. } => {
                revoke(issuer.as_deref().unwrap_or_default(), reason, *force, client, output).await
            }
            Self::Withdraw(arguments) => arguments.run(client, output).await,
            Self::Revoked => revoked(client, output).await,
        }
    }

    /// Runs the command without a server.
    pub fn run_local(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let Self::Inspect { files } = self else { return Ok(()) };

        let mut certificates = Vec::new();
        for path in files {
            let pem = files::pem(path, CERTIFICATE)?;
            certificates.extend(Certificate::read_all(&path.display().to_string(), pem.as_bytes())?);
        }
        print(&certificates, output)
    }
}

async fn pem(client: &Client) -> Result<String, CliError> {
    let response = client.send_raw(endpoints::LIST_ROOTS.request().flag("pem", true)).await?;
    Ok(String::from_utf8_lossy(response.bytes()).into())
}

async fn roots(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let roots = client.send(endpoints::LIST_ROOTS.request()).await?;
    if output.format() == Format::Json {
        return output.json(&roots);
    }

    output.line(&format!("Trust domain {}\n", visible(&roots.trust_domain)))?;
    let rows = roots.value.roots.into_iter().map(|root| {
        let cross_certs = root.intermediate_certs.unwrap_or_default().len();
        let key = format!("{} {}", root.private_key_type, root.private_key_bits);
        [root.id, yes_or_no(root.active), key, root.not_before, root.not_after, cross_certs.to_string()]
    });
    output.table(["ID", "Active", "Key", "Valid from", "Valid until", "Cross-signed"], rows)
}

async fn halt(halted: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(endpoints::SET_HALT.with_body(&HaltRequest { halted: Some(halted) })).await?;

    // The change has succeeded, so a failure to read the status must not fail the command.
    let status = rotation_status::fetch(client).await.ok();
    let primary = status.as_ref().map_or("", |status| &status.primary);
    let is_secondary = status.as_ref().is_some_and(|status| !status.is_primary());
    let is_local = is_secondary || status.as_ref().is_some_and(|status| status.datacenters.len() < 2);
    let is_still_halted = status.as_ref().is_some_and(|status| status.halted);

    let change = if halted { Change::Halt } else { Change::Unhalt };
    let confirmation = if is_local { Confirmation::local(change) } else { Confirmation::wait(change, client).await };
    if output.format() == Format::Json {
        return output.json(&confirmation.added_to(json!({ "Halted": halted })));
    }

    let scope = if is_local || status.is_none() { String::new() } else { format!(" {}", confirmation.scope()) };
    output.line(&if halted {
        format!("Issuing is halted{scope}. No certificates are issued until you run `carrack ca unhalt`.")
    } else if is_still_halted && is_secondary {
        format!(
            "Issuing is still halted by the primary datacenter {}. Run `carrack ca unhalt` there to resume it.",
            visible(primary)
        )
    } else {
        "Issuing has resumed.".into()
    })?;
    confirmation.print(output)
}

async fn revoke(
    issuer: &str,
    reason: &str,
    force: bool,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let body = IssuerRevocationRequest { issuer_id: Some(issuer.into()), reason: reason.into(), force };
    client.send(endpoints::REVOKE_ISSUER.with_body(&body)).await?;
    let confirmation = Confirmation::wait(Change::IssuerRevocation, client).await;

    match output.format() {
        Format::Json => output.json(&confirmation.added_to(json!({ "Revoked": issuer }))),
        Format::Table => {
            output.line(&format!(
                "The issuer {issuer} is revoked {}. It can no longer sign certificates. Its server generates a new \
                 issuer, and agents renew the affected certificates. If that server is in a secondary, the secondary's \
                 join secret is disabled too, and needs replacing.",
                confirmation.scope()
            ))?;
            confirmation.print(output)?;

            let advice = rotation::required_actions(client).await;
            advice.iter().try_for_each(|line| output.line(line))
        }
    }
}

async fn revoked(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let issuers = client.send(endpoints::LIST_REVOKED_ISSUERS.request()).await?;
    if output.format() == Format::Json {
        return output.json(&issuers);
    }

    let rows =
        issuers.value.into_iter().map(|entry| [entry.issuer, entry.root, entry.revoked_at, entry.until, entry.reason]);
    output.table(["Issuer", "Root", "Revoked at", "Expires", "Reason"], rows)
}

fn print(certificates: &[Certificate], output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(&certificates);
    }

    for (position, certificate) in certificates.iter().enumerate() {
        if position > 0 {
            output.line("")?;
        }
        certificate.print(output)?;
    }
    Ok(())
}
