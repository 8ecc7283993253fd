//! `carrack status`: shows the leader, the Raft log's progress, the servers, the CA and current problems.

use carrack_base::telemetry::problems::ProblemCode;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, or_dash, visible},
};
use carrack_client::{
    endpoints::READ_STATUS,
    status::{BundleStatus, CaSummary, Cause, SnapshotTransfer, StatusResponse},
};

use crate::cli::{
    causes,
    cluster::{federation, members, upgrade},
};

const SHORT_FORM_LABELS: [&str; 6] =
    ["Datacenter", "Secondary", "Leader", "Queried server", "Feature level", "Issuing"];

/// Fetches the server's status and prints it.
pub async fn run(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.send(READ_STATUS.request()).await?;
    if output.format() == Format::Json {
        return output.json(&response);
    }
    print(&response, output)
}

/// Prints only the problems. Returns [`CliError::Problems`] if there are any.
pub async fn problems(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let status = client.send(READ_STATUS.request()).await?;
    let problems = &status.problems;

    match output.format() {
        Format::Json => output.json(problems)?,
        Format::Table if causes::is_wide(output) => {
            with_codes(&status).try_for_each(|problem| output.line(&visible(&problem)))?;
        }
        Format::Table => {
            let with_problems = status.causes.iter().filter(|cause| !cause.problems.is_empty());
            with_problems.map(one_line).try_for_each(|line| output.line(&visible(&line)))?;
        }
    }
    output.flush()?;
    if problems.is_empty() { Ok(()) } else { Err(CliError::Problems) }
}

/// Formats a cause for a script that reads one line for each.
fn one_line(cause: &Cause) -> String {
    let mut summary = cause.summary.clone();

    // The message of a problem that is its own cause has the whole text.
    if cause.problems.iter().all(|problem| !summary.contains(&problem.message)) {
        let sentences = [Some(&cause.risk), cause.advice.as_ref()].into_iter().flatten().cloned();
        let command = cause.command.iter().map(|command| format!("`{command}`"));
        summary = format!("{summary}. {}", Vec::from_iter(sentences.chain(command)).join(" "));
    }
    causes::headline(&Cause { summary, ..cause.clone() })
}

/// Appends each problem's code to its message.
fn with_codes(status: &StatusResponse) -> impl Iterator<Item = String> {
    status.problem_details.iter().map(|problem| format!("{} [{}]", problem.message, problem.code))
}

fn print(status: &StatusResponse, output: &mut Output<'_>) -> Result<(), CliError> {
    if status.causes.is_empty() || causes::is_wide(output) {
        return print_form(status, Form::Full, output);
    }

    let mut full = Vec::new();
    print_form(status, Form::Full, &mut Output::new(Format::Table, &mut full))?;

    let form = if causes::fits_on_screen(&String::from_utf8_lossy(&full)) { Form::Full } else { Form::Short };
    print_form(status, form, output)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Full,
    /// Omits the Raft log, the roots and the issuers.
    Short,
}

fn print_form(status: &StatusResponse, form: Form, output: &mut Output<'_>) -> Result<(), CliError> {
    print_overview(status, form, output)?;

    output.line("")?;
    members::print(&status.members, output)?;
    if let Some(ca) = status.ca.as_ref().filter(|_| form == Form::Full) {
        print_ca(ca, output)?;
    }

    for line in causes::lines(&status.causes, causes::is_wide(output)) {
        output.message(&line)?;
    }
    if form == Form::Short {
        output.line("\n`--wide` also shows the roots, the issuers and every problem.")?;
    }
    Ok(())
}

fn print_overview(status: &StatusResponse, form: Form, output: &mut Output<'_>) -> Result<(), CliError> {
    let leader = status.leader.as_ref();
    let leader_id = leader.map(|leader| leader.node_id);
    let leader = leader.map_or("none".into(), |leader| format!("{} (id {})", leader.node_name, leader.node_id));

    // Only the leader knows whether a majority of the servers' clocks agree with cluster time.
    let is_leader = leader_id == Some(status.node_id);
    let clock =
        if status.clock_ready || !is_leader { "" } else { " (not yet confirmed by a majority of the servers' clocks)" };

    let is_halt_unknown = status.secondary.as_ref().is_some_and(|secondary| secondary.halt_unknown);
    let issuing = match (&status.halted, status.ca.as_ref().is_some_and(|ca| ca.initialized)) {
        (true, _) => "halted",
        (false, true) if is_halt_unknown => {
            "stopped until this datacenter reconnects to the primary, which may have halted issuance"
        }
        (false, true)
            if status.problem_details.iter().any(|problem| problem.code == ProblemCode::RecoveryHold.as_str()) =>
        {
            "stopped until the other datacenters have connected after the recovery"
        }
        // A certificate is released only after its record is committed, which requires a leader.
        (false, true) if leader_id.is_none() => "stopped until a leader is elected",
        (false, true)
            if status.problem_details.iter().any(|problem| problem.code == ProblemCode::DiskStalled.as_str()) =>
        {
            "on, except on a server whose disk hangs"
        }
        (false, true) => "on",
        (false, false) => "not started: the CA is not initialized yet",
    };

    let values = [
        ("Datacenter", Some(status.datacenter.clone())),
        ("Trust domain", Some(status.trust_domain.clone())),
        ("Secondary", status.secondary.as_ref().map(federation::describe_issuer_validity)),
        ("Global tokens", status.secondary.as_ref().map(federation::describe_token_staleness_limit)),
        (
            "Halt staleness",
            status
                .secondary
                .as_ref()
                .filter(|secondary| !secondary.halt_staleness_max.is_empty())
                .map(federation::describe_halt_staleness_limit),
        ),
        ("Leader", Some(leader)),
        ("Queried server", Some(format!("{} (id {}, {})", status.node_name, status.node_id, status.role))),
        ("Term", Some(status.term.to_string())),
        (
            "Log",
            Some(format!(
                "last {}, committed {}, applied {}, snapshot {}",
                status.last_log_index, status.committed_index, status.applied_index, status.snapshot_index
            )),
        ),
        ("Snapshot", Some(transfers(&status.snapshot_transfers)).filter(|text| !text.is_empty())),
        ("Feature level", status.upgrade.as_ref().map(upgrade::describe)),
        ("Cluster time", Some(format!("{}{clock}", status.log_time)).filter(|time| !time.is_empty())),
        ("Issuing", Some(issuing.into())),
        ("Bundle", status.bundle.as_ref().map(bundle)),
        (
            "Leaves",
            Some(format!(
                "{} in the issuance log, {} unexpired, {} current (not superseded)",
                status.issuance_count, status.issuance_live, status.current_leaves
            )),
        ),
        ("Issuance log head", Some(status.issuance_head.clone()).filter(|head| !head.is_empty())),
    ];

    output
        .labeled_values(values.into_iter().filter(|(label, _)| form == Form::Full || SHORT_FORM_LABELS.contains(label)))
}

