//! Creates and reads ACME orders and their authorizations (RFC 8555 sections 7.4 and 7.5). An authorization is valid
//! while its name is assigned to the account's service, unless the client deactivates it.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use carrack_authority::{
    State,
    access::acme::{AcmeCommand, AcmeCredential, AcmeExtension, AcmeOrder, OrderExtension, REPLACES_BYTES_MAX},
    issuance::{
        Grant,
        service_names::{NAMES_MAX, NameOwnershipError},
    },
    spiffe::{Identity, SpiffeId},
    time::{Timestamp, format_go_duration},
    x509::leaf_name::LeafName,
};
use carrack_base::identifiers::parse_uuid;
use serde::Deserialize;
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    AcmeResponse,
    accounts::authenticate_owner,
    problem::{Problem, ProblemType},
    request::{AccountRequest, AcmeRequest, parse_json},
};
use crate::{context::ServerContext, service::random_uuid};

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
        let order =
            order.filter(|order| order.account == self.account.id && order.expires_at > self.applied.state.now());
        order.ok_or_else(missing_order)
    }

    /// Checks that the names are assigned to the account's service. The error says how to assign one.
    pub(super) fn check_names(
        &self,
        context: &ServerContext,
        names: &BTreeSet<LeafName>,
    ) -> Result<(), NameOwnershipError> {
        let identity = Identity::Spiffe(spiffe_id(context, &self.credential));
        self.applied.state.issuance().check_names_of(
            self.applied.state.cluster(),
            &identity,
            &Grant::Token(self.credential.id),
            names,
        )
    }

    /// Checks that all authorizations of an order are valid.
    pub(super) fn check_ready(&self, context: &ServerContext, order: &AcmeOrder) -> Result<(), Problem> {
        let acme = self.applied.state.access().acme();
        if let Some(name) = acme.order_extension(order.id).deactivated.first() {
            let detail = format!("the authorization for {} is deactivated; create a new order", name.describe());
            return Err(ProblemType::Unauthorized.with(detail));
        }

        self.check_names(context, &acme.names_of(order)).map_err(|reason| ProblemType::RejectedIdentifier.with(reason))
    }
}

pub(super) fn missing_order() -> Problem {
    Problem::not_found("the account has no such order; an order expires after one hour, so create a new one")
}

/// Returns the service's common name, if the credential adds it to every certificate.
pub(super) fn included_common_name<'a>(state: &'a State, credential: &AcmeCredential) -> Option<&'a LeafName> {
    let record = state.issuance().named_services().for_service(&credential.service)?;
    record.common_name().filter(|_| state.access().acme().includes_common_name(credential.id))
}

fn identifier(name: &LeafName) -> Value {
    json!({ "type": if name.as_address().is_some() { "ip" } else { "dns" }, "value": name.value() })
}

pub(super) fn respond(request: &AcmeRequest<'_>, signed: &AccountRequest, order: &AcmeOrder) -> AcmeResponse {
    let id = order.id;
    let url = request.url(&format!("order/{}", order.id));
    let names = signed.applied.state.access().acme().names_of(order);
    let authorizations = (0..names.len()).map(|position| request.url(&format!("authorization/{id}/{position}")));
    let mut body = json!({
        "status": "ready",
        "expires": order.expires_at.floor_to_second().to_string(),
        "identifiers": Vec::from_iter(names.iter().map(identifier)),
        "authorizations": Vec::from_iter(authorizations),
        "finalize": format!("{url}/finalize"),
    });

    if order.leaf.is_some() {
        body["status"] = "valid".into();
        body["certificate"] = request.url(&format!("certificate/{id}")).into();
    } else if let Err(problem) = signed.check_ready(request.context, order) {
        body["status"] = "invalid".into();
        body["error"] = problem.document();
    }

    if let Some(not_after) = order.not_after {
        body["notAfter"] = not_after.to_string().into();
    }
    if let Some(replaces) = &order.replaces {
        body["replaces"] = replaces.as_str().into();
    }
    AcmeResponse { location: Some(url), ..AcmeResponse::json(body) }
}

