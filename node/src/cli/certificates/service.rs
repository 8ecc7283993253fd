//! `carrack service names`: manages the names and the lifetime of a service's certificates.

use carrack_authority::{spiffe::Name, x509::leaf_name::LeafName};
use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::{ServiceArg, ServiceNameFormat, is_in_selected_namespace},
    output::{Format, Output, or_dash, visible},
};
use carrack_client::{
    Preserved, Response,
    ca::{ReleasedDnsName, ServiceNamesEntry, ServiceNamesRequest},
    endpoints::{CHANGE_SERVICE_NAMES, LIST_SERVICE_NAMES},
};
use clap::{ArgGroup, Args, Subcommand, builder::NonEmptyStringValueParser};

use crate::cli::{catalog::ListArgs, cluster::token::duration_text};

/// The subcommands of `carrack service`.
#[derive(Clone, Debug, Subcommand)]
pub enum ServiceCommand {
    /// List the registered services with their health, or the instances of one service
    List(ListArgs),
    /// Show or change the DNS names, IP addresses, common name and lifetime of a service's certificates
    Names(NamesArgs),
}

/// The arguments of `carrack service names`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("new_names").args(["add", "common_name"]).multiple(true)))]
pub struct NamesArgs {
    /// Name of the service; default: show all services that have names
    #[arg(value_name = "SERVICE")]
    pub service: Option<ServiceArg>,
    /// DNS name or wildcard such as '*.web.internal' to add, which must not belong to another service; can be repeated
    #[arg(long = "dns", value_name = "NAME", requires = "service")]
    pub add: Vec<String>,
    /// IP address to add, or a range from which the service may request addresses; can be repeated
    #[arg(long = "ip", value_name = "ADDRESS|CIDR", requires = "service")]
    pub addresses: Vec<String>,
    /// DNS name, IP address or range to remove; can be repeated
    #[arg(long, value_name = "NAME", requires = "service")]
    pub remove: Vec<String>,
    /// Common name for the certificates' subject, such as a database user, which must not belong to another service
    #[arg(long, value_name = "NAME", requires = "service", value_parser = NonEmptyStringValueParser::new())]
    pub common_name: Option<String>,
    /// Remove the common name
    #[arg(long, requires = "service", conflicts_with = "common_name")]
    pub no_common_name: bool,
    /// Default and maximum lifetime of the service's certificates, from 1h to the CA's LeafCertTTL
    #[arg(long, value_name = "DURATION", requires = "service", value_parser = duration_text)]
    pub ttl: Option<String>,
    /// Remove the service's own lifetime
    #[arg(long, requires = "service", conflicts_with = "ttl")]
    pub no_ttl: bool,
    /// Add the names even if they belong to another service, or are still in its unexpired certificates
    #[arg(long, requires = "new_names")]
    pub take_over: bool,
}

impl ServiceCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::List(arguments) => arguments.run(client, output).await,
            Self::Names(arguments) => arguments.run(client, output).await,
        }
    }
}

impl NamesArgs {
    async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let service = match &self.service {
            Some(service) => Some(service.resolve(client).await?),
            None => None,
        };

        // A qualified service may be outside the selected namespace, and the server would filter it out.
        let client = &if service.is_some() { client.unscoped() } else { client.clone() };
        let entries = match &service {
            Some(service) if self.does_more_than_remove() || !self.remove.is_empty() => {
                vec![self.change(service, client, output).await?]
            }
            _ => {
                let listed = list(service.as_ref(), client).await?;
                // A service has at most one entry, so a list that has it is complete.
                if service.is_none() || listed.is_empty() {
                    output.note_omissions(&listed);
                }
                listed.value
            }
        };