/// Describes the progress of the snapshot transfers in flight.
fn transfers(transfers: &[SnapshotTransfer]) -> String {
    let texts = transfers.iter().map(|transfer| {
        let SnapshotTransfer { from_node, to_node, last_index, bytes, bytes_total, seconds } = transfer;
        let total = bytes_total.map(|total| format!(" of {}", mebibytes(total))).unwrap_or_default();
        let transferred = mebibytes(*bytes);
        format!(
            "transferring a snapshot from {from_node} to {to_node}: {transferred}{total} MiB in {seconds} s, up to log \
             index {last_index}"
        )
    });
    texts.collect::<Vec<_>>().join("; ")
}

/// Formats a byte count in MiB, with one decimal place.
fn mebibytes(bytes: u64) -> String {
    let tenths = bytes.saturating_mul(10) >> 20;
    format!("{}.{}", tenths / 10, tenths % 10)
}

/// Describes whether every agent has acknowledged the latest trust bundle, according to the servers' reports.
fn bundle(bundle: &BundleStatus) -> String {
    let pending = bundle.servers.iter().filter(|server| server.acknowledged != Some(bundle.revision));
    let pending: Vec<&str> = pending.map(|server| server.node_name.as_str()).collect();
    if pending.is_empty() {
        return format!("revision {}, every connected agent has it", bundle.revision);
    }
    format!("revision {}, not yet acknowledged by the agents of these servers: {}", bundle.revision, pending.join(", "))
}

fn print_ca(ca: &CaSummary, output: &mut Output<'_>) -> Result<(), CliError> {
    output.line("")?;
    let roots = ca.roots.iter().map(|root| {
        ["root".into(), root.id.clone(), root.phase.clone(), "-".into(), or_dash(Some(root.not_after.clone()))]
    });
    let issuers = ca.issuers.iter().map(|issuer| {
        let not_after = or_dash(Some(issuer.not_after.clone()));
        let phase = issuer.condition.as_ref().unwrap_or(&issuer.phase).clone();
        ["issuer".into(), issuer.id.clone(), phase, issuer.node_name.clone(), not_after]
    });
    output.table(["CA", "ID", "Phase", "Server", "Valid until"], roots.chain(issuers))?;

    match &ca.last_error {
        Some(error) if !error.is_empty() => {
            output.line("")?;
            output.message(&format!("last CA error: {error}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_transfer_is_described_with_its_progress() {
        let sent = SnapshotTransfer {
            from_node: "a".into(),
            to_node: "b".into(),
            last_index: 4711,
            bytes: 3 << 19,
            bytes_total: Some(80 << 20),
            seconds: 30,
        };

        assert_eq!(
            transfers(&[sent]),
            "transferring a snapshot from a to b: 1.5 of 80.0 MiB in 30 s, up to log index 4711"
        );
        assert_eq!(transfers(&[]), "");
    }

    /// Returns the text printed next to `Snapshot` for a status response with these transfers.
    fn printed(transfers: &[serde_json::Value]) -> Option<String> {
        let response = serde_json::json!({
            "Datacenter": "dc1", "TrustDomain": "example.org", "NodeId": 1, "NodeName": "a", "Role": "leader", "Term": 2,
            "SnapshotTransfers": transfers,
        });
        let status: StatusResponse = serde_json::from_value(response).unwrap();

        let mut bytes = Vec::<u8>::new();
        print(&status, &mut Output::new(Format::Table, &mut bytes)).unwrap();

        let text = String::from_utf8(bytes).unwrap();
        text.lines().find_map(|line| line.trim().strip_prefix("Snapshot ")).map(|rest| rest.trim().to_owned())
    }

    #[test]
    fn snapshot_line_lists_all_transfers_and_is_omitted_without_any() {
        let sent = serde_json::json!({
            "FromNode": "a", "ToNode": "b", "LastIndex": 9, "Bytes": 1_048_575, "BytesTotal": 1_048_576, "Seconds": 70,
        });
        let received = serde_json::json!({
            "FromNode": "c", "ToNode": "a", "LastIndex": 7, "Bytes": 0, "BytesTotal": null, "Seconds": 0,
        });

        let expected = "transferring a snapshot from a to b: 0.9 of 1.0 MiB in 70 s, up to log index 9; \
                        transferring a snapshot from c to a: 0.0 MiB in 0 s, up to log index 7";
        assert_eq!(printed(&[sent, received]).as_deref(), Some(expected));
        assert_eq!(printed(&[]), None);
    }
}
