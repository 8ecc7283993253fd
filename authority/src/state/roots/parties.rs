//! Records which roots each party has loaded, and whether it is connected.

use std::{collections::BTreeSet, sync::Arc};

use super::RootsState;
use crate::{
    id::{KeyId, NodeId},
    outcome::{Rejection, WatchKey},
    revocation::crl::subscriber::SubscriberId,
    roots::party::{
        KeyRemoval, LoadedTrust, Parties, PartyConnection, PartyDisconnection, PartyId, PartyRecord, PartyReport,
        REPORTED_ISSUERS_MAX, REPORTED_ROOTS_MAX, RemovedTrust,
    },
    spiffe::Name,
    state::{
        ApplyContext, ClusterState, check,
        replay::{LOADED_TRUST, PARTY_DETAILS},
        revocation::crl_subscribers::check_subscriber_id,
    },
    time::Timestamp,
};

impl RootsState {
    pub const fn parties(&self) -> &Parties {
        &self.parties
    }

    /// Returns the trust of a party that has loaded the current trust bundle.
    pub fn current_trust(&self) -> LoadedTrust {
        LoadedTrust::from_roots(self.mesh.roots.keys().copied().collect())
    }

    /// Returns whether recording a report that `server` has received would change the party's record.
    pub fn is_new_party_report(&self, server: NodeId, report: &PartyReport) -> bool {
        self.parties.find(&report.id).is_none_or(|party| {
            party.connection != PartyConnection::Connected(server)
                || party.trust != report.trust
                || party.expires_at < report.expires_at
        })
    }

    /// Validates a report. Returns the program that it replaces, if the table has no room for another one.
    pub fn check_party_report(
        &self,
        cluster: &ClusterState,
        report: &PartyReport,
    ) -> Result<Option<PartyId>, Rejection> {
        check::at_most("roots in a party's report", report.trust.largest_set(), REPORTED_ROOTS_MAX)?;

        match &report.id {
            PartyId::Agent(name) if cluster.agent(name).is_some() => Ok(None),
            PartyId::Server(name) if cluster.members().any(|member| member.name == *name) => Ok(None),
            PartyId::Program(_) if self.parties.find(&report.id).is_some() => Ok(None),
            PartyId::Program(id) if let Some(service) = id.service() => {
                check_subscriber_id(id)?;

                let Err(full) = self.parties.programs.check("programs", id, report.token) else { return Ok(None) };
                self.longest_disconnected_program(&service, cluster.now()).map(Some).ok_or(full)
            }
            _ => Err(check::not_found("the reporting party")),
        }
    }

    /// Deleted pods stay recorded until their certificates expire, and must not keep their successors out.
    fn longest_disconnected_program(&self, service: &Name, now: Timestamp) -> Option<PartyId> {
        let programs = self.parties.programs_with_prefix(SubscriberId::for_service(service, "").to_string());
        let disconnected = programs.filter_map(|party| Some((party.disconnected_for(now)?, &party.id)));

        disconnected.max().map(|(_, id)| id.clone())
    }

    /// Skips an invalid report, because one removed agent must not fail the reports of the others in its batch.
    pub(in crate::state) fn record_party_report(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        server: NodeId,
        report: &PartyReport,
    ) {
        if !self.is_new_party_report(server, report) {
            return;
        }

        let Ok(replaced) = self.check_party_report(cluster, report) else { return };
        if let Some(replaced) = replaced {
            self.parties.remove(&replaced);
        }

        // The token changes only together with the certificate.
        let unrenewed = self.parties.find(&report.id).filter(|party| party.expires_at >= report.expires_at);
        let party = PartyRecord {
            id: report.id.clone(),
            trust: report.trust.clone(),
            connection: PartyConnection::Connected(server),
            last_contact: change.revision(),
            expires_at: unrenewed.map_or(report.expires_at, |party| party.expires_at),
            is_dismissed: false,
            token: unrenewed.map_or(report.token, |party| party.token),
        };

        // Any token of the service can report in a program's name, so the status must name the actual sender.
        let is_other_token = cluster.supports(PARTY_DETAILS) && report.token != party.token;
        let reporter = report.token.filter(|_| is_other_token).map(|token| token.accessor);

        self.put_party(change, party);
        self.parties.update_details(&report.id, |details| {
            details.is_gone = false;
            details.reporter = reporter;
        });
    }

    /// Skips an invalid report, like [`Self::record_party_report`].
    pub(in crate::state) fn record_presented_issuers(
        &mut self,
        change: &mut ApplyContext,
        id: &PartyId,
        issuers: &BTreeSet<KeyId>,
    ) {
        if issuers.len() > REPORTED_ISSUERS_MAX {
            return;
        }

        if self.parties.update_details(id, |details| details.presented_issuers.clone_from(issuers)) {
            change.touch(WatchKey::Acknowledgements);
        }
    }

    pub(in crate::state) fn record_party_gone(&mut self, change: &mut ApplyContext, id: &PartyId) {
        if self.parties.update_details(id, |details| details.is_gone = true) {
            change.touch(WatchKey::Acknowledgements);
        }
    }

    pub(in crate::state) fn record_party_disconnection(
        &mut self,
        change: &mut ApplyContext,
        lost: &PartyDisconnection,
    ) {
        let Some(party) = self.parties.find(&lost.id) else { return };

        if party.connection == PartyConnection::Connected(lost.server) {
            let connection = PartyConnection::Disconnected(change.now);
            let last_contact = party.last_contact.max(lost.last_contact);
            self.put_party(change, PartyRecord { connection, last_contact, ..party.clone() });
        }
    }