fn parse_names(signed: &AccountRequest, identifiers: &[Identifier]) -> Result<BTreeSet<LeafName>, Problem> {
    let record = signed.applied.state.issuance().named_services().for_service(&signed.credential.service);
    let has_addresses = record.is_some_and(|record| record.names.iter().any(|name| name.as_network().is_some()));

    // On renewal, certbot also orders the common name of its certificate, which need not be a valid DNS name.
    let is_dns_name =
        |text| LeafName::parse_dns(text).is_ok_and(|name| record.is_some_and(|record| record.permits(&name)));
    let common_name = included_common_name(&signed.applied.state, &signed.credential);
    let common_name = common_name.filter(|name| !is_dns_name(name.host()));

    let parse = |Identifier { kind, value }: &Identifier| match kind.as_str() {
        "dns"
            if let Some(name) = common_name
                && name.host().eq_ignore_ascii_case(value) =>
        {
            Ok(name.clone())
        }
        "dns" => LeafName::parse_dns(value).map_err(|error| ProblemType::RejectedIdentifier.with(error)),
        "ip" if has_addresses => {
            value.parse::<IpAddr>().map(LeafName::from).map_err(|error| ProblemType::RejectedIdentifier.with(error))
        }
        _ => Err(ProblemType::UnsupportedIdentifier
            .with("only DNS names can be ordered, and the IP addresses from `carrack service names SERVICE --ip`")),
    };
    let names = identifiers.iter().map(parse).collect::<Result<BTreeSet<_>, _>>()?;

    let has_valid_count = (1..=NAMES_MAX).contains(&names.len());
    let wrong_count = || ProblemType::Malformed.with(format!("an order must have 1 to {NAMES_MAX} identifiers"));
    has_valid_count.then_some(names).ok_or_else(wrong_count)
}

/// Checks the requested validity period, and returns its end.
fn parse_validity(fields: &OrderFields, ttl: Duration, now: Timestamp) -> Result<Option<Timestamp>, Problem> {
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

    let not_after = parse(&fields.not_after)?;
    if not_after.is_some_and(|at| at <= now || at > now.plus(ttl + CLOCK_SKEW)) {
        let ttl = format_go_duration(ttl);
        let detail = format!(
            "`notAfter` must be within the next {ttl} (LeafCertTTL, or the service's limit); request a shorter \
             lifetime, or none"
        );
        return Err(ProblemType::Malformed.with(detail));
    }
    Ok(not_after)
}

pub(super) async fn create(request: &AcmeRequest<'_>) -> Result<AcmeResponse, Problem> {
    let mut signed = request.authenticate().await?;
    let fields: OrderFields = parse_json("payload", &signed.payload)?;
    let mut names = parse_names(&signed, &fields.identifiers)?;
    signed.check_names(request.context, &names).map_err(|reason| ProblemType::RejectedIdentifier.with(reason))?;

    let state = &signed.applied.state;
    let identity = Identity::Spiffe(spiffe_id(request.context, &signed.credential));
    let ttl = state.issuance().leaf_ttl_of(state.roots(), &identity);

    let id = random_uuid(request.context);
    let order = AcmeOrder {
        id,
        account: signed.account.id,
        names: names.iter().filter_map(LeafName::to_dns).collect(),
        not_after: parse_validity(&fields, ttl, request.context.now())?,
        replaces: fields.replaces.as_str().filter(|text| text.len() <= REPLACES_BYTES_MAX).map(str::to_owned),
        expires_at: Timestamp::EPOCH,
        leaf: None,
    };
    signed.applied = request.commit(AcmeCommand::CreateOrder(Box::new(order))).await?;

    names.retain(|name| name.to_dns().is_none());
    if !names.is_empty() {
        let extension = OrderExtension { names, ..OrderExtension::default() };
        signed.applied = request.commit(AcmeCommand::Extend(id, AcmeExtension::Order(extension))).await?;
    }

    Ok(respond(request, &signed, signed.applied.state.access().acme().order(id).ok_or_else(missing_order)?).created())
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
    let acme = signed.applied.state.access().acme();
    let name = position.parse().ok().and_then(|position| acme.names_of(order).into_iter().nth(position));
    let name = name.ok_or_else(|| Problem::not_found("the order has no such authorization"))?;

    let deactivates =
        !signed.payload.is_empty() && parse_json::<Value>("payload", &signed.payload)?["status"] == "deactivated";
    let was_deactivated = acme.order_extension(order.id).deactivated.contains(&name);
    if deactivates && !was_deactivated {
        let extension = OrderExtension { deactivated: [name.clone()].into(), ..OrderExtension::default() };
        request.commit(AcmeCommand::Extend(order.id, AcmeExtension::Order(extension))).await?;
    }

    let status = match signed.check_names(request.context, &[name.clone()].into()) {
        _ if deactivates || was_deactivated => "deactivated",
        Ok(()) => "valid",
        Err(_) => "revoked",
    };
    let mut body = json!({
        "status": status,
        "expires": order.expires_at.floor_to_second().to_string(),
        "identifier": identifier(&name),
        "challenges": [],
    });

    // RFC 8555 section 7.1.4 names a wildcard's authorization after its parent domain.
    if let Some(parent) = name.as_str().strip_prefix("*.") {
        body["identifier"]["value"] = parent.into();
        body["wildcard"] = true.into();
    }
    Ok(AcmeResponse::json(body))
}
