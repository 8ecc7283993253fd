//! Accepts the reports of programs without an agent, and dismisses parties.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{
    Command, State,
    id::{KeyId, Serial},
    issuance::{Grant, HolderId, IssuanceRecord},
    revocation::crl::subscriber::SubscriberId,
    roots::party::{
        GONE_PROGRAM_LEAVES_MAX, GoneParty, LoadedTrust, PARTIES_PER_COMMAND_MAX, PartyCommand, PartyId, PartyRecord,
        PartyReport, ProgramToken, REPORTED_ISSUERS_MAX,
    },
    spiffe::{Identity, Name, SpiffeId},
    text::redacted::Redacted,
    time::Timestamp,
};
use carrack_base::crl_subscriptions::escape_name;
use carrack_client::ca::{PartyDismissalRequest, PartyDismissalResponse, ProgramReportRequest};

use super::{
    ServiceError, Session,
    client_hosts::{complete_program_id, identify_program},
    compromise::exposure::key_id,
};
use crate::{agent_feed::party_reports, context::ServerContext};

/// Maximum number of parties that the response to a dismissal names.
const LISTED_MAX: usize = 1000;
/// Maximum number of disconnected parties whose certificates are searched for one status.
const SEARCHED_MAX: usize = 256;

/// Accepts the report of a program of `service`, whose certificate expires at `expires_at`.
pub async fn report_program(
    server: &ServerContext,
    state: &State,
    service: &Name,
    request: &ProgramReportRequest,
    expires_at: Timestamp,
    token: Option<ProgramToken>,
) -> Result<(), ServiceError> {
    state.access().check_namespace(service.namespace())?;
    if request.name.is_empty() {
        return Err(ServiceError::Invalid("Name is missing: choose one that identifies the program".into()));
    }
    if expires_at <= server.now() {
        return Err(ServiceError::Invalid("the program's certificate has expired: renew it first".into()));
    }

    let mut trust = LoadedTrust::from_roots(key_ids("LoadedRootIDs", &request.loaded_roots)?);
    trust.trusted_by_any.extend(key_ids("TrustedRootIDs", &request.trusted_roots)?);
    trust.presented = key_ids("PresentedRootIDs", &request.presented_roots)?;

    let presented_issuers = key_ids("PresentedIssuerIDs", &request.presented_issuers)?;
    if presented_issuers.len() > REPORTED_ISSUERS_MAX {
        return Err(ServiceError::Invalid(format!("PresentedIssuerIDs has more than {REPORTED_ISSUERS_MAX} entries")));
    }

    let id = PartyId::Program(identify_program(server, service, &request.name, request.host.as_ref()).await?);
    let expires_at = limit_expiry(state, &id, expires_at, server.now());
    let report = PartyReport { id, trust: Arc::new(trust), expires_at, token };

    state.roots().check_party_report(state.cluster(), &report)?;
    party_reports::receive(server, report, presented_issuers);
    Ok(())
}

fn key_ids(field: &str, ids: &[String]) -> Result<BTreeSet<KeyId>, ServiceError> {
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

    let parties = Vec::from_iter(select(view.state(), &request, session.now())?);
    if request.gone {
        return dismiss_gone(session, view.state(), &parties, &request).await;
    }

    if !request.plan {
        for batch in parties.chunks(PARTIES_PER_COMMAND_MAX) {
            let proposed = session.propose(Command::Party(PartyCommand::Dismiss(batch.to_vec()))).await?;
            // The next `status` from this server must reflect the dismissal.
            session.latest_state_after(proposed.index).await;
        }
    }

    Ok(describe_dismissal(&parties, request.plan))
}

fn describe_dismissal(parties: &[PartyId], is_plan: bool) -> PartyDismissalResponse {
    PartyDismissalResponse {
        dismissed: !is_plan,
        party_count: parties.len() as u64,
        parties: parties.iter().take(LISTED_MAX).map(PartyId::to_string).collect(),
        gone_certificates: None,
    }
}

/// Dismisses parties whose hosts are destroyed, and stops counting their certificates as in use.
async fn dismiss_gone(
    session: &dyn Session,
    state: &State,
    parties: &[PartyId],
    request: &PartyDismissalRequest,
) -> Result<PartyDismissalResponse, ServiceError> {
    // An absent host's programs may still run, so the operator must name each host.
    if request.parties.is_empty() {
        return Err(ServiceError::Invalid("Gone requires Parties: name each host that is destroyed".into()));
    }

    let mut gone = Vec::new();
    let mut certificate_count = 0;

    for id in parties {
        state.check_may_be_gone(id)?;

        let leaves = leaves_in_use(state, id);
        certificate_count += leaves.len() as u64;

        let listed = if matches!(id, PartyId::Program(_)) { GONE_PROGRAM_LEAVES_MAX } else { 0 };
        let serials = leaves.iter().take(listed).map(|record| record.issuance.serial);
        gone.push(GoneParty { id: id.clone(), leaves: serials.collect() });
    }

    if !request.plan {
        let proposed = session.propose(Command::Party(PartyCommand::DismissGone(gone))).await?;
        session.latest_state_after(proposed.index).await;
    }
    Ok(PartyDismissalResponse {
        gone_certificates: Some(certificate_count),
        ..describe_dismissal(parties, request.plan)
    })
}

