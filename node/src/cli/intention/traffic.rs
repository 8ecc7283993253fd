//! `carrack edges` and `carrack intention suggest`: shows observed traffic between services, and suggests the
//! intentions that it needs.

use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::{ServiceArg, ServiceNameFormat, is_in_selected_namespace},
    output::{Format, Output, visible},
};
use carrack_client::{
    Preserved, Response,
    endpoints::{LIST_EDGES, WRITE_INTENTION},
    intention::{IntentionRequest, TrafficEdge},
    warning::WarningCode,
};
use clap::Args;
use serde_json::json;

use super::live_traffic;

/// The arguments of `carrack edges`.
#[derive(Clone, Debug, Args)]
pub struct EdgesArgs {
    /// Show only traffic to or from this service
    #[arg(value_name = "SERVICE")]
    pub service: Option<ServiceArg>,
    /// Show only service pairs whose most recent connection was denied
    #[arg(long, conflicts_with_all = ["live", "watch"])]
    pub denied: bool,
    /// Show each pair's current rate, success rate, latency and failures instead
    #[arg(long)]
    pub live: bool,
    /// Like --live, and refresh every 2 seconds until stopped
    #[arg(long)]
    pub watch: bool,
}

/// The arguments of `carrack intention suggest`.
#[derive(Clone, Debug, Args)]
pub struct SuggestArgs {
    /// Create the intentions instead of printing the commands
    #[arg(long)]
    pub write: bool,
    /// Also suggest intentions for clients that are currently denied because no intention matches them
    #[arg(long)]
    pub denied: bool,
}

impl EdgesArgs {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let service = match &self.service {
            Some(service) => Some(service.resolve(client).await?),
            None => None,
        };
        if self.live || self.watch {
            return live_traffic::run(service.as_ref(), self.watch, client, output).await;
        }

        let is_selected = |edge: &TrafficEdge| {
            let matches_service = match &service {
                // Source names are case-sensitive, but destination names are not.
                Some(service) => {
                    edge.source == service.as_str() || edge.destination.eq_ignore_ascii_case(service.as_str())
                }
                None => {
                    is_in_selected_namespace(&edge.source, client)
                        || is_in_selected_namespace(&edge.destination, client)
                }
            };
            matches_service && !(self.denied && edge.last_allowed)
        };

        // A qualified service may be outside the selected namespace, and the server would filter it out.
        let scoped = if service.is_some() { client.unscoped() } else { client.clone() };
        let response: Response<Vec<Preserved<TrafficEdge>>> = scoped.send_as(LIST_EDGES.request()).await?;
        response.header_warnings().iter().for_each(|warning| output.warning(&warning.message));

        let mut edges = response.value;
        edges.retain(|edge| is_selected(edge));

        if output.format() == Format::Json {
            return output.json(&edges);
        }

        let name_format = ServiceNameFormat::for_user(client).await;
        let rows = edges.into_iter().map(|Preserved { value: edge, .. }| {
            let allowed = edge.allowed.to_string();
            let denied = edge.denied.to_string();
            [
                name_format.format(&edge.source),
                name_format.format(&edge.destination),
                allowed,
                denied,
                edge.last_seen,
                edge.last_decider,
            ]
        });
        output.table(["Source", "Destination", "Allowed", "Denied", "Last seen", "Decided by"], rows)
    }
}

impl SuggestArgs {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let edges = client.send(LIST_EDGES.request()).await?;
        if let Some(warning) =
            edges.header_warnings().into_iter().find(|warning| warning.code == WarningCode::IncompleteTraffic)
        {
            return Err(CliError::Failed {
                what: format!(
                    "no intentions are suggested, because the observed traffic is incomplete: {}",
                    warning.message
                ),
                next: Some("`carrack edges` lists the known pairs; do not deny by default on that basis alone"),
                source: None,
            });
        }

        let is_needed = |edge: &&TrafficEdge| {
            edge.by_default && (edge.allowed_now || self.denied) && is_in_selected_namespace(&edge.destination, client)
        };
        let needed: Vec<&TrafficEdge> = edges.iter().filter(is_needed).collect();

        if self.write {
            let body = IntentionRequest {
                action: "allow".into(),
                description: "suggested by traffic".into(),
                ..IntentionRequest::default()
            };
            for edge in &needed {
                // Qualify the names. The server would resolve a bare name in the selected namespace or the token's.
                let [source, destination] =
                    [&edge.source, &edge.destination].map(|service| ServiceNameFormat::Qualified.format(service));
                client
                    .send(WRITE_INTENTION.with_body(&body).query("source", source).query("destination", destination))
                    .await?;
            }
        }

        if output.format() == Format::Json {
            let pair = |edge: &&TrafficEdge| json!({ "Source": edge.source, "Destination": edge.destination, "Action": "allow" });
            return output.json(&needed.iter().map(pair).collect::<Vec<_>>());
        }
        if edges.is_empty() {
            return output.line(
                "No client has been seen yet. A client service is listed within 30 seconds after an agent allows \
                 or denies one of its connections.",
            );
        }
        if needed.is_empty() {
            return output.line("Every client that was seen has an intention, or is denied by default.");
        }

        // A suggested command does not repeat --namespace, so it must not depend on that flag.
        let name_format = if client.listed_namespace().is_some() {
            ServiceNameFormat::Qualified
        } else {
            ServiceNameFormat::for_user(client).await
        };
        for edge in &needed {
            let [source, destination] =
                [&edge.source, &edge.destination].map(|service| visible(&name_format.format(service)));
            output.line(&if self.write {
                format!("Created the intention {source} => {destination}.")
            } else {
                format!("carrack intention create --allow {source} {destination}")
            })?;
        }
        Ok(())
    }
}
