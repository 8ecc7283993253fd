//! The format of an audit record: one line of JSON that ends with its own SHA-256 hash, and contains the hash of the
//! previous record.

use std::{fmt, str::FromStr};

use carrack_authority::{
    access::acl::AccessorId,
    audit::{Actor, LoginIdentity, Origin, TokenActor},
    id::Digest,
    time::Timestamp,
};
use carrack_base::terminal_text::escape_json;
use carrack_client::acl::Creator;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::service::people::creator_entry;

/// The text between the hashed part of a line and the hash.
const HASH_KEY: &str = ",\"Hash\":\"";
/// The text with which every record starts.
pub const RECORD_START: &str = "{\"Sequence\":";
/// The `Previous` hash of a log's first record.
pub const NO_RECORD: Digest = Digest([0; 32]);
/// The outcome of an accepted request that changed nothing.
pub(super) const UNCHANGED: &str = "unchanged";
/// The fields that change with every update of an object.
const DERIVED_FIELDS: [&str; 3] = ["Hash", "ModifyIndex", "UpdatedAt"];
const SUMMARY_BYTES_MAX: usize = 60;
/// The actions that need no administrative permission.
const LOGIN_ACTIONS: [&str; 7] = ["login", "logout", "agent.login", "agent.join", "agent.leave", "ui.link", "ui.login"];

/// One of the logs of a server. Each has its own hash chain and size budget, so a flood in one cannot displace
/// the records of another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogName {
    #[default]
    Changes,
    Logins,
    Denials,
    /// The records of operators and servers from the deleted files of `changes`.
    Archive,
}

impl LogName {
    pub const ALL: [Self; 4] = [Self::Changes, Self::Logins, Self::Denials, Self::Archive];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Changes => "changes",
            Self::Logins => "logins",
            Self::Denials => "denials",
            Self::Archive => "archive",
        }
    }

    /// Returns whether a search of this log also covers `other`.
    pub fn includes(self, other: Self) -> bool {
        self == other || (self, other) == (Self::Changes, Self::Archive)
    }

    /// Returns the log for a successful request.
    pub(super) fn for_action(action: &str) -> Self {
        if LOGIN_ACTIONS.contains(&action) { Self::Logins } else { Self::Changes }
    }

    /// Returns the name of one of this log's files. Names sort by age.
    pub(super) fn file_name(self, number: u64) -> String {
        format!("{self}-{number:010}.jsonl")
    }

    /// Returns the number of a file of this log, or `None` for any other name.
    pub fn file_number(self, name: &str) -> Option<u64> {
        let number = name.strip_prefix(self.as_str())?.strip_prefix('-')?.strip_suffix(".jsonl")?.parse().ok()?;
        (self.file_name(number) == name).then_some(number)
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected changes, logins, denials or archive")]
pub struct InvalidLogName;

impl FromStr for LogName {
    type Err = InvalidLogName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|log| log.as_str() == text).ok_or(InvalidLogName)
    }
}

/// An audit record. `docs/reference/audit-log.md` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Record {
    pub sequence: u64,
    #[serde(serialize_with = "serialize_time", deserialize_with = "deserialize_time")]
    pub time: Timestamp,
    pub datacenter: String,
    pub server: String,
    /// Distinguishes servers that have had the same name. A record in an existing file may lack it.
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    pub node_id: Option<u64>,
    pub log: LogName,
    pub action: String,
    pub target: String,
    pub outcome: String,
    pub actor: ActorEntry,
    /// Whether a party other than an operator can cause this record. It is then not archived.
    #[serde(rename = "Delegated", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_delegated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    #[serde(rename = "RequestID", skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handled_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The command's position in its Raft entry. It is set exactly in the records that every server writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// Whether the operator has skipped the safeguards with `--force`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
    /// The hosts of this datacenter that were dismissed as gone, and whose certificates the change has invalidated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cut_off: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<ChangeEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes_omitted: Option<usize>,
    pub previous: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ActorEntry {
    #[serde(rename = "Type")]
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(rename = "AccessorID", skip_serializing_if = "Option::is_none")]
    pub accessor_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_method: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// The person who signed in, or from whose sign-in the token descends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub person: Option<Creator>,
}

/// One object before and after a change. `None` means that it did not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChangeEntry {
    pub target: String,
    pub old: Option<Value>,
    pub new: Option<Value>,
}