/// Returns the certificates that count as in use on behalf of an agent or a program.
fn leaves_in_use<'a>(state: &'a State, id: &PartyId) -> Vec<&'a IssuanceRecord> {
    let log = state.issuance().log();

    let mut leaves = match id {
        PartyId::Agent(name) => log.current_of_agent(name).collect(),
        PartyId::Program(program) => leaves_of_program(state, program),
        PartyId::Server(_) | PartyId::Datacenter(_) => Vec::new(),
    };
    leaves.retain(|record| log.is_in_use(record));
    leaves
}

/// Returns the certificates in use of the disconnected agents and programs, each with its party.
pub(crate) fn leaves_of_disconnected(state: &State) -> impl Iterator<Item = (&PartyId, &IssuanceRecord)> {
    let parties = state.roots().parties();
    let disconnected = parties.all().filter(|party| party.disconnected_for(state.now()).is_some());
    let hosts = disconnected.map(|party| &party.id).filter(|id| id.is_workload_host() && !parties.is_gone(id));

    hosts.take(SEARCHED_MAX).flat_map(|id| leaves_in_use(state, id).into_iter().map(move |record| (id, record)))
}

/// Maps the serial number of each certificate of a disconnected party to that party. The search is expensive, so the
/// result is empty outside an incident.
pub(crate) fn disconnected_holders(state: &State) -> BTreeMap<Serial, &PartyId> {
    if state.exposed_roots().is_empty() {
        return BTreeMap::new();
    }
    leaves_of_disconnected(state).map(|(id, record)| (record.issuance.serial, id)).collect()
}

/// The issuance log does not name a program without an agent. Its default slot has the same host and directory as its
/// ID. With another slot, its token and its certificate's expiry identify it, unless another instance shares both.
fn leaves_of_program<'a>(state: &'a State, id: &SubscriberId) -> Vec<&'a IssuanceRecord> {
    let Some((own, service)) = state.cluster().identity().zip(id.service()) else { return Vec::new() };
    let identity = SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service.clone());

    let of_service = state.issuance().log().for_identity(&Arc::new(Identity::Spiffe(identity)));
    let without_agent = of_service.filter(|record| matches!(record.issuance.holder.id, HolderId::Login(_)));
    let candidates: Vec<&IssuanceRecord> = without_agent.collect();

    let has_own_slot = |record: &&IssuanceRecord| {
        let Some((host, directory)) = record.issuance.holder.slot.split_once(':') else { return false };
        SubscriberId::for_service(&service, &escape_name(&format!("{host}/files:{directory}"))) == *id
    };
    let in_own_slot: Vec<_> = candidates.iter().copied().filter(has_own_slot).collect();
    if !in_own_slot.is_empty() {
        return in_own_slot;
    }

    let Some(party) = state.roots().parties().find(&PartyId::Program(id.clone())) else { return Vec::new() };
    let Some(token) = party.token else { return Vec::new() };

    let mut matching = candidates;
    matching.retain(|record| {
        *record.issuance.grant == Grant::Token(token.accessor) && record.issuance.not_after == party.expires_at
    });
    if matching.len() == 1 { matching } else { Vec::new() }
}

fn select(state: &State, request: &PartyDismissalRequest, now: Timestamp) -> Result<BTreeSet<PartyId>, ServiceError> {
    match (request.parties.len(), request.disconnected_for.get()) {
        (1..=PARTIES_PER_COMMAND_MAX, None) => {
            let find = if request.gone { find_host } else { find_party };
            request.parties.iter().map(|text| find(state, text)).collect()
        }
        (0, Some(minimum)) => {
            let is_selected = |party: &&PartyRecord| {
                party.id.is_workload_host()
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

/// Like [`find_party`], but also finds a removed agent by its certificates, and the agent of a CRL subscriber.
fn find_host(state: &State, text: &str) -> Result<PartyId, ServiceError> {
    let host = match text.parse() {
        Ok(PartyId::Program(subscriber)) => PartyId::for_subscriber(&subscriber),
        Ok(id) => id,
        Err(_) => return find_party(state, text),
    };

    if let PartyId::Agent(name) = &host
        && state.issuance().log().current_of_agent(name).next().is_some()
    {
        return Ok(host);
    }
    find_party(state, &host.to_string())
}

fn find_party(state: &State, text: &str) -> Result<PartyId, ServiceError> {
    let redacted = Redacted::new(text);
    let parsed =
        text.parse().map_err(|error| ServiceError::Invalid(format!("`{redacted}` is not a party ID: {error}")));
    let id = match parsed? {
        PartyId::Program(program) => PartyId::Program(complete_program_id(state, program)?),
        other => other,
    };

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
            "this datacenter has no party `{redacted}`; `carrack status` shows the ID of each party that is behind, \
             and `--dc` selects another datacenter"
        ))),
    }
}
