//! The search of `GET /v1/carrack/leaves`. It may scan every unexpired certificate, so it allocates nothing per record.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    State,
    id::{KeyId, NodeId, Serial},
    issuance::{Grant, HolderId, IssuanceRecord},
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    time::Timestamp,
};
use carrack_base::identifiers::parse_uuid;
use carrack_http::{error::HttpError, serial_number::serial};
use carrack_server::service::parse_service;
use uuid::Uuid;

use crate::http::request::context::RequestContext;

/// Agents renew a certificate at about half of its lifetime, so by this percentage the renewal is overdue.
const RENEWED_BY_PERCENT: u32 = 75;

#[derive(Clone, Copy, Debug)]
enum Usage {
    InUse,
    /// In use, and past the time by which an agent would have renewed it.
    Expiring,
    /// In use, and held by a client instead of an agent.
    Unrenewed,
}

/// The first hexadecimal digits of an ID, each from 0 to 15.
#[derive(Debug)]
struct HexPrefix(Vec<u32>);

impl HexPrefix {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let digits: Option<Vec<_>> = text
            .chars()
            .filter(|character| !matches!(character, ':' | '-'))
            .map(|character| character.to_digit(16))
            .collect();
        digits.filter(|digits| digits.len() <= 40).map(Self).ok_or("expected up to 40 hexadecimal digits")
    }

    fn matches(&self, id: &[u8]) -> bool {
        let mut digits = id.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(u32::from);
        self.0.iter().all(|expected| digits.next() == Some(*expected))
    }
}

/// The conditions that a certificate must meet. A malformed name or ID matches no certificate.
#[derive(Debug)]
pub(super) struct LeafFilter {
    service: Option<String>,
    namespace: Option<String>,
    /// The only namespace that the caller may list, whatever the other conditions select.
    administered: Option<Name>,
    identity: Option<Identity>,
    node: Option<String>,
    token: Option<Option<Uuid>>,
    issuer: Option<String>,
    root: Option<String>,
    serial: Option<Serial>,
    serial_prefix: Option<HexPrefix>,
    token_prefix: Option<HexPrefix>,
    usage: Option<Usage>,
    /// The sequence number below which the search starts.
    before: u64,
}

impl LeafFilter {
    pub(super) fn read(request: &RequestContext) -> Result<Self, HttpError> {
        let parameters = &request.parameters;
        let text = |name: &str| parameters.text(name).map(str::to_owned);

        let explicit_namespace = parameters.explicit_namespace.as_ref();
        let service_namespace = explicit_namespace.cloned().unwrap_or_else(Name::default_namespace);
        let service = text("service")
            .map(|text| parse_service("service", &text, &service_namespace).map_or(text, |name| name.to_string()));

        let usage = parameters.parsed("usage", |text| match text {
            "in-use" => Ok(Usage::InUse),
            "expiring" => Ok(Usage::Expiring),
            "unrenewed" => Ok(Usage::Unrenewed),
            _ => Err("expected in-use, expiring or unrenewed"),
        })?;
        let before = parameters.parsed("before", |text| text.parse().map_err(|_| "expected a sequence number"))?;

        Ok(Self {
            // A service name that includes its namespace takes precedence.
            namespace: text("namespace")
                .or_else(|| explicit_namespace.filter(|_| service.is_none()).map(Name::to_string)),
            service,
            administered: None,
            identity: parameters.parsed("spiffe-id", str::parse::<SpiffeId>)?.map(Identity::Spiffe),
            node: text("node"),
            token: parameters.text("accessor").map(parse_uuid),
            issuer: text("issuer"),
            root: text("root"),
            serial: parameters.text("serial").map(serial).transpose()?,
            serial_prefix: parameters.parsed("serial-prefix", HexPrefix::parse)?,
            token_prefix: parameters.parsed("accessor-prefix", HexPrefix::parse)?,
            usage,
            before: before.unwrap_or(u64::MAX),
        })
    }

    pub(super) fn confined_to(self, administered: Option<Name>) -> Self {
        Self { administered, ..self }
    }

