//! `carrack leaf get --renew`: reports which roots the program has loaded, so that a rotation waits for its reload.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{id::KeyId, roots::party::REPORT_INTERVAL};
use carrack_base::{crl_subscriptions::escape_name, leaf_files::LeafFileWriter};
use carrack_cli::{client::Client, error::CliError};
use carrack_client::{
    ca::{ClientHost, ProgramReportRequest},
    endpoints::REPORT_PROGRAM,
};
use carrack_ports::error_chain::format_chain;
use tokio::time::timeout;

use super::{LeafGetArgs, files_error, host::name_with_host};

/// Interval between reports while the servers refuse them.
const REFUSED_INTERVAL: Duration = Duration::from_secs(60);

/// Reports after each change and at a fixed interval, until the future is dropped.
pub(super) async fn run(writer: &LeafFileWriter, arguments: &LeafGetArgs, host: &ClientHost, client: &Client) {
    let mut was_refused = false;

    loop {
        let change = writer.programs.next_change();
        let error = send_report(writer, arguments, host, client).await.err();

        // The renewal loop already logs that the server is unreachable.
        let refusal = error.filter(|error| matches!(error, CliError::Refused { status: 400..429, .. }));
        if let Some(error) = refusal.as_ref().filter(|_| !was_refused) {
            let error = format_chain(error);
            tracing::info!(%error, "the server does not track this program, so rotations do not wait for its reloads");
        }
        was_refused = refusal.is_some();

        // The next report follows both a change and a timeout.
        let _ = timeout(if was_refused { REFUSED_INTERVAL } else { REPORT_INTERVAL }, change).await;
    }
}

async fn send_report(
    writer: &LeafFileWriter,
    arguments: &LeafGetArgs,
    host: &ClientHost,
    client: &Client,
) -> Result<(), CliError> {
    // The servers' record from the previous run is more reliable than the files, because its last hook may have failed.
    if writer.programs.awaits_first_reload() {
        return Ok(());
    }

    let files = writer.existing_files().await.map_err(files_error)?;
    let Some((trust, expires_at)) = writer.programs.combined_with(None).zip(files.leaf_expiry) else {
        return Ok(());
    };

    let format_ids = |ids: &BTreeSet<KeyId>| ids.iter().map(KeyId::to_string).collect();
    let body = ProgramReportRequest {
        name: name_with_host(&escape_name(&files.program_name)),
        loaded_roots: format_ids(&trust.trusted_by_all),
        trusted_roots: format_ids(&trust.trusted_by_any),
        presented_roots: format_ids(&trust.presented),
        presented_issuers: format_ids(&writer.programs.presented_issuers()),
        expires_at: expires_at.to_string(),
        host: Some(host.clone()),
    };

    let service = arguments.service.resolve(client).await?;
    let client = client.in_namespace(service.namespace());

    client.send(REPORT_PROGRAM.with_body(&body).variable(service.local())).await.map(drop)
}
