//! Reads one server's local copy of the issuance log, and recomputes its hash chain.

use std::collections::BTreeMap;

use carrack_authority::{
    access::acl::AccessorId,
    id::Digest,
    issuance::{EMPTY_HEAD, Grant, Holder, HolderId, Issuance, link},
    spiffe::{Identity, SpiffeId},
    time::Timestamp,
};
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{server::Server, wait};

/// Number of records per request.
const PAGE: usize = 1000;

/// One server's copy of the issuance log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuanceLog {
    /// The head of the hash chain, as the server reports it.
    pub head: String,
    /// The total number of records ever appended.
    pub length: u64,
    /// The records as the API returns them, oldest first.
    pub records: Vec<Value>,
}

impl IssuanceLog {
    /// Reads the log with stale reads, so that the server responds from its local state.
    ///
    /// # Panics
    /// Panics if the server does not respond.
    #[track_caller]
    pub fn of(server: &Server, token: &str) -> Self {
        let client = server.client().with_token(token);
        let mut log = Self { head: String::new(), length: 0, records: Vec::new() };

        loop {
            let after =
                log.records.last().map_or(0, |record| record["Sequence"].as_u64().expect("a record has no `Sequence`"));
            let path = format!("/v1/carrack/issuance?stale&limit={PAGE}&after={after}");
            let page = wait::until("a page of the issuance log", || client.read(&path));

            log.head = page["Head"].as_str().expect("the issuance log response has no `Head`").to_owned();
            log.length = page["Length"].as_u64().expect("the issuance log response has no `Length`");
            let records = page["Records"].as_array().expect("the issuance log response has no `Records`");
            log.records.extend(records.iter().cloned());

            if records.is_empty() {
                return log;
            }
        }
    }

    /// The digest of each certificate, by serial.
    ///
    /// # Panics
    /// Panics if a serial number occurs twice.
    #[track_caller]
    pub fn by_serial(&self) -> BTreeMap<&str, &str> {
        let mut digests = BTreeMap::new();
        for record in &self.records {
            let serial = text(record, "Serial");
            let previous = digests.insert(serial, text(record, "CertificateDigest"));
            assert!(previous.is_none(), "the serial {serial} is in the issuance log twice");
        }
        digests
    }

    /// Recomputes the hash chain from the first record to the head. Assumes that no record has expired.
    ///
    /// # Panics
    /// Panics if a hash does not match or a record is missing.
    #[track_caller]
    pub fn check_chain(&self) {
        let mut head = EMPTY_HEAD;
        for (position, record) in self.records.iter().enumerate() {
            let sequence = record["Sequence"].as_u64().expect("an issuance log record has no `Sequence`");
            assert_eq!(sequence, position as u64 + 1, "records are missing from the issuance log");

            let index = record["Index"].as_u64().expect("an issuance log record has no `Index`");
            let names = record["DNSNames"].as_array().into_iter().flatten();
            let names = names
                .map(|name| name.as_str().expect("a DNS name is not a string").parse().expect("invalid DNS name"))
                .collect();

            head = link(&head, sequence, index, timestamp(record, "RecordedAt"), &issuance(record), &names);
            assert_eq!(head.to_string(), text(record, "Hash"), "the hash chain breaks at record {sequence}");
        }

        assert_eq!((head.to_string(), self.records.len() as u64), (self.head.clone(), self.length));
    }
}

/// Parses the fields that the hash chain covers. Assumes that the certificate was issued to an ACL token.
fn issuance(record: &Value) -> Issuance {
    let parse_accessor = |text: &str| AccessorId(text.parse().expect("invalid accessor ID"));
    let grant = text(record, "Grant").strip_prefix("token ").expect("the record's `Grant` does not name an ACL token");
    let holder = text(record, "Holder").strip_prefix("login ").and_then(|holder| holder.split_once(" slot "));
    let (holder_accessor, slot) = holder.expect("the record's `Holder` does not have the form `login ID slot SLOT`");
    let identity: SpiffeId = text(record, "Identity").parse().expect("invalid SPIFFE ID");

    Issuance {
        serial: text(record, "Serial").parse().expect("invalid serial number"),
        identity: Identity::Spiffe(identity).into(),
        grant: Grant::Token(parse_accessor(grant)).into(),
        public_key: digest(record, "PublicKeyDigest"),
        certificate: digest(record, "CertificateDigest"),
        not_before: timestamp(record, "NotBefore"),
        not_after: timestamp(record, "NotAfter"),
        issuer: text(record, "Issuer").parse().expect("invalid key ID"),
        holder: Holder { id: HolderId::Login(parse_accessor(holder_accessor)), slot: slot.into() }.into(),
        deadline: timestamp(record, "Deadline"),
    }
}

fn text<'a>(record: &'a Value, field: &str) -> &'a str {
    record[field].as_str().unwrap_or_else(|| panic!("{field} is not a string in {record}"))
}

fn digest(record: &Value, field: &str) -> Digest {
    text(record, field).parse().expect("invalid digest")
}

fn timestamp(record: &Value, field: &str) -> Timestamp {
    Timestamp::from_date_time(OffsetDateTime::parse(text(record, field), &Rfc3339).expect("invalid timestamp"))
}
