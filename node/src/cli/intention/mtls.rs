//! `carrack mtls status`: shows what strict mode would refuse in a Kubernetes namespace, and how to allow it.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    Preserved,
    endpoints::LIST_MTLS_STATUSES,
    mtls::{MtlsStatus, RefusedTraffic},
};
use clap::{Args, Subcommand};

const LIST_POD_ADDRESSES: &str = "kubectl get pods --all-namespaces --output 'custom-columns=:metadata.namespace,:metadata.name,:status.podIPs[*].ip'";

/// The subcommands of `carrack mtls`.
#[derive(Clone, Debug, Subcommand)]
pub enum MtlsCommand {
    /// List the traffic that strict mode would refuse, and the commands that allow it. Exits with 1 unless the
    /// namespace is ready for strict mode
    Status(StatusArgs),
}

/// The arguments of `carrack mtls status`.
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    /// Kubernetes namespace; default: each one with transparent pods
    #[arg(value_name = "KUBERNETES_NAMESPACE")]
    pub kubernetes_namespace: Option<String>,
    /// Consider only the plaintext and the denied requests of this period, for example after you have enrolled a
    /// client; default: 24h
    #[arg(long, value_name = "DURATION")]
    pub since: Option<String>,
}

impl MtlsCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let Self::Status(StatusArgs { kubernetes_namespace, since }) = self;
        let request = LIST_MTLS_STATUSES
            .request()
            .optional("kubernetes-namespace", kubernetes_namespace.as_ref())
            .optional("since", since.as_ref());
        let statuses: Vec<Preserved<MtlsStatus>> = client.send_as(request).await?.value;

        if output.format() == Format::Json {
            output.json(&statuses)?;
        } else {
            for (position, status) in statuses.iter().enumerate() {
                if position > 0 {
                    output.line("")?;
                }
                print_status(status, output)?;
            }
        }

        if statuses.is_empty() {
            return Err(CliError::NotReadyForStrictMode(
                "no Kubernetes namespace has transparent pods; see docs/guides/transparent.md".into(),
            ));
        }
        let Some(unready) = statuses.iter().find(|status| !status.is_ready) else { return Ok(()) };

        let finding = if unready.mode == "strict" { "needs attention" } else { "is not ready for strict mode" };
        Err(CliError::NotReadyForStrictMode(format!("the namespace {} {finding}", visible(&unready.namespace))))
    }
}

fn print_status(status: &MtlsStatus, output: &mut Output<'_>) -> Result<(), CliError> {
    let namespace = visible(&status.namespace);
    let mode = if status.mode.is_empty() { "no mode".into() } else { visible(&status.mode) };
    output.line(&format!(
        "{namespace}: {mode}. Transparent pods: {}; awaiting a restart: {}. Allowed mTLS edges: {}.",
        status.transparent_pods, status.pending_pods, status.allowed_edges
    ))?;

    print_list("Problems:", status.problems.iter().cloned(), output)?;
    if !status.refused.is_empty() {
        output.line(if status.mode == "strict" { "\nStrict mode refuses:" } else { "\nStrict mode would refuse:" })?;
        output.table(["Client", "Destination", "Last seen", "Reason"], status.refused.iter().map(refusal_row))?;
    }

    let unnamed = status.refused.iter().find(|refused| refused.kind == "plaintext" && refused.client_pod.is_none());
    if let Some(refused) = unnamed {
        let command = format!("{LIST_POD_ADDRESSES} | grep -wF {}", refused.client);
        let heading = "To find a client's pod (traffic from a NodePort or a load balancer has no pod's address):";
        print_list(heading, [command].into_iter(), output)?;
    }

    let pods = status.pods_without_proxy.iter().map(|pod| match pod.cause.as_str() {
        "pending" => format!("{} (awaiting a restart)", pod.name),
        cause => format!("{} ({})", pod.name, cause.replace('_', " ")),
    });
    print_list("Pods without a proxy, which accept plaintext in either mode:", pods, output)?;

    let exclusions = status
        .exclusions
        .iter()
        .map(|excluded| format!("{}: {} {}", excluded.account, excluded.direction, excluded.target));
    print_list("Exclusions, which bypass the proxy:", exclusions, output)?;
    print_list("Ports that are open to clients outside the mesh:", status.plaintext_ports.iter().cloned(), output)?;
    print_list(
        "Review these commands, and run those for the traffic that you want:",
        status.commands.iter().cloned(),
        output,
    )?;

    if status.is_ready && status.mode == "strict" {
        output.line("\nStrict mode refuses none of the observed traffic.")?;
    } else if status.is_ready {
        let command = format!("kubectl label namespace {namespace} carrack.internal/mesh=strict --overwrite");
        print_list(
            "Strict mode would refuse none of the observed traffic. To enable it:",
            [command].into_iter(),
            output,
        )?;
    }
    Ok(())
}

fn refusal_row(refused: &RefusedTraffic) -> [String; 4] {
    let client = match &refused.client_pod {
        Some(pod) => format!("{} ({pod})", refused.client),
        None => refused.client.clone(),
    };
    [
        client,
        format!("{}:{}", refused.account, refused.port),
        refused.last_seen.clone().unwrap_or_default(),
        refused.reason.clone(),
    ]
}

/// Prints nothing for an empty list.
fn print_list(
    heading: &str,
    items: impl ExactSizeIterator<Item = String>,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if items.len() == 0 {
        return Ok(());
    }

    output.line(&format!("\n{heading}"))?;
    items.into_iter().try_for_each(|item| output.line(&format!("    {}", visible(&item))))
}
