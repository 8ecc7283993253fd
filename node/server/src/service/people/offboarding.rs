//! Offboards a person: finds them in every datacenter, commits the offboarding in the primary, and waits until each
//! datacenter has deleted their credentials and revoked their certificates.

use std::{collections::BTreeMap, time::Duration};

use axum::{body::Bytes, http::Method};
use carrack_authority::{
    State,
    access::people::{PersonCommand, PersonId},
    federation::Table,
    id::Digest,
    spiffe::Name,
    text::{error_text::counted, redacted::Redacted},
    time::Timestamp,
};
use carrack_client::{
    acl::{CredentialType, Offboarding, OffboardingRequest, PeopleSearch, PersonEntry},
    ca::UnreachedDatacenter,
    endpoints::SEARCH_PEOPLE,
};
use carrack_http::forwarding::message::{AttestedCaller, ForwardedRequest};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::{Detail, PEOPLE_MAX, search};
use crate::{
    federation::forwarding::WanForwardError,
    service::{ServiceError, Session, leaf_revocation::unsearchable_datacenters},
    status::reports::shorten,
};

// A forwarded request times out after 40 s. Two searches, the confirmation and one late response must fit in that time.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Deletes the credentials that descend from a person's sign-ins, and revokes their certificates.
///
/// An unreachable datacenter does not delay the others. It applies the offboarding when it reconnects.
pub async fn offboard(session: &dyn Session, request: OffboardingRequest) -> Result<Offboarding, ServiceError> {
    let view = session.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("a person's access")?;

    let caller = view.accessor.and_then(|accessor| state.access().acl().token(accessor, Timestamp::EPOCH));
    let caller = caller.ok_or_else(|| ServiceError::PermissionDenied("an offboarding needs a token".into()))?;
    let mut federation = Federation::new(session, state, caller.secret);

    let candidates = federation.search(&request.name, Detail::Counts).await?;
    let id = select_person(&request.name, candidates, &federation.unreached)?;
    if state.access().people().creator(caller.as_ref().into()).is_some_and(|creator| creator.person == id) {
        return Err(ServiceError::Invalid(
            "the request's own token descends from this person, so the offboarding would delete it; sign in as another \
             person, or use a token that this person did not create"
                .into(),
        ));
    }

    // Another datacenter may know the person only under another name.
    let results = federation.search(&id.to_string(), Detail::Credentials).await?;
    let tokens_without_creator = results.iter().filter_map(|result| result.tokens_without_creator).sum();
    let lost_records = results.iter().filter_map(|result| result.lost_records.as_deref().map(shorten)).collect();
    let person = merge(results.into_iter().flat_map(|result| result.people));

    if !request.plan {
        let proposed = session.propose(PersonCommand::Offboard(id).into()).await?;
        session.latest_state_after(proposed.index).await;
        federation.await_confirmations(id).await;
    }

    let mut unreached_datacenters = federation.unreached;
    unreached_datacenters.extend(unsearchable_datacenters(state));
    Ok(Offboarding {
        offboarded: !request.plan,
        complete: unreached_datacenters.is_empty(),
        person,
        tokens_without_creator,
        lost_records,
        unreached_datacenters,
    })
}

fn select_person(
    name: &str,
    results: Vec<PeopleSearch>,
    unreached: &[UnreachedDatacenter],
) -> Result<PersonId, ServiceError> {
    let mut candidates = BTreeMap::new();
    for person in results.into_iter().flat_map(|result| result.people) {
        if let Ok(id) = person.account.id.parse::<PersonId>() {
            candidates.entry(id).or_insert(person);
        }
    }

    let name = Redacted::new(name);
    if candidates.len() > 1 {
        let lines = Vec::from_iter(candidates.values().take(PEOPLE_MAX).map(describe_candidate));
        return Err(ServiceError::Conflict(format!(
            "nothing was changed, because several people have used the name `{name}`; pass one of these IDs instead:\n{}",
            lines.join("\n")
        )));
    }

    if let Some((id, _)) = candidates.pop_first() {
        return Ok(id);
    }

    if !unreached.is_empty() {
        let failures = Vec::from_iter(unreached.iter().map(|other| format!("{}: {}", other.name, other.reason)));
        return Err(ServiceError::NotFound(format!(
            "nothing was changed: the reachable datacenters know no person with the name `{name}`, and these were not \
             searched:\n{}",
            failures.join("\n")
        )));
    }
    Err(ServiceError::NotFound(format!(
        "nothing was changed, because no known person has used the name `{name}`; try another name or the provider's \
         `sub` claim. A person whose last sign-in was before carrack recorded creators is not known: `carrack audit \
         list --actor NAME` shows the tokens that they created"
    )))
}

