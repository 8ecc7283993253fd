//! `carrack import`: reads a Consul datacenter, and has a carrack server plan or apply its import.

pub(crate) mod consul_api;
mod report;

use std::{
    collections::BTreeMap,
    error::Error,
    fs::File,
    io::{self, BufReader},
    path::{Path, PathBuf},
};

use carrack_authority::{spiffe::Name, text::error_text::counted};
use carrack_base::config::CertificateFiles;
use carrack_cli::{
    client::{
        BACKUP_TIMEOUT, Client,
        connection::{ConnectionArgs, warn_of_address},
    },
    error::CliError,
    files::STANDARD_INPUT,
    output::{Format, Output},
};
use carrack_client::endpoints::{
    APPLY_IMPORT, FINISH_IMPORT, LIST_ROOTS, PLAN_IMPORT, READ_AGENT_SELF, READ_TOKEN_SECRETS,
};
use carrack_server::consul::{ConsulExport, EXPORT_BYTES_MAX, ImportOptions, snapshot};
use clap::{Args, Subcommand, ValueEnum};

/// The subcommands of `carrack import`.
#[derive(Subcommand)]
pub enum ImportCommand {
    /// Import Consul's namespaces, ACLs, intentions and root. Repeat it to pick up later changes. Requires a management
    /// token
    Consul(Box<ConsulArgs>),
    /// Confirm that Consul has stopped in every datacenter. After a rotation, its root then leaves the trust bundle once
    /// its certificates have expired
    Finish,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum DefaultPolicy {
    Allow,
    Deny,
}

/// The arguments of `carrack import consul`.
#[derive(Args)]
#[command(group = clap::ArgGroup::new("source").args(["snapshot", "from"]).required(true).multiple(true))]
pub struct ConsulArgs {
    /// File from `consul snapshot save`, or - for standard input. With --from, it supplies only the root key
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
    /// Address of the HTTP API of a running Consul
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Secret of a Consul management token; @FILE reads it from a file [env: CONSUL_HTTP_TOKEN, CONSUL_HTTP_TOKEN_FILE]
    #[arg(long, value_name = "SECRET", requires = "from")]
    consul_token: Option<String>,
    /// PEM file with the CA certificates of Consul's HTTPS API [env: CONSUL_CACERT, CONSUL_CAPATH]
    #[arg(long, value_name = "FILE", requires = "from")]
    consul_cacert: Option<PathBuf>,
    /// PEM file with a client certificate for Consul's HTTPS API [env: CONSUL_CLIENT_CERT]
    #[arg(long, value_name = "FILE", requires = "from")]
    consul_client_cert: Option<PathBuf>,
    /// PEM file with the private key of the client certificate [env: CONSUL_CLIENT_KEY]
    #[arg(long, value_name = "FILE", requires = "from")]
    consul_client_key: Option<PathBuf>,
    /// Consul's acl.default_policy, or allow if its ACLs are disabled. Required unless --from is given
    #[arg(long, value_name = "POLICY")]
    default_policy: Option<DefaultPolicy>,
    /// Consul's default_intention_policy, if that is set
    #[arg(long, value_name = "POLICY")]
    default_intention_policy: Option<DefaultPolicy>,
    /// Continue even if more than half of the imported objects of one kind would be deleted
    #[arg(long)]
    allow_mass_deletion: bool,
    /// Import an intention that carrack cannot apply as a deny, instead of stopping
    #[arg(long)]
    deny_unsupported_intentions: bool,
    /// Ignore a field of Consul's objects that carrack does not know; can be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    ignore_field: Vec<String>,
    /// Dry run: show the counts, the conflicts, and everything that would be skipped
    #[arg(long)]
    plan: bool,
    /// Only Consul's own environment variables, so that carrack's token is never sent to Consul.
    #[arg(skip)]
    consul_variables: BTreeMap<String, String>,
}

fn failure(what: impl Into<String>, source: impl Into<Box<dyn Error + Send + Sync>>, advice: &'static str) -> CliError {
    CliError::Failed { what: what.into(), next: Some(advice), source: Some(source.into()) }
}

fn refusal(what: impl ToString) -> CliError {
    CliError::Failed { what: what.to_string(), next: None, source: None }
}

impl ImportCommand {
    pub(crate) fn use_consul_variables(&mut self, environment: &BTreeMap<String, String>) {
        if let Self::Consul(arguments) = self {
            arguments.consul_variables.clone_from(environment);
            arguments.consul_variables.retain(|name, _| name.starts_with("CONSUL_"));
        }
    }

    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        if let Self::Consul(arguments) = self {
            return arguments.run(client, output).await;
        }

        let finished = client.send(FINISH_IMPORT.request()).await?;
        if output.format() == Format::Json {
            return output.json(&finished);
        }

        for unreached in &finished.unreached_datacenters {
            output.note(&format!(
                "cannot read Consul's LeafCertTTL from datacenter {}: {}. If it is longer there, repeat this command \
                 once that datacenter is reachable",
                unreached.datacenter, unreached.reason
            ));
        }

        if !finished.root_trusted {
            return output.line(
                "The migration is finished. Consul's root is not in the trust bundle, so its certificates are rejected.",
            );
        }
        let expiry = &finished.certificates_expire_at;
        output.line(&format!("The migration is finished. Consul's root stays trusted at least until {expiry}."))?;
        if !finished.root_active {
            return Ok(());
        }
        output.line("Consul's snapshots give access to that root's key, so replace it with `carrack ca rotate`.")
    }
}

