//! `carrack issuance export`: prints the issuance log, one record per line, and verifies its hash chain.

use std::time::Duration;

use carrack_authority::{
    access::acl::AccessorId,
    id::{Digest, NodeId},
    issuance::{EMPTY_HEAD, Grant, Holder, HolderId, Issuance, Review, ServiceAccount, link},
    spiffe::{Identity, Name, SpiffeError},
    time::Timestamp,
    x509::leaf_name::LeafName,
};
use carrack_cli::{
    client::{BLOCKING_WAIT, Client},
    error::CliError,
    namespace::is_identity_in_selected_namespace,
    output::{Format, Output, visible},
};
use carrack_client::{
    Preserved, Request,
    ca::{IssuanceEntry, IssuanceLogPage},
    endpoints::READ_ISSUANCE_LOG,
};
use clap::{Args, Subcommand};
use tokio::time::{Instant, sleep};

/// Number of records per request. A full page is about a megabyte.
const PAGE_RECORDS: u64 = 1000;
/// How long `--follow` retries during an outage, such as a server's restart behind a load balancer.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The subcommands of `carrack issuance`.
#[derive(Clone, Debug, Subcommand)]
pub enum IssuanceCommand {
    /// Print the records of unexpired certificates, oldest first, and verify their hash chain
    Export(ExportArgs),
}

/// The arguments of `carrack issuance export`.
#[derive(Clone, Debug, Args)]
pub struct ExportArgs {
    /// Keep running and print new records as they are added
    #[arg(long)]
    pub follow: bool,
    /// Start after this sequence number
    #[arg(long, value_name = "SEQUENCE", default_value_t = 0)]
    pub after: u64,
    /// Read the contacted server's local state, which may be stale, without involving the leader
    #[arg(long)]
    pub stale: bool,
}

impl IssuanceCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let Self::Export(arguments) = self;
        if let Some(namespace) = client.listed_namespace() {
            output.note(&format!(
                "only records of the namespace `{namespace}` are printed; pass --namespace '*' for the complete log"
            ));
        }

        // The hash chain covers every namespace, so all records are fetched and verified, and then filtered.
        let client = &client.unscoped();
        Export { arguments, client, last: None, after: arguments.after }.run(output).await
    }
}

fn page_request(after: u64) -> Request<IssuanceLogPage> {
    READ_ISSUANCE_LOG.request().query("after", after).query("limit", PAGE_RECORDS)
}

struct Export<'a> {
    arguments: &'a ExportArgs,
    client: &'a Client,
    /// The sequence number and hash of the previous record, if it was read.
    last: Option<(u64, Digest)>,
    after: u64,
}

impl Export<'_> {
    async fn run(&mut self, output: &mut Output<'_>) -> Result<(), CliError> {
        output.stop_on_write_error();

        let mut has_responded = false;
        let mut failing_since = None;

        loop {
            let page = match self.page().await {
                Err(error) if self.arguments.follow && has_responded && error.is_outage() => {
                    if failing_since.get_or_insert_with(Instant::now).elapsed() > OUTAGE_MAX {
                        return Err(error);
                    }
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                page => page?,
            };
            has_responded = true;
            failing_since = None;

            for record in &page.records {
                self.print(record, output)?;
            }
            output.flush()?;

            let is_end = page.records.is_empty() || self.after >= page.length;
            if is_end && !self.arguments.follow {
                return Ok(());
            }
        }
    }

    async fn page(&self) -> Result<IssuanceLogPage<Preserved<IssuanceEntry>>, CliError> {
        let request = page_request(self.after).flag("stale", self.arguments.stale);
        // With any nonzero index, the query blocks until there is a record after the cursor.
        let request = if self.arguments.follow { request.query("index", 1).wait(BLOCKING_WAIT) } else { request };
        Ok(self.client.send_as(request).await?.value)
    }

    fn print(&mut self, record: &Preserved<IssuanceEntry>, output: &mut Output<'_>) -> Result<(), CliError> {
        let hash = self.check(record)?;
        self.last = Some((record.sequence, hash));
        // Never move the cursor backwards, so that a faulty server cannot cause an infinite loop.
        self.after = self.after.max(record.sequence);

        if !is_identity_in_selected_namespace(&record.identity, self.client) {
            return Ok(());
        }
        match output.format() {
            Format::Json => output.json_line(record),
            Format::Table => output.line(&visible(&format!(
                "{:>10}  {}  {}  {}  {}",
                record.sequence, record.recorded_at, record.serial, record.identity, record.grant
            ))),
        }
    }

    /// Verifies the record's hash and returns it. Expired records leave gaps in the log, so a record whose predecessor
    /// is missing cannot be verified.
    fn check(&self, record: &IssuanceEntry) -> Result<Digest, CliError> {
        let unusable = |reason: String| CliError::Certificate { what: format!("record {}", record.sequence), reason };
        let recorded: Digest = record.hash.parse().map_err(|error| unusable(format!("{error}")))?;

        let previous_hash = match self.last {
            _ if record.sequence == 1 => Some(EMPTY_HEAD),
            Some((sequence, hash)) if sequence + 1 == record.sequence => Some(hash),
            _ => None,
        };
        let Some(previous_hash) = previous_hash else { return Ok(recorded) };

        let names = record.dns_names.iter().map(|name| LeafName::parse_dns(name)).collect::<Result<_, _>>();
        let names = names.map_err(|error| unusable(error.to_string()))?;
        let (issuance, recorded_at) = issuance(record).map_err(unusable)?;

        let computed = link(&previous_hash, record.sequence, record.index, recorded_at, &issuance, &names);
        if computed == recorded {
            return Ok(recorded);
        }
        Err(CliError::BrokenChain {
            sequence: record.sequence,
            reported: recorded.to_string(),
            computed: computed.to_string(),
        })
    }
}