    pub(in crate::state) fn dismiss_party(&mut self, change: &mut ApplyContext, id: &PartyId) {
        if let Some(party) = self.parties.find(id).filter(|party| !party.is_dismissed) {
            self.put_party(change, PartyRecord { is_dismissed: true, ..party.clone() });
        }
    }

    /// Records a party that has not reported yet. It is assumed to have the current trust bundle.
    pub(in crate::state) fn add_party(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: PartyId,
        expires_at: Timestamp,
    ) {
        if !cluster.supports(LOADED_TRUST) || self.parties.find(&id).is_some_and(|party| !party.has_left()) {
            return;
        }

        let party = PartyRecord {
            id,
            trust: Arc::new(self.current_trust()),
            connection: PartyConnection::Disconnected(change.now),
            last_contact: change.revision(),
            expires_at,
            is_dismissed: false,
            token: None,
        };
        self.put_party(change, party);
    }

    /// Keeps the record of an agent that has left, until the last certificate that it served expires.
    pub(in crate::state) fn record_agent_left(
        &mut self,
        change: &mut ApplyContext,
        id: &PartyId,
        expires_at: Timestamp,
    ) {
        if let Some(party) = self.parties.find(id) {
            let connection = PartyConnection::Left(change.now);
            let trust = Arc::new(LoadedTrust { authorizes: false, ..LoadedTrust::clone(&party.trust) });
            self.put_party(
                change,
                PartyRecord { connection, trust, expires_at, last_contact: change.revision(), ..party.clone() },
            );
        }
    }

    pub(in crate::state) fn rename_party(&mut self, change: &mut ApplyContext, from: &PartyId, to: PartyId) {
        let details = self.parties.details.get(from).cloned().unwrap_or_default();
        let Some(party) = self.parties.remove(from) else { return };

        self.put_party(change, PartyRecord { id: to.clone(), ..PartyRecord::clone(&party) });
        self.parties.update_details(&to, |renamed| renamed.clone_from(&details));
    }

    pub(in crate::state) fn remove_party(&mut self, change: &mut ApplyContext, id: &PartyId) {
        if self.parties.remove(id).is_some() {
            change.touch(WatchKey::Acknowledgements);
        }
    }

    /// Records the workloads of a former primary, which may still run until their certificates expire.
    pub(in crate::state) fn add_former_primary(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        name: &Name,
    ) {
        let id = PartyId::Datacenter(name.clone());
        let last_expiry = self.latest_leaf_expiry(change.now);

        // A record from an earlier loss of the same datacenter has outdated roots.
        self.remove_party(change, &id);
        self.add_party(change, cluster, id.clone(), last_expiry);

        // The new primary reports these workloads, and one dismissal there must end the report.
        if cluster.primary().is_some() {
            self.dismiss_party(change, &id);
        }
    }

    /// Starts reporting the former primaries that this datacenter has recorded as a secondary.
    pub(super) fn report_former_primaries(&mut self, change: &mut ApplyContext) {
        for party in self.parties.clone().all().filter(|party| matches!(party.id, PartyId::Datacenter(_))) {
            self.put_party(change, PartyRecord { is_dismissed: false, ..party.clone() });
        }
    }

    pub(in crate::state) fn remove_former_primaries(&mut self, change: &mut ApplyContext) {
        for party in self.parties.clone().all().filter(|party| matches!(party.id, PartyId::Datacenter(_))) {
            self.remove_party(change, &party.id);
        }
    }

    pub(in crate::state) fn expire_parties(&mut self, change: &ApplyContext) {
        self.parties.expire(change.expiry_cutoff);
    }

    pub(in crate::state) fn record_key_removal(&mut self, change: &ApplyContext, cluster: &ClusterState, key: KeyId) {
        if cluster.supports(LOADED_TRUST) {
            self.parties.record_key_removal(key, KeyRemoval { revision: change.revision(), at: change.now });
        }
    }

    pub(in crate::state) fn record_trust_removal(
        &mut self,
        change: &ApplyContext,
        cluster: &ClusterState,
        kind: RemovedTrust,
    ) {
        if cluster.supports(PARTY_DETAILS) {
            self.parties.trust_removals.insert(kind, KeyRemoval { revision: change.revision(), at: change.now });
        }
    }

    /// Limits the recorded times to `now`, after cluster time was set back.
    pub(in crate::state) fn clamp_party_times(&mut self, now: Timestamp) {
        self.parties.update_all(|party| {
            if let PartyConnection::Disconnected(since) | PartyConnection::Left(since) = &mut party.connection {
                *since = now.min(*since);
            }
        });

        for (key, removal) in self.parties.key_removals.clone() {
            self.parties.key_removals.insert(key, KeyRemoval { at: removal.at.min(now), ..removal });
        }
        for (kind, removal) in self.parties.trust_removals.clone() {
            self.parties.trust_removals.insert(kind, KeyRemoval { at: removal.at.min(now), ..removal });
        }
    }

    fn put_party(&mut self, change: &mut ApplyContext, party: PartyRecord) {
        self.parties.put(Arc::new(party));
        change.touch(WatchKey::Acknowledgements);
    }
}