        if output.format() == Format::Json {
            return output.json(&entries);
        }
        print_table(entries, ServiceNameFormat::for_user(client).await, output)
    }

    fn does_more_than_remove(&self) -> bool {
        let adds_names = !self.add.is_empty() || !self.addresses.is_empty();
        adds_names || self.common_name.is_some() || self.no_common_name || self.ttl.is_some() || self.no_ttl
    }

    async fn change(
        &self,
        service: &Name,
        client: &Client,
        output: &mut Output<'_>,
    ) -> Result<Preserved<ServiceNamesEntry>, CliError> {
        if !self.does_more_than_remove() {
            self.check_removes_something(service, client).await?;
        }

        for address in self.add.iter().filter_map(|name| LeafName::parse_ip(name.trim()).ok()) {
            output
                .note(&format!("--dns takes a DNS name; to add an IP address or range, use --ip {}", address.value()));
        }

        let ttl = if self.no_ttl { Some("0s") } else { self.ttl.as_deref() };
        let body = ServiceNamesRequest {
            // The server would put a bare name into the token's namespace.
            service: Some(format!("{}/{}", service.namespace(), service.local())),
            add: self.add.clone(),
            remove: self.remove.clone(),
            add_ip_addresses: self.addresses.clone(),
            ttl: ttl.is_some().then(|| ttl.into()),
            common_name: self.common_name.clone(),
            remove_common_name: self.no_common_name,
            take_over: self.take_over,
        };

        let response: Response<Preserved<ServiceNamesEntry>> =
            client.send_as(CHANGE_SERVICE_NAMES.with_body(&body)).await?;
        for warning in response.header_warnings() {
            output.note(&warning.message);
        }
        Ok(response.value)
    }

    async fn check_removes_something(&self, service: &Name, client: &Client) -> Result<(), CliError> {
        let normalize = |text: &str| {
            LeafName::parse_ip(text).map_or_else(|_| text.to_ascii_lowercase(), |address| address.value().to_owned())
        };
        let removed: Vec<String> = self.remove.iter().map(|text| normalize(text.trim())).collect();

        let entries = list(Some(service), client).await?;
        if entries
            .iter()
            .flat_map(|entry| entry.dns_names.iter().chain(&entry.ip_addresses))
            .any(|name| removed.contains(name))
        {
            return Ok(());
        }

        let service = ServiceNameFormat::for_user(client).await.format(service.as_str());
        let names = visible(&self.remove.join(", "));
        Err(CliError::Pending {
            text: format!(
                "nothing was changed: the service {service} does not have the DNS names {names}; `carrack service \
                 names` lists the names of every service, and --no-common-name removes a common name"
            ),
        })
    }
}

async fn list(
    service: Option<&Name>,
    client: &Client,
) -> Result<Response<Vec<Preserved<ServiceNamesEntry>>>, CliError> {
    let mut entries: Response<Vec<Preserved<ServiceNamesEntry>>> = client.send_as(LIST_SERVICE_NAMES.request()).await?;
    entries.value.retain(|entry| match service {
        Some(service) => entry.service == service.as_str(),
        None => is_in_selected_namespace(&entry.service, client),
    });
    Ok(entries)
}

fn print_table(
    entries: Vec<Preserved<ServiceNamesEntry>>,
    name_format: ServiceNameFormat,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let describe = |name: &ReleasedDnsName| {
        format!("{}{} until {}", if name.is_common_name { "CN=" } else { "" }, name.dns_name, name.until)
    };
    let join = |list: Vec<String>| or_dash(Some(list.join(", ")).filter(|text| !text.is_empty()));

    let rows = entries.into_iter().map(|Preserved { value: entry, .. }| {
        let released = entry.released.iter().map(describe).collect();
        let names = [entry.dns_names, entry.ip_addresses].concat();
        [
            name_format.format(&entry.service),
            join(names),
            or_dash(entry.common_name),
            or_dash(entry.ttl),
            join(released),
        ]
    });
    output.table(
        ["Service", "DNS names and addresses", "Common name", "TTL", "Removed names still in certificates"],
        rows,
    )
}
