//! `carrack diagnose`: shows why a connection between two services fails.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    Preserved,
    diagnosis::{Diagnosis, Finding, FindingStatus},
    endpoints::DIAGNOSE_CONNECTION,
};
use clap::Args;

/// The arguments of `carrack diagnose`.
#[derive(Clone, Debug, Args)]
pub struct DiagnoseArgs {
    /// Calling service
    #[arg(value_name = "SOURCE")]
    pub source: String,
    /// Service that is called, or one of its application's ports as SERVICE:PORT
    #[arg(value_name = "DESTINATION")]
    pub destination: String,
    /// Datacenter of the destination; default: the first one in the source's upstream. --dc selects that of the source
    #[arg(long, value_name = "DATACENTER")]
    pub destination_dc: Option<String>,
    /// Path of an HTTP request to check against the intention's rules
    #[arg(long, value_name = "PATH")]
    pub path: Option<String>,
    /// HTTP method of the request; default: GET
    #[arg(long, value_name = "METHOD", requires = "path")]
    pub method: Option<String>,
    /// HTTP header of the request, as 'Name: value'; can be repeated
    #[arg(long = "header", value_name = "HEADER", requires = "path")]
    pub headers: Vec<String>,
}

impl DiagnoseArgs {
    async fn request(&self, client: &Client) -> Result<Preserved<Diagnosis>, CliError> {
        let request = DIAGNOSE_CONNECTION
            .request()
            .query("source", &self.source)
            .query("destination", &self.destination)
            .optional("destination-dc", self.destination_dc.as_ref())
            .optional("path", self.path.as_ref())
            .optional("method", self.method.as_ref());
        let request = self.headers.iter().fold(request, |request, header| request.query("header", header));
        Ok(client.send_as(request).await?.value)
    }

    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        // Proxies keep working without a leader, and they can also fail then.
        let diagnosis = match self.request(client).await {
            Err(CliError::Refused { status: 503, .. }) => {
                let stale = self.request(&client.with_stale_reads()).await?;
                output.note("this diagnosis uses one server's state, which may be stale; `carrack status` shows why");
                stale
            }
            result => result?,
        };

        match output.format() {
            Format::Json => output.json(&diagnosis)?,
            Format::Table => print(&diagnosis, output)?,
        }

        match diagnosis.status {
            FindingStatus::Failed => Err(CliError::Problems),
            FindingStatus::Unknown => Err(CliError::Inconclusive),
            FindingStatus::Passed | FindingStatus::Skipped | FindingStatus::Note => Ok(()),
        }
    }
}

fn print(diagnosis: &Diagnosis, output: &mut Output<'_>) -> Result<(), CliError> {
    let pair = visible(&format!("{} => {}", diagnosis.source, diagnosis.destination));

    match &diagnosis.cause {
        None => output.line(&format!("{pair}: every step has passed."))?,
        Some(cause) => {
            let result = if cause.status == FindingStatus::Failed { "fails" } else { "is unknown" };
            output.line(&format!("{pair}: {} {result}: {}", cause.step.title(), visible(&cause.message)))?;
            print_repair(cause, output)?;
        }
    }
    output.line("")?;

    for step in &diagnosis.steps {
        let mut title = step.name.title();
        if step.findings.is_empty() {
            output.line(&format!("{title:<14} {}", step.status.as_str()))?;
        }

        for finding in &step.findings {
            let title = std::mem::take(&mut title);
            output.line(&format!("{title:<14} {:<8} {}", finding.status.as_str(), visible(&finding.message)))?;

            // The cause has its advice above, and a later fault often disappears with it.
            if let Some(advice) = finding.advice.as_ref().filter(|_| diagnosis.cause.is_none()) {
                output.line(&format!("{:<23} ({})", "", visible(advice)))?;
            }
        }
    }

    if diagnosis.status == FindingStatus::Failed {
        output.line("\nA repair can take up to 15 seconds to appear here.")?;
    }
    Ok(())
}

fn print_repair(cause: &Finding, output: &mut Output<'_>) -> Result<(), CliError> {
    if let Some(advice) = &cause.advice {
        output.line(&format!("  next: {}", visible(advice)))?;
    }
    if let Some(command) = &cause.command {
        output.line(&format!("    {}", visible(command)))?;
    }
    Ok(())
}