impl From<&Actor> for ActorEntry {
    fn from(actor: &Actor) -> Self {
        let entry = |kind: &str, login: Option<&LoginIdentity>| Self {
            kind: kind.into(),
            auth_method: login.map(|login| login.method.to_string()),
            identity: login.map(|login| login.subject.clone()).filter(|subject| !subject.is_empty()),
            ..Self::default()
        };
        let token = |accessor: &AccessorId, description: &String, login: &Option<LoginIdentity>| Self {
            accessor_id: Some(accessor.to_string()),
            description: Some(description.clone()).filter(|description| !description.is_empty()),
            ..entry("token", login.as_ref())
        };
        let resolved_token = |resolved: &TokenActor| Self {
            namespace: Some(resolved.namespace.to_string()),
            create_index: Some(resolved.created.0),
            ..token(&resolved.accessor, &resolved.description, &resolved.login)
        };

        match actor {
            Actor::Anonymous => entry("anonymous", None),
            Actor::Unknown => entry("unknown", None),
            Actor::Token { accessor, description, login } => token(accessor, description, login),
            Actor::ResolvedToken(resolved) => resolved_token(resolved),
            Actor::PersonToken(resolved, account) => {
                Self { person: Some(creator_entry(account)), ..resolved_token(resolved) }
            }
            Actor::Login(login) => entry("login", Some(login)),
            Actor::PersonLogin(login, account) => {
                Self { person: Some(creator_entry(account)), ..entry("login", Some(login)) }
            }
            Actor::Server(name) => Self { name: Some(name.to_string()), ..entry("server", None) },
            Actor::Agent(name) => Self { name: Some(name.to_string()), ..entry("agent", None) },
            Actor::Datacenter(name) => Self { name: Some(name.to_string()), ..entry("datacenter", None) },
        }
    }
}

impl Record {
    /// Creates the record of a request. The writer fills in the server and the hash chain.
    pub(super) fn for_request(origin: &Origin, outcome: &str, time: Timestamp) -> Self {
        let is_delegated = match &origin.actor {
            Actor::ResolvedToken(token) | Actor::PersonToken(token, _) => !token.is_operator,
            Actor::Anonymous => origin.action != "token.bootstrap",
            _ => false,
        };

        Self {
            time,
            is_delegated,
            log: LogName::for_action(&origin.action),
            action: origin.action.clone(),
            target: origin.target.clone().unwrap_or_default(),
            outcome: outcome.into(),
            actor: (&origin.actor).into(),
            address: origin.address.clone(),
            via: origin.via.clone(),
            request_id: Some(origin.request.to_string()),
            ..Self::default()
        }
    }

    /// Returns the record as a line without its line break, and its hash.
    pub(super) fn seal(&self) -> Result<(String, Digest), serde_json::Error> {
        let mut line = escape_json(&serde_json::to_string(self)?);
        line.pop();
        let hash = Digest::sha256(line.as_bytes());
        Ok((format!("{line}{HASH_KEY}{hash}\"}}"), hash))
    }

    /// Parses a line without checking its hash.
    pub fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line).ok()
    }

    /// Parses a line, and returns it with its hash if that hash is correct.
    pub fn parse_verified(line: &str) -> Option<(Self, Digest)> {
        let (hashed, stated) = line.strip_suffix("\"}")?.rsplit_once(HASH_KEY)?;
        let hash = Digest::sha256(hashed.as_bytes());
        Some((Self::parse(line).filter(|_| hash.to_string() == stated)?, hash))
    }

    /// Describes the updated fields of the target, such as `Halted: false -> true`, if they are few and short.
    pub fn summarize_update(&self) -> Option<String> {
        let change = self.changes.iter().find(|change| change.target == self.target)?;
        let old = change.old.as_ref()?;
        let new = change.new.as_ref()?.as_object()?;

        let updated = new.iter().filter(|(name, value)| old[name] != **value && !DERIVED_FIELDS.contains(&&***name));
        let fields = Vec::from_iter(updated.map(|(name, value)| format!("{name}: {} -> {value}", old[name])));
        Some(fields.join(", ")).filter(|text| (1..=SUMMARY_BYTES_MAX).contains(&text.len()))
    }

    /// Returns the values that identify a committed change in the logs of all servers.
    pub fn change_id(&self) -> Option<(Timestamp, u64, usize, LogName)> {
        let log = if self.log == LogName::Archive { LogName::Changes } else { self.log };
        Some((self.time, self.index?, self.position?, log))
    }
}

/// Parses an RFC 3339 time.
pub fn parse_time(text: &str) -> Option<Timestamp> {
    OffsetDateTime::parse(text, &Rfc3339).ok().map(Timestamp::from_date_time)
}

fn serialize_time<S: Serializer>(time: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(time)
}

fn deserialize_time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
    parse_time(&String::deserialize(deserializer)?).ok_or_else(|| D::Error::custom("expected an RFC 3339 time"))
}
