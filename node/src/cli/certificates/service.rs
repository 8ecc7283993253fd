//! `carrack service names`: manages the DNS names in a service's certificates, for clients that verify host names.

use carrack_client::{
    Preserved,
    ca::{ReleasedDnsName, ServiceNamesEntry, ServiceNamesRequest},
    endpoints::{CHANGE_SERVICE_NAMES, LIST_SERVICE_NAMES},
};
use clap::{Args, Subcommand};

use crate::cli::{
    access::namespace::scope::{ServiceArg, ServiceNameFormat, is_in_selected_namespace},
    client::Client,
    error::CliError,
    output::{Format, Output, or_dash, visible},
};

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

impl ServiceCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let Self::Names(NamesArgs { service, add, remove, take_over }) = self;
        let service = match service {
            Some(service) => Some(service.resolve(client).await?),
            None => None,
        };
        // A qualified service may be outside the selected namespace, and the server would filter it out.
        let client = &if service.is_some() { client.unscoped() } else { client.clone() };
        let mut entries: Vec<Preserved<ServiceNamesEntry>> = client.send_as(LIST_SERVICE_NAMES.request()).await?.value;
        entries.retain(|entry| match &service {
            Some(service) => entry.service == service.as_str(),
            None => is_in_selected_namespace(&entry.service, client),
        });
        if let Some(service) = service.as_ref().filter(|_| !add.is_empty() || !remove.is_empty()) {
            let has = |name: &String| {
                entries.iter().flat_map(|it| &it.dns_names).any(|it| it.eq_ignore_ascii_case(name.trim()))
            };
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
            let body = ServiceNamesRequest {
                service: Some(service.to_string()),
                add: add.clone(),
                remove: remove.clone(),
                take_over: *take_over,
            };
            entries = vec![client.send_as(CHANGE_SERVICE_NAMES.with_body(&body)).await?.value];
        }
        if output.format() == Format::Json {
            return output.json(&entries);
        }

        let spelling = ServiceNameFormat::for_user(client).await;
        let released = |it: &ReleasedDnsName| format!("{} until {}", it.dns_name, it.until);
        let lines = |list: Vec<String>| or_dash(Some(list.join(", ")).filter(|text| !text.is_empty()));
        let rows = entries.into_iter().map(|Preserved { value: entry, .. }| {
            let left = entry.released.iter().map(released).collect();
            [spelling.format(&entry.service), lines(entry.dns_names), lines(left)]
        });
        output.table(["Service", "DNS names", "Removed names still in certificates"], rows)
    }
}
