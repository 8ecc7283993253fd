//! Accepts the reports of programs without an agent, and dismisses parties.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    Command, State,
    id::KeyId,
    levels::LOADED_TRUST,
    revocation::crl::subscriber::SubscriberId,
    roots::party::{
        LoadedTrust, PARTIES_PER_COMMAND_MAX, PartyCommand, PartyId, PartyRecord, PartyReport, ProgramToken,
    },
    spiffe::Name,
    text::redacted::Redacted,
    time::Timestamp,
};
use carrack_client::ca::{PartyDismissalRequest, PartyDismissalResponse, ProgramReportRequest};

use super::{ServiceError, Session, compromise::exposure::key_id};
use crate::{agent_feed::party_reports, context::ServerContext};

/// Maximum number of parties that the response to a dismissal names.
const LISTED_MAX: usize = 1000;

/// Accepts the report of a program of `service`, whose certificate expires at `expires_at`.
pub fn report_program(
    server: &ServerContext,
    state: &State,
    service: &Name,
    request: &ProgramReportRequest,
    expires_at: Timestamp,
    token: Option<ProgramToken>,
) -> Result<(), ServiceError> {
    state.cluster().require(LOADED_TRUST)?;
    state.access().check_namespace(service.namespace())?;
    if request.name.is_empty() {
        return Err(ServiceError::Invalid("Name is missing: choose one that identifies the program".into()));
    }
    if expires_at <= server.now() {
        return Err(ServiceError::Invalid("the program's certificate has expired: renew it first".into()));
    }

    let mut trust = LoadedTrust::from_roots(root_ids("LoadedRootIDs", &request.loaded_roots)?);
    trust.trusted_by_any.extend(root_ids("TrustedRootIDs", &request.trusted_roots)?);
    trust.presented = root_ids("PresentedRootIDs", &request.presented_roots)?;

    let id = PartyId::Program(SubscriberId::for_service(service, &request.name));
    let expires_at = limit_expiry(state, &id, expires_at, server.now());
    let report = PartyReport { id, trust: Arc::new(trust), expires_at, token };

    state.roots().check_party_report(state.cluster(), &report)?;
    party_reports::receive(server, report);
    Ok(())
}

fn root_ids(field: &str, ids: &[String]) -> Result<BTreeSet<KeyId>, ServiceError> {
    ids.iter().map(|id| key_id(field, id)).collect()
}

/// Limits an expiry to one `LeafCertTTL` from now. A limited one is extended rarely, because each change is committed.
fn limit_expiry(state: &State, id: &PartyId, reported: Timestamp, now: Timestamp) -> Timestamp {
    let leaf_ttl = state.roots().ca_config().config.leaf_ttl;
    if reported <= now.plus(leaf_ttl) {
        return reported;
    }

    let recorded = state.roots().parties().find(id).map(|party| party.expires_at);
    recorded.filter(|recorded| recorded.since(now) > leaf_ttl / 2).unwrap_or_else(|| now.plus(leaf_ttl))
}

/// Stops awaiting and reporting parties of this datacenter until they reconnect.
pub async fn dismiss(
    session: &dyn Session,
    request: PartyDismissalRequest,
) -> Result<PartyDismissalResponse, ServiceError> {
    let view = session.committed_view().await?;
    view.state().cluster().require(LOADED_TRUST)?;

    let parties = Vec::from_iter(select(view.state(), &request, session.now())?);
    if !request.plan {
        for batch in parties.chunks(PARTIES_PER_COMMAND_MAX) {
            let proposed = session.propose(Command::Party(PartyCommand::Dismiss(batch.to_vec()))).await?;
            // The next `status` from this server must reflect the dismissal.
            session.latest_state_after(proposed.index).await;
        }
    }

    Ok(PartyDismissalResponse {
        dismissed: !request.plan,
        party_count: parties.len() as u64,
        parties: parties.iter().take(LISTED_MAX).map(PartyId::to_string).collect(),
    })
}

fn select(state: &State, request: &PartyDismissalRequest, now: Timestamp) -> Result<BTreeSet<PartyId>, ServiceError> {
    match (request.parties.len(), request.disconnected_for.get()) {
        (1..=PARTIES_PER_COMMAND_MAX, None) => request.parties.iter().map(|text| find_party(state, text)).collect(),
        (0, Some(minimum)) => {
            let is_selected = |party: &&PartyRecord| {
                matches!(party.id, PartyId::Agent(_) | PartyId::Program(_))
                    && !party.is_dismissed
                    && party.disconnected_for(now).is_some_and(|duration| duration >= minimum)
            };
            Ok(state.roots().parties().all().filter(is_selected).map(|party| party.id.clone()).collect())
        }
        _ => Err(ServiceError::Invalid(format!(
            "set either Parties, with up to {PARTIES_PER_COMMAND_MAX} IDs, or DisconnectedFor"
        ))),
    }
}

fn find_party(state: &State, text: &str) -> Result<PartyId, ServiceError> {
    let redacted = Redacted::new(text);
    let id = text.parse().map_err(|error| ServiceError::Invalid(format!("`{redacted}` is not a party ID: {error}")))?;

    match &id {
        PartyId::Server(_) => Err(ServiceError::Invalid(
            "a server cannot be dismissed; if it is lost, remove it with `carrack members remove`".into(),
        )),
        PartyId::Datacenter(name) if state.federation().datacenter(name).is_some() => {
            Err(ServiceError::Invalid(format!(
                "datacenter {name} belongs to the federation, so it cannot be dismissed; if it is lost, see `carrack \
                 federation remove` and `carrack federation promote`"
            )))
        }
        PartyId::Program(subscriber) if state.revocation().crls().subscribers().find(subscriber).is_some() => Ok(id),
        _ if state.roots().parties().find(&id).is_some() => Ok(id),
        _ => Err(ServiceError::NotFound(format!(
            "this datacenter has no party `{redacted}`; `carrack ca status` in the party's datacenter shows its ID"
        ))),
    }
}
