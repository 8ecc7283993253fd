//! `carrack service list`: shows the registered services, or the instances of one service.

use std::time::Duration;

use carrack_authority::{spiffe::Name, time::format_short_duration};
use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::{ServiceArg, ServiceNameFormat},
    output::{Format, Output, or_dash, visible},
};
use carrack_client::{
    Preserved, Response,
    catalog::{InstanceSummary, ServiceSummary},
    endpoints::{LIST_SERVICE_INSTANCES, LIST_SERVICES},
    header,
};
use clap::Args;

/// The arguments of `carrack service list`.
#[derive(Clone, Debug, Args)]
pub struct ListArgs {
    /// Show the instances of this service; default: count the instances of every service
    #[arg(value_name = "SERVICE")]
    pub service: Option<ServiceArg>,
    /// Read one server's local state, which may be stale; default: only after waiting for a leader in vain
    #[arg(long)]
    pub stale: bool,
}

impl ListArgs {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        if !self.stale {
            match self.print(client, output).await {
                Err(CliError::Refused { status: 503, .. }) => {}
                result => return result,
            }
        }

        self.print(&client.with_stale_reads(), output).await
    }

    async fn print(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match &self.service {
            Some(service) => print_instances(&service.resolve(client).await?, client, output).await,
            None => print_services(client, output).await,
        }
    }
}

async fn print_services(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let services: Response<Vec<Preserved<ServiceSummary>>> = client.list_as(LIST_SERVICES.request()).await?;
    note_staleness(&services, output);
    explain_missing_rows(&services, output);

    if output.format() == Format::Json {
        return output.json(&services.value);
    }

    let name_format = ServiceNameFormat::for_user(client).await;
    let rows = services.iter().map(|summary| {
        [
            name_format.format(&summary.service),
            summary.instances.to_string(),
            summary.passing.to_string(),
            summary.warning.to_string(),
            summary.critical.to_string(),
            summary.unconfirmed.to_string(),
        ]
    });
    output.table(["Service", "Instances", "Passing", "Warning", "Critical", "Unconfirmed"], rows)
}

async fn print_instances(service: &Name, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let client = client.in_namespace(service.namespace());
    let request = LIST_SERVICE_INSTANCES.request().variable(service.local());
    let instances: Response<Vec<Preserved<InstanceSummary>>> = client.list_as(request).await?;
    note_staleness(&instances, output);
    explain_missing_rows(&instances, output);

    if output.format() == Format::Json {
        return output.json(&instances.value);
    }

    let rows = instances.iter().map(|instance| {
        [
            instance.id.clone(),
            instance.node.clone(),
            or_dash(instance.mesh_address.clone()),
            instance.health.clone(),
            or_dash(describe_failures(instance)),
        ]
    });
    output.table(["ID", "Node", "Mesh address", "Health", "Failing checks"], rows)?;
    print_check_outputs(&instances, output)
}

/// The outputs follow the table, whose cells would truncate them.
fn print_check_outputs(instances: &[Preserved<InstanceSummary>], output: &mut Output<'_>) -> Result<(), CliError> {
    let mut lines = Vec::new();
    for instance in instances {
        for check in instance.failing_checks.iter().filter(|check| !check.output.is_empty()) {
            lines.push(format!("{} on {}: {}: {}", instance.id, instance.node, check.name, check.output));
        }
    }

    if !lines.is_empty() {
        output.line("")?;
    }
    lines.iter().try_for_each(|line| output.line(&visible(line)))
}

fn describe_failures(instance: &InstanceSummary) -> Option<String> {
    let checks = instance.failing_checks.iter().map(|check| check.name.clone());
    let disconnection = instance.disconnected_at.iter().map(|time| format!("agent disconnected since {time}"));

    let failures: Vec<_> = checks.chain(disconnection).collect();
    (!failures.is_empty()).then(|| failures.join(", "))
}

fn note_staleness<T>(rows: &Response<T>, output: &mut Output<'_>) {
    if rows.header(header::KNOWN_LEADER).is_none_or(|is_known| is_known != "false") {
        return;
    }

    let milliseconds = rows.header(header::LAST_CONTACT).and_then(|text| text.parse().ok()).unwrap_or_default();
    output.note(&format!(
        "this list is stale: the server has no leader, and its state was last updated {} ago",
        format_short_duration(Duration::from_millis(milliseconds))
    ));
}

fn explain_missing_rows<T>(rows: &Response<Vec<T>>, output: &mut Output<'_>) {
    output.note_omissions(rows);

    if !rows.is_empty() || !rows.omissions().is_empty() || output.format() == Format::Json {
        return;
    }

    output.note("no instance is registered; `carrack proxy --register` registers one");
}