impl ConsulArgs {
    async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        if let Some(address) = &self.from {
            warn_of_address("--from", address, output);
        }

        let options = ImportOptions {
            allow_mass_deletion: self.allow_mass_deletion,
            deny_unsupported_intentions: self.deny_unsupported_intentions,
            ignored_fields: self.ignore_field.iter().cloned().collect(),
        };
        let export = ConsulExport { options, ..self.read().await? };
        check_target(&export, client).await?;

        let body = serde_json::to_vec(&export).map_err(refusal)?;
        drop(export);
        if body.len() > EXPORT_BYTES_MAX {
            return Err(refusal(format!("Consul's objects exceed {EXPORT_BYTES_MAX} bytes; delete its unused tokens")));
        }

        let mut report = client.send(PLAN_IMPORT.with_encoded_body(body.clone()).timeout(BACKUP_TIMEOUT)).await?;
        if !self.plan && report.conflicts.is_empty() {
            let applied = client.send(APPLY_IMPORT.with_encoded_body(body).timeout(BACKUP_TIMEOUT)).await;
            report = applied.map_err(|error| {
                failure("the import did not complete", error, "run the same command again to resume it")
            })?;
        }

        report::print(&report, output)?;
        output.flush()?;
        match report.conflicts.len() {
            0 => Ok(()),
            count => {
                Err(refusal(format!("nothing was imported: resolve the {} above", counted(count as u64, "conflict"))))
            }
        }
    }

    async fn read(&self) -> Result<ConsulExport, CliError> {
        let snapshot = self.snapshot.as_deref().map(read_snapshot).transpose()?.unwrap_or_default();
        let [requests_flag, connections_flag] = [self.default_policy, self.default_intention_policy]
            .map(|policy| policy.map(|policy| policy == DefaultPolicy::Allow));

        let Some(address) = &self.from else {
            let advice = "pass --default-policy deny or --default-policy allow, as acl.default_policy in Consul's configuration says";
            let allows_requests = requests_flag
                .ok_or_else(|| CliError::usage("a snapshot does not contain Consul's default policy", advice))?;
            return Ok(ConsulExport {
                allows_requests,
                allows_connections: connections_flag.unwrap_or(allows_requests),
                ..snapshot
            });
        };

        let token = self.consul_token.clone();
        let cacert = self.consul_cacert.clone();
        let flags = ConnectionArgs { http_addr: Some(address.clone()), token, cacert, ..ConnectionArgs::default() };
        let read = async {
            let mut connection = flags.resolve(&self.consul_variables)?;
            if connection.address.starts_with("https://") {
                connection.client_certificate = self.client_certificate()?;
            }
            consul_api::read(&Client::new(connection)?.unscoped()).await
        };
        let advice = "check --from, --consul-token, --consul-cacert and --consul-client-cert, or use --snapshot alone";
        let live = read.await.map_err(|error| match error {
            // This error already has its own advice.
            CliError::Failed { .. } => error,
            error => failure("cannot read from Consul", error, advice),
        })?;

        if requests_flag.is_some_and(|allows| allows != live.allows_requests)
            || connections_flag.is_some_and(|allows| allows != live.allows_connections)
        {
            return Err(CliError::usage(
                "Consul reports another default policy than the flags",
                "omit the policy flags with --from",
            ));
        }
        if self.snapshot.is_some() && snapshot.active_root() != live.active_root() {
            return Err(refusal("the snapshot has another active root than the running Consul; save a new snapshot"));
        }

        Ok(ConsulExport { root_key: snapshot.root_key, ..live })
    }

    fn client_certificate(&self) -> Result<Option<CertificateFiles>, CliError> {
        let variable = |name| self.consul_variables.get(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let chain = self.consul_client_cert.clone().or_else(|| variable("CONSUL_CLIENT_CERT"));
        match (chain, self.consul_client_key.clone().or_else(|| variable("CONSUL_CLIENT_KEY"))) {
            (Some(chain), Some(key)) => Ok(Some(CertificateFiles { chain, key })),
            (None, None) => Ok(None),
            _ => Err(refusal("a client certificate needs both --consul-client-cert and --consul-client-key")),
        }
    }
}

fn read_snapshot(path: &Path) -> Result<ConsulExport, CliError> {
    let export = if path == Path::new(STANDARD_INPUT) {
        snapshot::read(io::stdin().lock())
    } else {
        let file = File::open(path).map_err(|source| CliError::File { action: "read", path: path.into(), source })?;
        snapshot::read(BufReader::new(file))
    };
    export.map_err(|error| {
        failure(format!("cannot use {}", path.display()), error, "save a snapshot with `consul snapshot save FILE`")
    })
}

/// Checks the destination before any secret is sent to it. The server checks again.
async fn check_target(export: &ConsulExport, client: &Client) -> Result<(), CliError> {
    // `CONSUL_HTTP_ADDR` and the default port can both lead to Consul itself.
    if let Err(error) = client.send(READ_TOKEN_SECRETS.request()).await {
        let advice =
            "set CARRACK_HTTP_ADDR to a carrack server of this version, and CARRACK_TOKEN to its management token";
        return Err(failure(format!("cannot import into {}", client.address()), error, advice));
    }

    let datacenter =
        Name::parse("datacenter", &client.send(READ_AGENT_SELF.request()).await?.config.datacenter).map_err(refusal)?;
    let trust_domain = client.send(LIST_ROOTS.request()).await?.trust_domain.parse().map_err(refusal)?;
    export.check_target(&datacenter, &trust_domain).map_err(refusal)
}
