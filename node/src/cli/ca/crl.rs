//! `carrack ca crl|crl-subscribers`: prints the CRLs, and lists or removes the verifiers that subscribe to them.

use carrack_cli::{
    client::{Client, split_page},
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    Preserved,
    ca::CrlSubscriberEntry,
    endpoints::{LIST_CRL_SUBSCRIBERS, READ_CRLS, REMOVE_CRL_SUBSCRIBER},
};
use serde_json::json;

const SUBSCRIBERS_PER_PAGE: usize = 1000;

pub(super) async fn print(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.send_raw(READ_CRLS.request()).await?;
    let pem = String::from_utf8_lossy(response.bytes());

    if output.format() == Format::Json {
        return output.json(&json!({ "PEM": pem }));
    }
    pem.lines().try_for_each(|line| output.line(&visible(line)))
}

pub(super) async fn list_subscribers(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let split = split_page(SUBSCRIBERS_PER_PAGE, |entry: &Preserved<CrlSubscriberEntry>| entry.id.clone());
    let subscribers =
        client.read_pages(|after| LIST_CRL_SUBSCRIBERS.request().optional("after", after), split, output).await?;
    if output.format() == Format::Json {
        return output.json(&subscribers);
    }

    let rows = subscribers.into_iter().map(|Preserved { value: subscriber, .. }| {
        let status = match (subscriber.is_current, subscriber.acknowledged) {
            (true, _) => "current",
            (false, 0) => "none loaded",
            (false, _) => "outdated",
        };
        [subscriber.id, status.into(), subscriber.subscribed_at, subscriber.expires_at]
    });
    output.table(["Subscriber", "CRLs", "Subscribed", "Expires"], rows)
}

pub(super) async fn remove_subscriber(id: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(REMOVE_CRL_SUBSCRIBER.request().query("id", id)).await?;

    if output.format() == Format::Json {
        return output.json(&json!({ "Removed": id }));
    }
    output.line(&format!(
        "Removed the CRL subscriber {}. If its program still enforces outdated CRLs, it rejects the certificates of \
         new issuers. A subscriber that is still running registers again.",
        visible(id)
    ))
}
