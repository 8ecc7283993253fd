//! Creates and reads ACME orders and their authorizations (RFC 8555 sections 7.4 and 7.5). An authorization is valid
//! while its DNS name is assigned to the account's service.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    State,
    acme::{AcmeCommand, AcmeCredential, AcmeOrder, REPLACES_BYTES_MAX},
    issuance::Grant,
    service_names::NAMES_MAX,
    spiffe::{Identity, SpiffeId},
    time::{Timestamp, format_go_duration},
    x509::{dns_name::DnsName, leaf_name::leaf_names},
};
use serde::Deserialize;
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    AcmeResponse,
    accounts::authenticate_owner,
    problem::{Problem, ProblemType},
    request::{AccountRequest, AcmeRequest, parse_json},
};
use crate::{
    context::ServerContext,
    service::{parse_uuid, random_uuid},
};

/// The tolerated difference between a client's clock and cluster time, for `notBefore` and `notAfter`.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Identifier {
    #[serde(rename = "type")]
    kind: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OrderFields {
    identifiers: Vec<Identifier>,
    not_before: Option<String>,
    not_after: Option<String>,
    #[serde(default)]
    replaces: Value,
}

pub(super) fn spiffe_id(context: &ServerContext, credential: &AcmeCredential) -> SpiffeId {
    let own = &context.identity;
    SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), credential.service.clone())
}

impl AccountRequest {
    /// Returns one of the account's unexpired orders.
    pub(super) fn order(&self, id: &str) -> Result<&Arc<AcmeOrder>, Problem> {
        let order = parse_uuid(id).and_then(|id| self.applied.state.access().acme().order(id));
        let order = order.filter(|it| it.account == self.account.id && it.expires_at > self.applied.state.now());
        order.ok_or_else(missing_order)
    }

    /// Checks that the names are assigned to the account's service. The error says how to assign one.
    pub(super) fn check_names(&self, context: &ServerContext, names: &BTreeSet<DnsName>) -> Result<(), String> {
        let identity = Identity::Spiffe(spiffe_id(context, &self.credential));
        self.applied.state.issuance().check_names_of(
            self.applied.state.cluster(),
            &identity,
            &Grant::Token(self.credential.id),
            &leaf_names(names),
        )
    }
}

pub(super) fn missing_order() -> Problem {
    Problem::not_found("the account has no such order; an order expires after one hour, so create a new one")
}

fn identifier(name: &DnsName) -> Value {
    json!({ "type": "dns", "value": name.as_str() })
}

pub(super) fn respond(request: &AcmeRequest<'_>, signed: &AccountRequest, order: &AcmeOrder) -> AcmeResponse {
    let (id, url) = (order.id, request.url(&format!("order/{}", order.id)));
    let authorizations = (0..order.names.len()).map(|position| request.url(&format!("authorization/{id}/{position}")));
    let mut body = json!({
        "status": "ready",
        "expires": order.expires_at.floor_to_second().to_string(),
        "identifiers": Vec::from_iter(order.names.iter().map(identifier)),
        "authorizations": Vec::from_iter(authorizations),
        "finalize": format!("{url}/finalize"),
    });
    if order.leaf.is_some() {
        (body["status"], body["certificate"]) = ("valid".into(), request.url(&format!("certificate/{id}")).into());
    } else if let Err(reason) = signed.check_names(request.context, &order.names) {
        (body["status"], body["error"]) = ("invalid".into(), ProblemType::RejectedIdentifier.with(reason).document());
    }
    for (field, value) in [("notAfter", order.not_after.map(|it| it.to_string())), ("replaces", order.replaces.clone())]
    {
        value.into_iter().for_each(|value| body[field] = value.into());
    }
    AcmeResponse { location: Some(url), ..AcmeResponse::json(body) }
}

fn parse_names(identifiers: &[Identifier]) -> Result<BTreeSet<DnsName>, Problem> {
    let parse = |Identifier { kind, value }: &Identifier| match kind.as_str() {
        "dns" => value.to_ascii_lowercase().parse().map_err(|error| ProblemType::RejectedIdentifier.with(error)),
        _ => Err(ProblemType::UnsupportedIdentifier.with("only DNS names can be ordered; remove any IP address")),
    };
    let names = identifiers.iter().map(parse).collect::<Result<BTreeSet<DnsName>, _>>()?;
    let has_valid_count = (1..=NAMES_MAX).contains(&names.len());
    let wrong_count = || ProblemType::Malformed.with(format!("an order must have 1 to {NAMES_MAX} identifiers"));
    has_valid_count.then_some(names).ok_or_else(wrong_count)
}

