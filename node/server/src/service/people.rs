//! Finds people in one datacenter, and describes the credentials that descend from their sign-ins.

pub mod offboarding;

use std::collections::BTreeSet;

use carrack_authority::{
    Command, State,
    access::{
        acl::{AccessorId, Token},
        people::{CLAIM_BYTES_MAX, CredentialId, DerivedCredential, OidcAccount, Person, PersonCommand, PersonId},
    },
    issuance::{Grant, IssuanceRecord},
    recovery::takeover::LostServers,
    spiffe::{Identity, SpiffeId, SpiffePath},
    state::UnusedToken,
    time::Timestamp,
};
use carrack_client::acl::{Creator, CredentialType, PeopleSearch, PersonCredential, PersonEntry};

use super::{ServiceError, acl::entries::granted_names};

/// Maximum number of people in the result of a search.
const PEOPLE_MAX: usize = 20;
/// Maximum number of one person's credentials that a datacenter lists.
const CREDENTIALS_MAX: usize = 1000;
/// Maximum number of one person's certificates that a datacenter lists.
const SERIALS_MAX: usize = 1000;
/// Maximum number of services, and of grants, that a datacenter lists for one credential.
const NAMES_MAX: usize = 32;

/// How much a search says about each person.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    Counts,
    Credentials,
}

pub fn creator_entry(account: &OidcAccount) -> Creator {
    let OidcAccount { issuer, subject, name } = account.clone();
    Creator { id: account.id().to_string(), name, issuer, subject }
}

/// Returns the person from whom a token descends.
pub fn creator_of(token: &Token, state: &State) -> Option<Creator> {
    state.access().people().creator_of(token).map(|person| creator_entry(&person.account))
}

/// Converts a command that creates a credential, so that the credential inherits the creator of the `caller`'s token.
pub fn with_inherited_creator(command: Command, caller: &Token, state: &State) -> Command {
    if state.access().people().creator_of(caller).is_none() {
        return command;
    }

    match DerivedCredential::from_command(&command) {
        Some(credential) => PersonCommand::Derive { parent: caller.accessor, credential }.into(),
        None => command,
    }
}

/// Finds the people who have `name` as their ID, their subject or one of their names.
pub fn search(state: &State, now: Timestamp, name: &str, detail: Detail) -> Result<PeopleSearch, ServiceError> {
    let name = name.trim();
    if name.is_empty() || name.len() > CLAIM_BYTES_MAX {
        return Err(ServiceError::Invalid(format!(
            "the person's name must have 1 to {CLAIM_BYTES_MAX} bytes; if you used a shell variable, check that it is set"
        )));
    }

    // A person can choose some names freely. An ID must therefore never match a name.
    let people = state.access().people();
    let found: Vec<_> = match name.to_ascii_lowercase().parse::<PersonId>() {
        Ok(id) => people.find(id).into_iter().collect(),
        Err(_) => people.all().filter(|person| person.has_name(name)).take(PEOPLE_MAX).collect(),
    };

    Ok(PeopleSearch {
        people: found.into_iter().map(|person| person_entry(state, now, person, detail)).collect(),
        tokens_without_creator: (detail == Detail::Credentials).then(|| count_tokens_without_creator(state)),
        lost_records: describe_lost_records(state, now),
    })
}

/// A recovery loses the end of the issuance log, and a promotion loses the whole log of the lost primary.
fn describe_lost_records(state: &State, now: Timestamp) -> Option<String> {
    let promotion = state.recovery().takeover().filter(|takeover| match &takeover.lost {
        LostServers::Primary(name, _) => state.federation().datacenter(name).is_none(),
        LostServers::Own(_) => false,
    });
    let rolled_back_at = state.recovery().rollback().map(|rollback| rollback.at);
    let lost_at = rolled_back_at.max(promotion.map(|takeover| takeover.at))?;

    let last_expiry = lost_at.plus(state.roots().ca_config().config.leaf_ttl);
    if last_expiry < now {
        return None;
    }

    Some(format!(
        "{} was recovered or promoted at {}. Certificates whose records were lost then cannot be found, and may be valid \
         until {}. To reject them earlier, follow docs/runbooks/retire-lost-servers.md",
        state.cluster().identity()?.datacenter,
        lost_at.floor_to_second(),
        last_expiry.floor_to_second(),
    ))
}

