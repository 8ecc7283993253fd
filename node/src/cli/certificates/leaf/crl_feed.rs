//! `carrack leaf get --renew --crl`: receives the CRLs and acknowledges them over the HTTP API.

use std::time::Duration;

use carrack_authority::{
    backoff::Backoff,
    id::Revision,
    revocation::crl::{Crl, TrustedSigners},
    time::Timestamp,
    x509::pem,
};
use carrack_base::{
    crl_subscriptions::{CrlSubscriptions, ReportError, SubscriberReport},
    leaf_files::LeafFileWriter,
};
use carrack_cli::{
    client::{BLOCKING_WAIT, Client},
    error::CliError,
};
use carrack_client::{
    ca::{ClientHost, CrlChanges, CrlEntry, CrlSubscriptionRequest},
    endpoints::{READ_CRL_CHANGES, SUBSCRIBE_TO_CRLS},
};
use carrack_ports::error_chain::format_chain;
use carrack_server::service::compromise::exposure::key_id;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::sleep;

use super::{LeafGetArgs, host::name_with_host};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));

/// Supplies `writer` with CRLs until the future is dropped.
pub(super) async fn run(writer: &LeafFileWriter, arguments: &LeafGetArgs, host: &ClientHost, client: &Client) {
    let reports = writer.crls.report(&writer.problems, |report| async {
        send_report(report, arguments, host, client).await.map_err(|error| match error {
            CliError::Refused { status: 400..429, .. } => ReportError::Refused(format_chain(&error)),
            _ => ReportError::Unavailable(format_chain(&error)),
        })
    });
    tokio::join!(reports, watch(&writer.crls, client));
}

async fn send_report(
    report: SubscriberReport,
    arguments: &LeafGetArgs,
    host: &ClientHost,
    client: &Client,
) -> Result<Revision, CliError> {
    let body = CrlSubscriptionRequest {
        name: name_with_host(&report.name),
        acknowledged: report.acknowledged.0,
        expires_at: report.expires_at.to_string(),
        host: Some(host.clone()),
    };

    let service = arguments.service.resolve(client).await?;
    let client = client.in_namespace(service.namespace());

    let response = client.send(SUBSCRIBE_TO_CRLS.with_body(&body).variable(service.local())).await?;
    Ok(Revision(response.revision))
}

async fn watch(crls: &CrlSubscriptions, client: &Client) {
    let mut index = 0;
    let mut backoff = RETRY_BACKOFF;
    let mut logged_error = None;

    loop {
        let response = client.send(READ_CRL_CHANGES.request().query("index", index).wait(BLOCKING_WAIT)).await;
        let applied = response.and_then(|changes| {
            let reason = "the response has an invalid field".into();
            apply(crls, &changes).ok_or(CliError::Certificate { what: "the CRLs from the server".into(), reason })
        });

        match applied {
            // An index of zero would not block.
            Ok(revision) => {
                index = revision.max(1);
                backoff = RETRY_BACKOFF;
                logged_error = None;
            }
            Err(error) => {
                let error = format_chain(&error);
                if logged_error.as_ref() != Some(&error) {
                    tracing::warn!(%error, "cannot fetch the CRLs; retrying");
                }

                // The servers may have been restored in the meantime, so fetch the whole set.
                index = 0;
                logged_error = Some(error);
                sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Applies a response, and returns its revision. Returns `None` if the response is invalid.
fn apply(crls: &CrlSubscriptions, changes: &CrlChanges) -> Option<u64> {
    let parse_id = |text: &String| key_id("ID", text).ok();
    let parse_time = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok().map(Timestamp::from_date_time);
    let parse_crl = |entry: &CrlEntry| {
        Some(Crl {
            signer: parse_id(&entry.signer)?,
            root: parse_id(&entry.root)?,
            number: entry.number,
            this_update: parse_time(&entry.this_update)?,
            not_after: parse_time(&entry.not_after)?,
            der: pem::decode_one(&entry.pem, pem::CRL, pem::PEM_BYTES_MAX).ok()?,
        })
    };

    let trusted = TrustedSigners {
        roots: changes.roots.iter().map(parse_id).collect::<Option<_>>()?,
        revoked_issuers: changes.revoked_issuers.iter().map(parse_id).collect::<Option<_>>()?,
        expiry_cutoff: parse_time(&changes.expiry_cutoff)?,
    };
    crls.update(
        Revision(changes.revision),
        changes.changed.iter().map(parse_crl).collect::<Option<Vec<_>>>()?,
        &trusted,
    );
    Some(changes.revision)
}