/// Checks the requested validity period, and returns its end.
fn parse_validity(fields: &OrderFields, state: &State, now: Timestamp) -> Result<Option<Timestamp>, Problem> {
    let parse = |text: &Option<String>| {
        let date = text.as_deref().filter(|text| !text.is_empty()).map(|text| OffsetDateTime::parse(text, &Rfc3339));
        let invalid = |_| ProblemType::Malformed.with("`notBefore` and `notAfter` must be RFC 3339 times");
        Ok::<_, Problem>(
            date.transpose().map_err(invalid)?.map(|date| Timestamp::from_date_time(date).floor_to_second()),
        )
    };
    if parse(&fields.not_before)?.is_some_and(|at| at > now.plus(CLOCK_SKEW) || at < now.minus(2 * CLOCK_SKEW)) {
        return Err(
            ProblemType::Malformed.with("a certificate is valid from the time of its issuance; omit `notBefore`")
        );
    }
    let (not_after, ttl) = (parse(&fields.not_after)?, state.roots().ca_config().config.leaf_ttl);
    if not_after.is_some_and(|at| at <= now || at > now.plus(ttl + CLOCK_SKEW)) {
        let ttl = format_go_duration(ttl);
        let detail =
            format!("`notAfter` must be within the next {ttl} (LeafCertTTL); request a shorter lifetime, or none");
        return Err(ProblemType::Malformed.with(detail));
    }
    Ok(not_after)
}

pub(super) async fn create(request: &AcmeRequest<'_>) -> Result<AcmeResponse, Problem> {
    let signed = request.authenticate().await?;
    let fields: OrderFields = parse_json("payload", &signed.payload)?;
    let (id, names) = (random_uuid(request.context), parse_names(&fields.identifiers)?);
    signed.check_names(request.context, &names).map_err(|reason| ProblemType::RejectedIdentifier.with(reason))?;
    let order = AcmeOrder {
        id,
        account: signed.account.id,
        names,
        not_after: parse_validity(&fields, &signed.applied.state, request.context.now())?,
        replaces: fields.replaces.as_str().filter(|text| text.len() <= REPLACES_BYTES_MAX).map(str::to_owned),
        expires_at: Timestamp::EPOCH,
        leaf: None,
    };
    let applied = request.commit(AcmeCommand::CreateOrder(Box::new(order))).await?;
    Ok(respond(request, &signed, applied.state.access().acme().order(id).ok_or_else(missing_order)?).created())
}

pub(super) async fn read(request: &AcmeRequest<'_>, id: &str) -> Result<AcmeResponse, Problem> {
    let signed = request.authenticate().await?;
    Ok(respond(request, &signed, signed.order(id)?))
}

pub(super) async fn list(request: &AcmeRequest<'_>, account: &str) -> Result<AcmeResponse, Problem> {
    let AccountRequest { applied, account, .. } = authenticate_owner(request, account).await?;
    let orders =
        applied.state.access().acme().orders_of(account.id).filter(|order| order.expires_at > applied.state.now());
    let urls = Vec::from_iter(orders.map(|order| request.url(&format!("order/{}", order.id))));
    Ok(AcmeResponse::json(json!({ "orders": urls })))
}

pub(super) async fn authorization(
    request: &AcmeRequest<'_>,
    id: &str,
    position: &str,
) -> Result<AcmeResponse, Problem> {
    let signed = request.authenticate().await?;
    let order = signed.order(id)?;
    let name = position.parse().ok().and_then(|position| order.names.iter().nth(position));
    let name = name.ok_or_else(|| Problem::not_found("the order has no such authorization"))?;
    if !signed.payload.is_empty() && parse_json::<Value>("payload", &signed.payload)?["status"] == "deactivated" {
        let (service, kind) = (&signed.credential.service, ProblemType::Malformed);
        return Err(kind.with(format!(
            "an authorization cannot be deactivated; an operator can run `carrack service names {service} --remove {name}`"
        )));
    }
    let is_valid = signed.check_names(request.context, &BTreeSet::from([name.clone()])).is_ok();
    Ok(AcmeResponse::json(json!({
        "status": if is_valid { "valid" } else { "revoked" },
        "expires": order.expires_at.floor_to_second().to_string(),
        "identifier": identifier(name),
        "challenges": [],
    })))
}