fn count_tokens_without_creator(state: &State) -> u64 {
    let is_primary = state.cluster().primary().is_none();
    let owned = state.access().acl().tokens().filter(|token| token.is_local || is_primary);

    let created = owned.filter(|token| token.auth_method.is_none() && !token.accessor.is_reserved());
    created.filter(|token| state.access().people().creator_of(&***token).is_none()).count() as u64
}

fn person_entry(state: &State, now: Timestamp, person: &Person, detail: Detail) -> PersonEntry {
    let id = person.account.id();
    let mut entry = PersonEntry {
        account: creator_entry(&person.account),
        other_names: person.other_names.clone(),
        last_sign_in: person.last_sign_in.floor_to_second().to_string(),
        offboarded_at: state.revocation().tombstones().offboarded_at(id).map(|time| time.to_string()),
        ..PersonEntry::default()
    };

    for (credential, _) in state.access().people().credentials_of(id) {
        let token = state.access().token_of(credential).map(|token| &**token);
        let valid_token = token.filter(|token| token.expires_at.is_none_or(|expiry| expiry > now));
        let leaves = accepted_leaves(state, now, credential.accessor);

        entry.token_count += u64::from(valid_token.is_some());
        entry.certificate_count += leaves.len() as u64;
        if detail == Detail::Credentials && (valid_token.is_some() || !leaves.is_empty()) {
            entry.credentials.push(credential_entry(state, credential, valid_token, &leaves));

            let room = SERIALS_MAX - entry.serial_numbers.len();
            entry.serial_numbers.extend(leaves.iter().take(room).map(|record| record.issuance.serial.to_string()));
        }
    }

    for token in state.unused_tokens_of(id) {
        entry.token_count += 1;
        if detail == Detail::Credentials {
            entry.credentials.push(one_time_token_entry(state, &token));
        }
    }

    entry.credentials.sort_by_key(|credential| credential.used_by.is_empty());
    entry.is_truncated = entry.credentials.len() > CREDENTIALS_MAX;
    entry.credentials.truncate(CREDENTIALS_MAX);
    entry
}

/// Returns a token's unexpired certificates, except those whose revocation the primary has.
fn accepted_leaves(state: &State, now: Timestamp, accessor: AccessorId) -> Vec<&IssuanceRecord> {
    let revocation = state.revocation();
    let is_revoked = |record: &IssuanceRecord| {
        let serial = &record.issuance.serial;
        revocation.revoked_leaves().find_by_serial(serial).is_some() && !revocation.is_unforwarded(serial)
    };

    let records = state.issuance().log().for_grant(&Grant::Token(accessor));
    records.filter(|record| record.issuance.not_after >= now && !is_revoked(record)).collect()
}

fn credential_entry(
    state: &State,
    credential: CredentialId,
    token: Option<&Token>,
    leaves: &[&IssuanceRecord],
) -> PersonCredential {
    let in_use = leaves.iter().filter(|record| state.issuance().log().is_in_use(record));
    let services = BTreeSet::from_iter(in_use.map(|record| &*record.issuance.identity));
    let own_datacenter = state.cluster().identity().map(|own| own.datacenter.to_string());

    let entry = PersonCredential {
        accessor_id: credential.accessor.to_string(),
        datacenter: own_datacenter.filter(|_| credential.is_local),
        used_by: services.into_iter().take(NAMES_MAX).map(service_name).collect(),
        certificate_count: leaves.len() as u64,
        ..PersonCredential::default()
    };
    let Some(token) = token else { return entry };

    let kind = if token.auth_method.is_some() {
        CredentialType::SignIn
    } else if state.access().acme().credential(token.accessor).is_some() {
        CredentialType::Acme
    } else {
        CredentialType::Token
    };
    PersonCredential {
        kind,
        namespace: state.access().namespace_of(token).to_string(),
        description: token.description.clone(),
        grants: granted_names(token, state).into_iter().take(NAMES_MAX).collect(),
        ..entry
    }
}

fn one_time_token_entry(state: &State, token: &UnusedToken) -> PersonCredential {
    PersonCredential {
        accessor_id: token.id(),
        kind: CredentialType::OneTime,
        datacenter: state.cluster().identity().map(|own| own.datacenter.to_string()),
        description: format!("{} token for {}", token.joiner.token_kind(), token.name),
        ..PersonCredential::default()
    }
}

fn service_name(identity: &Identity) -> String {
    match identity {
        Identity::Spiffe(SpiffeId { path: SpiffePath::Service { datacenter, service }, .. }) => {
            format!("{datacenter}/{}/{}", service.namespace(), service.local())
        }
        other => other.to_string(),
    }
}
