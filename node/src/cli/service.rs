//! `carrack service names`: manages the DNS names in a service's certificates, for clients that verify host names.

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    client::Client,
    error::CliError,
    namespace::scope::{ServiceArg, ServiceNameFormat, is_in_selected_namespace},
    output::{Format, Output, or_dash, visible},
};

const ROUTE: &str = "/v1/carrack/service-names";

/// The subcommands of `carrack service`.
#[derive(Clone, Debug, Subcommand)]
pub enum ServiceCommand {
    /// Show, add or remove the DNS names (SANs) in a service's certificates, for clients that verify host names
    Names(NamesArgs),
}

/// The arguments of `carrack service names`.
#[derive(Clone, Debug, Args)]
pub struct NamesArgs {
    /// Name of the service; default: show all services that have DNS names
    #[arg(value_name = "SERVICE")]
    pub service: Option<ServiceArg>,
    /// DNS name to add, which must not belong to another service; can be repeated
    #[arg(long = "dns", value_name = "NAME", requires = "service")]
    pub add: Vec<String>,
    /// DNS name to remove; can be repeated
    #[arg(long, value_name = "NAME", requires = "service")]
    pub remove: Vec<String>,
    /// Add the names even if they belong to another service, or are still in its unexpired certificates
    #[arg(long, requires = "add")]
    pub take_over: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceNamesEntry {
    service: String,
    #[serde(rename = "DNSNames")]
    dns_names: Vec<String>,
    #[serde(default)]
    released: Vec<ReleasedDnsName>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ReleasedDnsName {
    #[serde(rename = "DNSName")]
    dns_name: String,
    until: String,
}

impl ServiceCommand {
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let Self::Names(NamesArgs { service, add, remove, take_over }) = self;
        let service = match service {
            Some(service) => Some(service.resolve(client).await?),
            None => None,
        };
        // A qualified service may be outside the selected namespace, and the server would filter it out.
        let client = &if service.is_some() { client.unscoped() } else { client.clone() };
        let mut answer = client.read(ROUTE, &[]).await?;
        let is_meant = |entry: &Value| match &service {
            Some(service) => entry["Service"] == service.as_str(),
            None => is_in_selected_namespace(entry["Service"].as_str().unwrap_or_default(), client),
        };
        if let Some(entries) = answer.as_array_mut() {
            entries.retain(is_meant);
        }
        if let Some(service) = service.as_ref().filter(|_| !add.is_empty() || !remove.is_empty()) {
            let had: Vec<ServiceNamesEntry> = client.typed(ROUTE, &answer)?;
            let has =
                |name: &String| had.iter().flat_map(|it| &it.dns_names).any(|it| it.eq_ignore_ascii_case(name.trim()));
            if add.is_empty() && !remove.iter().any(has) {
                let service = ServiceNameFormat::for_user(client).await.format(service.as_str());
                let names = visible(&remove.join(", "));
                return Err(CliError::Pending {
                    text: format!(
                        "nothing was changed: the service {service} does not have the DNS names {names}; `carrack \
                         service names` lists the DNS names of every service"
                    ),
                });
            }
            let body = json!({ "Service": service.as_str(), "Add": add, "Remove": remove, "TakeOver": take_over });
            answer = json!([client.write(ROUTE, &body).await?]);
        }
        if output.format() == Format::Json {
            return output.json(&answer);
        }
        let entries: Vec<ServiceNamesEntry> = client.typed(ROUTE, &answer)?;
        let spelling = ServiceNameFormat::for_user(client).await;
        let released = |it: &ReleasedDnsName| format!("{} until {}", it.dns_name, it.until);
        let lines = |list: Vec<String>| or_dash(Some(list.join(", ")).filter(|text| !text.is_empty()));
        let rows = entries.into_iter().map(|entry| {
            let left = entry.released.iter().map(released).collect();
            [spelling.format(&entry.service), lines(entry.dns_names), lines(left)]
        });
        output.table(["Service", "DNS names", "Removed names still in certificates"], rows)
    }
}
