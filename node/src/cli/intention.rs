//! `carrack intention`: manages the rules that allow or deny connections between services, and explains authorization
//! decisions.

pub(crate) mod config_entry;
pub mod diagnose;
mod live_traffic;
pub mod mtls;
pub(crate) mod traffic;

use std::{collections::BTreeMap, path::PathBuf};

use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    namespace::ServiceNameFormat,
    output::{Format, Output, or_dash, visible},
};
use carrack_client::{
    Preserved, Request,
    endpoints::{
        CHECK_INTENTION, DELETE_INTENTION, EXPLAIN_INTENTION, LIST_INTENTIONS, MATCH_INTENTIONS, READ_INTENTION,
        WRITE_INTENTION,
    },
    error_reason::ErrorReason,
    intention::{IntentionEntry, IntentionRequest},
};
use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;

use self::{config_entry::apply, traffic::SuggestArgs};

/// The subcommands of `carrack intention`.
#[derive(Clone, Debug, Subcommand)]
pub enum IntentionCommand {
    /// Create an intention, or replace the one with the same source and destination
    Create(CreateArgs),
    /// Check whether a service may connect to another. The exit code is 0 for both allowed and denied
    Check(PairArgs),
    /// List the intentions that apply to connections to a service, in order of precedence
    Match {
        /// Name of the service, or one of its ports as SERVICE:PORT
        #[arg(value_name = "SERVICE")]
        service: String,
        /// List the intentions for connections from the service instead
        #[arg(long)]
        source: bool,
    },
    /// List intentions
    List,
    /// Delete an intention
    Delete(PairArgs),
    /// Apply config entries of the kind service-intentions, as `consul config write` does
    Apply {
        /// Files in HCL or JSON, each with one config entry or a JSON list of entries; `-` reads standard input
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
    /// Show which intention decides a connection or request, and which other intentions it overrides
    Explain(ExplainArgs),
    /// Suggest intentions for observed traffic that only the default policy allows, to prepare for default deny
    Suggest(SuggestArgs),
}

/// The source and destination of an intention or connection.
#[derive(Clone, Debug, Args)]
pub struct PairArgs {
    /// Source service: a name, or a full SPIFFE ID from a federated trust domain. In an intention, `*` matches every
    /// service
    #[arg(value_name = "SOURCE")]
    pub source: String,
    /// Destination service, or one of its ports as SERVICE:PORT. In an intention, `*` matches every service
    #[arg(value_name = "DESTINATION")]
    pub destination: String,
}

/// The arguments of `carrack intention create`.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("effect").required(true).args(["allow", "deny", "permissions"]))]
pub struct CreateArgs {
    /// The source and destination.
    #[command(flatten)]
    pub pair: PairArgs,
    /// Allow connections from the source to the destination
    #[arg(long)]
    pub allow: bool,
    /// Deny connections from the source to the destination
    #[arg(long)]
    pub deny: bool,
    /// File with a JSON list of L7 permissions; the first one that matches an HTTP request decides it
    #[arg(long, value_name = "FILE")]
    pub permissions: Option<PathBuf>,
    /// Human-readable description
    #[arg(long, default_value = "")]
    pub description: String,
}

/// The arguments of `carrack intention explain`.
#[derive(Clone, Debug, Args)]
pub struct ExplainArgs {
    /// The source and destination.
    #[command(flatten)]
    pub pair: PairArgs,
    /// Path of an HTTP request to evaluate; without it, the connection is evaluated, as by `check`
    #[arg(long, value_name = "PATH")]
    pub path: Option<String>,
    /// HTTP method of the request; default: GET
    #[arg(long, value_name = "METHOD", requires = "path")]
    pub method: Option<String>,
    /// HTTP header of the request, as 'Name: value'; can be repeated
    #[arg(long = "header", value_name = "HEADER", requires = "path")]
    pub headers: Vec<String>,
}

impl IntentionCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create(arguments) => arguments.run(client, output).await,
            Self::Check(pair) => pair.check(client, output).await,
            Self::Match { service, source } => list_matching(service, *source, client, output).await,
            Self::List => {
                let response = client.list(LIST_INTENTIONS.request()).await?;
                output.note_omissions(&response);
                match output.format() {
                    Format::Json => output.json(&response),
                    Format::Table => print(response.value, client, output).await,
                }
            }
            Self::Delete(pair) => pair.delete(client, output).await,
            Self::Apply { files } => apply(files, client, output).await,
            Self::Explain(arguments) => arguments.run(client, output).await,
            Self::Suggest(arguments) => arguments.run(client, output).await,
        }
    }
}

impl PairArgs {
    fn describe(&self) -> String {
        format!("{} => {}", self.source, self.destination)
    }

    fn select<R>(&self, request: Request<R>) -> Request<R> {
        request.query("source", &self.source).query("destination", &self.destination)
    }

    async fn check(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let response = client.send(self.select(CHECK_INTENTION.request())).await?;
        if output.format() == Format::Json {
            return output.json(&response);
        }

        output.line(&format!("{}: {}", visible(&self.describe()), decision_label(response.allowed)))
    }

    /// Deletes the intention. It is read first because the delete route also succeeds if it does not exist.
    async fn delete(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match client.send(self.select(READ_INTENTION.request())).await {
            Err(CliError::Refused { reason: Some(ErrorReason::IntentionNotFound), .. }) => {
                return Err(self.not_found_error(client).await);
            }
            read => drop(read?),
        }

        client.send(self.select(DELETE_INTENTION.request())).await?;
        match output.format() {
            Format::Json => output.json(&json!({ "Deleted": self.describe() })),
            Format::Table => output.line(&format!("The intention {} was deleted.", visible(&self.describe()))),
        }
    }