/// Parses the fields of an issuance log record that its hash covers, from their text form in the API response.
fn issuance(record: &IssuanceEntry) -> Result<(Issuance, Timestamp), String> {
    let describe = |error: &dyn std::fmt::Display| error.to_string();
    let issuance = Issuance {
        serial: record.serial.parse().map_err(|error| describe(&error))?,
        identity: identity(&record.identity)?.into(),
        grant: grant(&record.grant)
            .ok_or_else(|| {
                format!("`{}` is not a valid value for the grant field of an issuance log record", record.grant)
            })?
            .into(),
        public_key: record.public_key_digest.parse().map_err(|error| describe(&error))?,
        certificate: record.certificate_digest.parse().map_err(|error| describe(&error))?,
        not_before: timestamp(&record.not_before)?,
        not_after: timestamp(&record.not_after)?,
        issuer: record.issuer.parse().map_err(|error| describe(&error))?,
        holder: holder(&record.holder)
            .ok_or_else(|| {
                format!("`{}` is not a valid value for the holder field of an issuance log record", record.holder)
            })?
            .into(),
        deadline: timestamp(&record.deadline)?,
    };
    Ok((issuance, timestamp(&record.recorded_at)?))
}

fn identity(text: &str) -> Result<Identity, String> {
    if !text.starts_with("spiffe://") {
        return Ok(Identity::LinkerdDns(text.into()));
    }
    text.parse().map(Identity::Spiffe).map_err(|error: SpiffeError| error.to_string())
}

fn grant(text: &str) -> Option<Grant> {
    match text.split(' ').collect::<Vec<_>>().as_slice() {
        ["token", accessor] => Some(Grant::Token(accessor_id(accessor)?)),
        ["review", method, review] => {
            let review = Review { method: Name::parse("auth method", method).ok()?, digest: review.parse().ok()? };
            Some(Grant::Review(review.into()))
        }
        ["serviceaccount", method, name] => {
            let account = ServiceAccount { method: Name::parse("auth method", method).ok()?, name: (*name).into() };
            Some(Grant::ServiceAccount(account.into()))
        }
        ["agent", node] => Some(Grant::Agent(Name::parse("node", node).ok()?)),
        ["server", node] => Some(Grant::Server(NodeId(node.parse().ok()?))),
        _ => None,
    }
}

fn holder(text: &str) -> Option<Holder> {
    let (id, slot) = text.split_once(" slot ")?;
    let id = match id.split_once(' ')? {
        ("agent", node) => HolderId::Agent(Name::parse("node", node).ok()?),
        ("pod", pod) => HolderId::Pod(pod.into()),
        ("login", accessor) => HolderId::Login(accessor_id(accessor)?),
        ("server", node) => HolderId::Server(NodeId(node.parse().ok()?)),
        _ => return None,
    };
    Some(Holder { id, slot: slot.into() })
}

fn accessor_id(text: &str) -> Option<AccessorId> {
    uuid::Uuid::try_parse(text).ok().map(AccessorId)
}

fn timestamp(text: &str) -> Result<Timestamp, String> {
    let format = time::format_description::well_known::Rfc3339;
    let date = time::OffsetDateTime::parse(text, &format)
        .map_err(|error| format!("`{text}` is not a valid timestamp: {error}"))?;
    Ok(Timestamp::from_date_time(date))
}

#[cfg(test)]
mod tests;