    /// Returns the matching certificates, newest first.
    pub(super) fn search<'a>(&'a self, state: &'a State, now: Timestamp) -> impl Iterator<Item = &'a IssuanceRecord> {
        let log = state.issuance().log();

        let matches_id =
            |expected: &Option<String>, id: KeyId| expected.as_ref().is_none_or(|expected| *expected == id.to_string());
        let issuers = state
            .issuance()
            .issuers()
            .filter(|issuer| matches_id(&self.issuer, issuer.id) && matches_id(&self.root, issuer.root))
            .map(|issuer| issuer.id);
        let issuers = (self.issuer.is_some() || self.root.is_some()).then(|| BTreeSet::from_iter(issuers));

        let server = state
            .cluster()
            .members()
            .find(|member| Some(member.name.as_str()) == self.node.as_deref())
            .map(|member| member.node);

        self.candidates(state).filter(move |record| {
            record.issuance.not_after >= now
                && issuers.as_ref().is_none_or(|issuers| issuers.contains(&record.issuance.issuer))
                && self.matches_fields(record, server)
                && self.usage.is_none_or(|usage| usage.matches(record, now) && log.is_in_use(record))
        })
    }

    /// Returns the certificates that may match, newest first. A serial number or a service is looked up in an index.
    fn candidates<'a>(&'a self, state: &'a State) -> Box<dyn Iterator<Item = &'a IssuanceRecord> + Send + 'a> {
        let log = state.issuance().log();
        if let Some(serial) = &self.serial {
            return Box::new(log.find(serial).into_iter());
        }

        let service = self.service.as_ref().and_then(|text| Name::parse_service("service", text).ok());
        let Some((service, cluster)) = service.zip(state.cluster().identity()) else {
            return Box::new(log.before(self.before));
        };

        let id = SpiffeId::service(cluster.trust_domain.clone(), cluster.datacenter.clone(), service);
        Box::new(
            log.for_identity(&Arc::new(Identity::Spiffe(id))).rev().skip_while(|record| record.sequence >= self.before),
        )
    }

    /// `server` is the server that the `node` parameter names.
    fn matches_fields(&self, record: &IssuanceRecord, server: Option<NodeId>) -> bool {
        let issuance = &record.issuance;
        let token = if let Grant::Token(accessor) = *issuance.grant { Some(accessor.0) } else { None };
        let service = || service_of(&issuance.identity);
        let is_in_namespace = |namespace: &str| service().is_some_and(|name| name.namespace() == namespace);

        self.serial_prefix.as_ref().is_none_or(|prefix| prefix.matches(&issuance.serial.0))
            && self
                .token_prefix
                .as_ref()
                .is_none_or(|prefix| token.is_some_and(|accessor| prefix.matches(accessor.as_bytes())))
            && self.service.as_deref().is_none_or(|expected| service().is_some_and(|name| name.as_str() == expected))
            && self.namespace.as_deref().is_none_or(is_in_namespace)
            && self.administered.as_ref().map(Name::as_str).is_none_or(is_in_namespace)
            && self.identity.as_ref().is_none_or(|expected| *expected == *issuance.identity)
            && self.token.is_none_or(|expected| expected.is_some() && expected == token)
            && self.node.as_deref().is_none_or(|expected| match &issuance.holder.id {
                HolderId::Agent(node) => node.as_str() == expected,
                HolderId::Server(node) => Some(*node) == server,
                HolderId::Login(_) | HolderId::Pod(_) => false,
            })
    }
}

impl Usage {
    fn matches(self, record: &IssuanceRecord, now: Timestamp) -> bool {
        let issuance = &record.issuance;
        match self {
            Self::InUse => true,
            Self::Expiring => {
                let lifetime = issuance.not_after.since(issuance.not_before);
                now.since(issuance.not_before) * 100 > lifetime * RENEWED_BY_PERCENT
            }
            Self::Unrenewed => matches!(issuance.holder.id, HolderId::Login(_)),
        }
    }
}

fn service_of(identity: &Identity) -> Option<&Name> {
    match identity {
        Identity::Spiffe(id) => match &id.path {
            SpiffePath::Service { service, .. } => Some(service),
            SpiffePath::Agent { .. } | SpiffePath::Server { .. } | SpiffePath::Account { .. } => None,
        },
        Identity::LinkerdDns(_) => None,
    }
}