fn describe_candidate(person: &PersonEntry) -> String {
    let account = &person.account;
    let names = Vec::from_iter([&account.name].into_iter().chain(person.other_names.iter().rev()).map(String::as_str));
    let status = if person.offboarded_at.is_some() && person.token_count == 0 { ", offboarded" } else { "" };

    shorten(&format!(
        "{}  last sign-in {}{status}, subject `{}` at {}, named `{}`",
        account.id,
        person.last_sign_in,
        account.subject,
        account.issuer,
        names.join("`, `")
    ))
}

/// Combines the entries that the datacenters have of one person. The primary's entry comes first.
fn merge(entries: impl Iterator<Item = PersonEntry>) -> PersonEntry {
    let mut merged: Option<PersonEntry> = None;

    for entry in entries {
        let Some(merged) = &mut merged else {
            merged = Some(entry);
            continue;
        };

        merged.last_sign_in = merged.last_sign_in.clone().max(entry.last_sign_in);
        merged.certificate_count += entry.certificate_count;
        merged.serial_numbers.extend(entry.serial_numbers);
        merged.is_truncated |= entry.is_truncated;

        for name in entry.other_names.into_iter().chain([entry.account.name]) {
            if name != merged.account.name && !merged.other_names.contains(&name) {
                merged.other_names.push(name);
            }
        }

        for credential in entry.credentials {
            let same = merged
                .credentials
                .iter_mut()
                .find(|known| known.accessor_id == credential.accessor_id && known.datacenter == credential.datacenter);

            // A global token has certificates in several datacenters.
            if let Some(known) = same {
                known.used_by.extend(credential.used_by);
                known.certificate_count += credential.certificate_count;
                continue;
            }

            let is_local_token = credential.datacenter.is_some() && credential.kind != CredentialType::Deleted;
            merged.token_count += u64::from(is_local_token);
            merged.credentials.push(credential);
        }
    }
    merged.unwrap_or_default()
}

/// The reason why a datacenter was not searched, or has not confirmed an offboarding.
#[derive(Debug, thiserror::Error)]
enum DatacenterError {
    #[error(transparent)]
    Local(#[from] ServiceError),
    #[error(transparent)]
    Unreachable(#[from] WanForwardError),
    #[error("it must accept your token, but responded with status {status}: {text}")]
    Refused { status: u16, text: String },
    #[error("its response is invalid: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error(
        "the person still has {} and {} there; check that the account is disabled at the provider, and that `carrack \
         status` reports no problem in that datacenter",
        counted(*tokens, "credential"),
        counted(*certificates, "certificate")
    )]
    Unfinished { tokens: u64, certificates: u64 },
}

/// Searches the primary and its secondaries on behalf of one caller.
struct Federation<'a> {
    session: &'a dyn Session,
    /// The digest of the caller's token. A secondary checks it, and never learns the secret.
    caller: Digest,
    /// The secondaries that have responded to every request so far.
    secondaries: Vec<Name>,
    unreached: Vec<UnreachedDatacenter>,
}

impl<'a> Federation<'a> {
    fn new(session: &'a dyn Session, state: &State, caller: Digest) -> Self {
        let secondaries = state.federation().datacenters().map(|secondary| secondary.name.clone()).collect();
        Self { session, caller, secondaries, unreached: Vec::new() }
    }