    /// Builds the error for a missing intention. Suggests a source that differs only in case, if the server knows one.
    async fn not_found_error(&self, client: &Client) -> CliError {
        let explanation = client.send(self.select(EXPLAIN_INTENTION.request())).await.ok();
        let similar = explanation.as_ref().and_then(|explanation| explanation.similar_source.as_deref());
        let next = match similar {
            Some(similar) => {
                let similar = visible(&ServiceNameFormat::for_user(client).await.format(similar));
                format!("source names are case-sensitive, and there are intentions for the source {similar}")
            }
            None => "`carrack intention list` shows the existing intentions".into(),
        };

        CliError::NothingToDelete { what: format!("there is no intention {}", visible(&self.describe())), next }
    }
}

const fn decision_label(is_allowed: bool) -> &'static str {
    if is_allowed { "allowed" } else { "denied" }
}

impl CreateArgs {
    async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let request = self.pair.select(WRITE_INTENTION.with_body(&self.body()?));
        let written = client.send(request.flag("keep-id", true)).await?;
        for warning in written.header_warnings() {
            output.note(&warning.message);
        }

        let response = client.send(self.pair.select(READ_INTENTION.request())).await?;
        match output.format() {
            Format::Json => output.json(&response),
            Format::Table => print(vec![response.value], client, output).await,
        }
    }

    fn body(&self) -> Result<IntentionRequest, CliError> {
        let mut body = IntentionRequest { description: self.description.clone(), ..IntentionRequest::default() };
        match &self.permissions {
            None => body.action = if self.allow { "allow" } else { "deny" }.into(),
            Some(path) => {
                let unusable = |error: serde_json::Error| {
                    let message = format!("the permissions in {} cannot be read: {error}", path.display());
                    CliError::usage(
                        message,
                        "use a JSON list such as [{\"Action\":\"allow\",\"HTTP\":{\"PathPrefix\":\"/\"}}]",
                    )
                };
                body.permissions = serde_json::from_str(&files::text(path)?).map_err(unusable)?;
            }
        }
        Ok(body)
    }
}

impl ExplainArgs {
    async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let request = self
            .pair
            .select(EXPLAIN_INTENTION.request())
            .optional("path", self.path.as_ref())
            .optional("method", self.method.as_ref());
        let response =
            client.send(self.headers.iter().fold(request, |request, header| request.query("header", header))).await?;

        if output.format() == Format::Json {
            return output.json(&response);
        }

        let explanation = response.value;
        output.line(&format!("{}: {}", visible(&self.pair.describe()), decision_label(explanation.allowed)))?;
        output.line(&visible(&explanation.reason))?;
        if !explanation.detail.is_empty() {
            output.line(&visible(&explanation.detail))?;
        }

        if let Some(namespace) = &explanation.permissive_in {
            output.line(&format!("The transparent pods of the Kubernetes namespace {} are in permissive mode, so they enforce no intentions.", visible(namespace)))?;
        }

        let default_source = match explanation.default_from.as_str() {
            "acl" => "from the default ACL policy",
            "full_id" => {
                "because wildcard intentions and the default policy never allow a source that is identified by \
                 its full SPIFFE ID"
            }
            _ => "from the setting default_intention_policy",
        };
        match (explanation.intention, explanation.overridden.is_empty()) {
            (None, _) => output.line("\nNo intention matches this source and destination.")?,
            (Some(_), true) => output.line("\nNo other intention matches this source and destination.")?,
            (Some(_), false) => {
                output.line("\nThis intention takes precedence over:")?;
                print(explanation.overridden, client, output).await?;
            }
        }
        output
            .line(&format!("Default if no intention matches: {}, {default_source}.", visible(&explanation.default)))?;

        let Some(similar) = explanation.similar_source else { return Ok(()) };
        output.line(&format!(
            "Source names are case-sensitive, and there are intentions for the source {}.",
            visible(&ServiceNameFormat::for_user(client).await.format(&similar))
        ))
    }
}

async fn list_matching(
    service: &str,
    is_by_source: bool,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let by = if is_by_source { "source" } else { "destination" };
    let request = MATCH_INTENTIONS.request().query("by", by).query("name", service).flag("all-ports", true);
    let mut matches: BTreeMap<String, Vec<Preserved<IntentionEntry>>> = client.send_as(request).await?.value;
    let intentions = matches.remove(service).unwrap_or_default();

    match output.format() {
        Format::Json => output.json(&intentions),
        Format::Table => print(intentions.into_iter().map(|row| row.value).collect(), client, output).await,
    }
}

async fn print(intentions: Vec<IntentionEntry>, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let name_format = ServiceNameFormat::for_user(client).await;
    let rows = intentions.into_iter().map(|row| {
        let action = match row.permissions.len() {
            0 => row.action.unwrap_or_default(),
            1 => "1 permission".into(),
            count => format!("{count} permissions"),
        };
        let precedence = row.precedence.to_string();
        let source = name_format.format_in(&row.source_namespace, &row.source_name);
        let destination = name_format.format_in(&row.destination_namespace, &row.destination_name);
        [source, destination, action, precedence, or_dash(Some(row.description))]
    });
    output.table(["Source", "Destination", "Action", "Precedence", "Description"], rows)
}
