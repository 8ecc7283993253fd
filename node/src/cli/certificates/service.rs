//! `carrack service names`: manages the DNS names and the common name in a service's certificates.

use carrack_client::{
    Preserved,
    ca::{ReleasedDnsName, ServiceNamesEntry, ServiceNamesRequest},
    endpoints::{CHANGE_SERVICE_NAMES, LIST_SERVICE_NAMES},
};
use clap::{ArgGroup, Args, Subcommand, builder::NonEmptyStringValueParser};

use crate::cli::{
    access::namespace::scope::{ServiceArg, ServiceNameFormat, is_in_selected_namespace},
    client::Client,
    error::CliError,
    output::{Format, Output, or_dash, visible},
};

/// The subcommands of `carrack service`.
#[derive(Clone, Debug, Subcommand)]
pub enum ServiceCommand {
    /// Show or change the DNS names (SANs) and the common name in a service's certificates
    Names(NamesArgs),
}

/// The arguments of `carrack service names`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("new_names").args(["add", "common_name"]).multiple(true)))]
pub struct NamesArgs {
    /// Name of the service; default: show all services that have names
    #[arg(value_name = "SERVICE")]
    pub service: Option<ServiceArg>,
    /// DNS name to add, which must not belong to another service; can be repeated
    #[arg(long = "dns", value_name = "NAME", requires = "service")]
    pub add: Vec<String>,
    /// DNS name to remove; can be repeated
    #[arg(long, value_name = "NAME", requires = "service")]
    pub remove: Vec<String>,
    /// Common name for the certificates' subject, such as a database user, which must not belong to another service
    #[arg(long, value_name = "NAME", requires = "service", value_parser = NonEmptyStringValueParser::new())]
    pub common_name: Option<String>,
    /// Remove the common name
    #[arg(long, requires = "service", conflicts_with = "common_name")]
    pub no_common_name: bool,
    /// Add the names even if they belong to another service, or are still in its unexpired certificates
    #[arg(long, requires = "new_names")]
    pub take_over: bool,
}

impl ServiceCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let Self::Names(NamesArgs { service, add, remove, common_name, no_common_name, take_over }) = self;
        let changes_common_name = common_name.is_some() || *no_common_name;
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
        if let Some(service) = service.as_ref().filter(|_| !add.is_empty() || !remove.is_empty() || changes_common_name)
        {
            let has = |name: &String| {
                entries.iter().flat_map(|it| &it.dns_names).any(|it| it.eq_ignore_ascii_case(name.trim()))
            };
            if add.is_empty() && !changes_common_name && !remove.iter().any(has) {
                let service = ServiceNameFormat::for_user(client).await.format(service.as_str());
                let names = visible(&remove.join(", "));
                return Err(CliError::Pending {
                    text: format!(
                        "nothing was changed: the service {service} does not have the DNS names {names}; `carrack \
                         service names` lists the names of every service, and --no-common-name removes a common name"
                    ),
                });
            }
            let body = ServiceNamesRequest {
                service: Some(service.to_string()),
                add: add.clone(),
                remove: remove.clone(),
                common_name: common_name.clone(),
                remove_common_name: *no_common_name,
                take_over: *take_over,
            };
            entries = vec![client.send_as(CHANGE_SERVICE_NAMES.with_body(&body)).await?.value];
        }
        if output.format() == Format::Json {
            return output.json(&entries);
        }

        let spelling = ServiceNameFormat::for_user(client).await;
        let released = |it: &ReleasedDnsName| {
            format!("{}{} until {}", if it.is_common_name { "CN=" } else { "" }, it.dns_name, it.until)
        };
        let lines = |list: Vec<String>| or_dash(Some(list.join(", ")).filter(|text| !text.is_empty()));
        let rows = entries.into_iter().map(|Preserved { value: entry, .. }| {
            let left = entry.released.iter().map(released).collect();
            [spelling.format(&entry.service), lines(entry.dns_names), or_dash(entry.common_name), lines(left)]
        });
        output.table(["Service", "DNS names", "Common name", "Removed names still in certificates"], rows)
    }
}
