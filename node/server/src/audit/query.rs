//! Searches the audit log of this server, or of another server in the datacenter.

use std::{fmt, num::NonZeroU32, str::FromStr, time::Duration};

use carrack_authority::{cluster::member::Member, time::Timestamp};
use carrack_base::grpc_client::failure_reason;
use carrack_ports::error_chain::format_chain;
use carrack_proto::server::{ReadAuditLogRequest, ReadAuditLogResponse, cluster_client::ClusterClient};
use tokio::time::timeout;
use tonic::Status;

use super::{
    AuditError,
    record::{LogName, Record},
};
use crate::{context::ServerContext, status::reports::exchange::channel_to};

/// Timeout for reading one page from another server.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// A position in one log of one server. The default is the beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    pub(super) file: u64,
    pub(super) offset: u64,
}

impl Cursor {
    pub const END: Self = Self { file: u64::MAX, offset: u64::MAX };
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.file, self.offset)
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected the Cursor of an earlier response")]
pub struct InvalidCursor;

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse =
            |(file, offset): (&str, &str)| Some(Self { file: file.parse().ok()?, offset: offset.parse().ok()? });
        text.split_once('.').and_then(parse).ok_or(InvalidCursor)
    }
}

/// The conditions that a record must meet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// The actor's accessor ID or its first 8 or more characters, token description, login identity, auth method, name
    /// or type. The person's ID, subject or name also matches.
    pub actor: Option<String>,
    /// An action such as `token.create`, or its first part such as `token`.
    pub action: Option<String>,
    /// Text in the record's target, or in the target of one of its changes.
    pub target: Option<String>,
    pub request_id: Option<String>,
}

impl Filter {
    pub fn matches(&self, record: &Record) -> bool {
        let actor = &record.actor;
        let is_accessor =
            |text: &str| text.len() >= 8 && actor.accessor_id.as_ref().is_some_and(|id| id.starts_with(text));
        let names = [&actor.description, &actor.identity, &actor.auth_method, &actor.name];
        let is_person = |text: &str| {
            let Some(person) = &actor.person else { return false };
            person.id == text || person.subject == text || person.name.to_lowercase() == text.to_lowercase()
        };
        let is_actor = |text: &str| {
            is_accessor(text)
                || is_person(text)
                || names.into_iter().flatten().chain([&actor.kind]).any(|name| name == text)
        };

        let is_action = |action: &str| record.action == action || record.action.split('.').next() == Some(action);
        let mut targets = record.changes.iter().map(|change| &change.target).chain([&record.target]);

        self.since.is_none_or(|since| record.time >= since)
            && self.until.is_none_or(|until| record.time <= until)
            && self.actor.as_deref().is_none_or(is_actor)
            && self.action.as_deref().is_none_or(is_action)
            && self.target.as_deref().is_none_or(|text| targets.any(|target| target.contains(text)))
            && self.request_id.as_ref().is_none_or(|id| record.request_id.as_ref() == Some(id))
    }

    /// Keeps a damaged line, because the reader has to learn that a record may be missing.
    pub(super) fn keeps(&self, line: &str) -> bool {
        *self == Self::default() || Record::parse_verified(line).is_none_or(|(record, _)| self.matches(&record))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Query {
    pub log: LogName,
    pub cursor: Cursor,
    pub filter: Filter,
    /// If set, the search runs backwards from the cursor, and returns at most this many lines.
    pub newest: Option<NonZeroU32>,
}

/// The matching lines in one part of a log. It can be empty although the log has more matches.
#[derive(Clone, Debug)]
pub struct Page {
    pub lines: Vec<String>,
    pub cursor: Cursor,
    pub has_more: bool,
}

/// The reason why a server's audit log cannot be read. In the messages, "it" is that server.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("its audit log is disabled (audit.disabled)")]
    Disabled,
    #[error(transparent)]
    Local(#[from] AuditError),
    #[error("{}", format_chain(.0))]
    Connect(tonic::transport::Error),
    #[error("{}", failure_reason(.0))]
    Request(Status),
    #[error("it did not respond in time")]
    Timeout,
    #[error(transparent)]
    Cursor(#[from] InvalidCursor),
}

/// Reads a page of the audit log of `server`.
pub async fn read(context: &ServerContext, server: &Member, query: Query) -> Result<Page, QueryError> {
    if server.node == context.identity.node {
        return read_local(context, query).await;
    }

    let Filter { since, until, actor, action, target, request_id } = query.filter;
    let request = ReadAuditLogRequest {
        node_id: context.identity.node.0,
        log: query.log.to_string(),
        cursor: Some(query.cursor.to_string()),
        since_ms: since.map(|time| time.0),
        until_ms: until.map(|time| time.0),
        actor,
        action,
        target,
        request_id,
        newest: query.newest.map(NonZeroU32::get),
    };

    let call = async {
        let channel = channel_to(context, server).await.map_err(QueryError::Connect)?;
        ClusterClient::new(channel).read_audit_log(request).await.map_err(QueryError::Request)
    };
    let response = timeout(PEER_TIMEOUT, call).await.map_err(|_| QueryError::Timeout)??;

    let ReadAuditLogResponse { lines, cursor, has_more } = response.into_inner();
    Ok(Page { lines, cursor: cursor.parse()?, has_more })
}

/// Handles the request of another server, which the caller has authenticated.
pub async fn serve_peer(context: &ServerContext, request: ReadAuditLogRequest) -> Result<ReadAuditLogResponse, Status> {
    let ReadAuditLogRequest { log, cursor, since_ms, until_ms, actor, action, target, request_id, newest, .. } =
        request;

    let log = log.parse::<LogName>().map_err(|error| Status::invalid_argument(error.to_string()))?;
    let cursor = cursor.as_deref().map(Cursor::from_str).transpose();
    let cursor = cursor.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let query = Query {
        newest: newest.and_then(NonZeroU32::new),
        log,
        cursor: cursor.unwrap_or_default(),
        filter: Filter {
            since: since_ms.map(Timestamp),
            until: until_ms.map(Timestamp),
            actor,
            action,
            target,
            request_id,
        },
    };

    let Page { lines, cursor, has_more } =
        read_local(context, query).await.map_err(|error| Status::failed_precondition(error.to_string()))?;
    Ok(ReadAuditLogResponse { lines, cursor: cursor.to_string(), has_more })
}

async fn read_local(context: &ServerContext, query: Query) -> Result<Page, QueryError> {
    let audit = context.audit.as_ref().ok_or(QueryError::Disabled)?;
    Ok(audit.read(query).await?)
}