    /// Returns the primary's result, followed by those of the secondaries that have responded.
    async fn search(&mut self, name: &str, detail: Detail) -> Result<Vec<PeopleSearch>, ServiceError> {
        let mut results = vec![self.search_primary(name, detail)?];

        let secondaries = std::mem::take(&mut self.secondaries);
        let searches = secondaries.iter().map(|secondary| self.search_secondary(secondary, name, detail));
        let responses = join_all(searches).await;

        for (secondary, response) in secondaries.into_iter().zip(responses) {
            match response {
                Ok(result) => {
                    results.push(result);
                    self.secondaries.push(secondary);
                }
                Err(error) => self.add_unreached(&secondary, &error),
            }
        }
        Ok(results)
    }

    fn add_unreached(&mut self, datacenter: &Name, error: &DatacenterError) {
        self.unreached.push(UnreachedDatacenter { name: datacenter.to_string(), reason: error.to_string() });
    }

    fn search_primary(&self, name: &str, detail: Detail) -> Result<PeopleSearch, ServiceError> {
        search(&self.session.server().replica.state().state, self.session.now(), name, detail)
    }

    async fn search_secondary(
        &self,
        secondary: &Name,
        name: &str,
        detail: Detail,
    ) -> Result<PeopleSearch, DatacenterError> {
        let query = SEARCH_PEOPLE.request().query("dc", secondary).query("name", name.trim());
        let request = ForwardedRequest {
            method: Method::GET,
            path_and_query: query.flag("summary", detail == Detail::Counts).target(),
            headers: Vec::new(),
            body: Bytes::new(),
            caller: Some(AttestedCaller::TokenDigest(self.caller)),
        };

        let forwarder = &self.session.server().federation.forwarder;
        let response = forwarder.call(secondary.as_str(), request, SEARCH_TIMEOUT).await?;

        if response.status.is_success() {
            return Ok(serde_json::from_slice(&response.body)?);
        }

        let text = shorten(String::from_utf8_lossy(&response.body).trim());
        Err(DatacenterError::Refused { status: response.status.as_u16(), text })
    }

    /// Waits until nothing of the person's access is left, and reports each datacenter in which something is.
    async fn await_confirmations(&mut self, id: PersonId) {
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        let own = &self.session.server().identity.datacenter;

        let datacenters = Vec::from_iter(self.secondaries.iter().chain([own]).cloned());
        let outcomes = join_all(datacenters.iter().map(|name| self.await_removal(name, id, deadline))).await;

        // Only now does the primary have the revocations of every datacenter, which all the others must enforce.
        let revision = self.session.server().replica.state().state.revisions().table_revision(Table::Revocations);
        let forwarder = &self.session.server().federation.forwarder;
        let replications = datacenters.iter().zip(outcomes).map(|(name, outcome)| async move {
            outcome?;
            if name == own {
                return Ok(());
            }

            let replicated = forwarder.await_replication(name.as_str(), Table::Revocations, revision, SEARCH_TIMEOUT);
            replicated.await.map_err(DatacenterError::from)
        });

        for (name, outcome) in datacenters.iter().zip(join_all(replications).await) {
            if let Err(error) = outcome {
                self.add_unreached(name, &error);
            }
        }
    }

    async fn await_removal(&self, datacenter: &Name, id: PersonId, deadline: Instant) -> Result<(), DatacenterError> {
        loop {
            let result = if *datacenter == self.session.server().identity.datacenter {
                self.search_primary(&id.to_string(), Detail::Counts).map_err(DatacenterError::from)
            } else {
                self.search_secondary(datacenter, &id.to_string(), Detail::Counts).await
            };

            let outcome = result.and_then(|result| check_nothing_is_left(&result));
            if outcome.is_ok() || Instant::now() >= deadline {
                return outcome;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn check_nothing_is_left(result: &PeopleSearch) -> Result<(), DatacenterError> {
    let Some(person) = result.people.first() else { return Ok(()) };
    if person.token_count == 0 && person.certificate_count == 0 {
        return Ok(());
    }

    Err(DatacenterError::Unfinished { tokens: person.token_count, certificates: person.certificate_count })
}
