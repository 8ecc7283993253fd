//! Applies the reports, disconnections and dismissals of parties.

use crate::{
    id::{NodeId, Revision},
    outcome::{Outcome, Rejection},
    revocation::crl::subscriber::SubscriberId,
    roots::party::{GONE_PROGRAM_LEAVES_MAX, GoneParty, PARTIES_PER_COMMAND_MAX, PartyCommand, PartyId},
    state::{ApplyContext, State, check, revocation::crl_subscribers::check_subscriber_id},
};

impl State {
    pub(super) fn apply_party_command(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        command: &PartyCommand,
    ) -> Result<Outcome, Rejection> {
        let check_size = |count| check::at_most("parties in one command", count, PARTIES_PER_COMMAND_MAX);

        match command {
            PartyCommand::Report(reports) => {
                check_size(reports.len())?;
                self.cluster.require_member(proposer)?;

                for report in reports {
                    self.roots.record_party_report(change, &self.cluster, proposer, report);
                    self.resume_use_of_leaves(change, &report.id);
                }
            }
            PartyCommand::Disconnect(disconnections) => {
                check_size(disconnections.len())?;

                for disconnection in disconnections {
                    self.roots.record_party_disconnection(change, disconnection);
                }
            }
            PartyCommand::Dismiss(ids) => {
                check_size(ids.len())?;

                for id in ids {
                    self.dismiss_party(change, id)?;
                }
            }
            PartyCommand::DismissGone(parties) => {
                check_size(parties.len())?;
                for party in parties {
                    check::at_most("certificates of one program", party.leaves.len(), GONE_PROGRAM_LEAVES_MAX)?;
                    self.check_may_be_gone(&party.id)?;
                }

                for party in parties {
                    self.dismiss_gone_party(change, party)?;
                }
            }
            PartyCommand::ReportIssuers(reports) => {
                check_size(reports.len())?;

                for (id, issuers) in reports {
                    self.roots.record_presented_issuers(change, id, issuers);
                }
            }
            PartyCommand::RenameProgram { from, to } => self.rename_program(change, from, to)?,
        }
        Ok(Outcome::Done)
    }

    /// Returns whether a program without an agent is recorded as a party or as a CRL subscriber.
    pub fn has_program(&self, id: &SubscriberId) -> bool {
        self.roots.parties().find(&PartyId::Program(id.clone())).is_some()
            || self.revocation.crls().subscribers().find(id).is_some()
    }

    fn rename_program(
        &mut self,
        change: &mut ApplyContext,
        from: &SubscriberId,
        to: &SubscriberId,
    ) -> Result<(), Rejection> {
        check_subscriber_id(to)?;
        if from.service().is_none() || from.service() != to.service() {
            return Err(check::invalid("the new ID of a program", "both IDs must belong to the same service"));
        }

        // The program's two reports can request the same change.
        if !self.has_program(to) {
            self.roots.rename_party(change, &PartyId::Program(from.clone()), PartyId::Program(to.clone()));
            self.revocation.rename_crl_subscriber(change, from, to);
        }
        Ok(())
    }

    /// Fails if the party is connected, which proves that its host exists.
    pub fn check_may_be_gone(&self, id: &PartyId) -> Result<(), Rejection> {
        if !self.is_connected(id) {
            return Ok(());
        }

        Err(check::invalid(
            format!("dismissing {id} as gone"),
            "the party is connected, so its host is not destroyed. A host that has just failed counts as connected for \
             up to 20 seconds, or for a minute if its server has failed too",
        ))
    }

    fn is_connected(&self, id: &PartyId) -> bool {
        self.roots.parties().find(id).is_some_and(|party| party.disconnected_for(self.now()).is_none())
    }

    fn dismiss_gone_party(&mut self, change: &mut ApplyContext, party: &GoneParty) -> Result<(), Rejection> {
        self.dismiss_party(change, &party.id)?;
        self.roots.record_party_gone(change, &party.id);

        let log = self.issuance.log();
        let sequences: Vec<u64> = match &party.id {
            PartyId::Agent(name) => log.current_of_agent(name).map(|record| record.sequence).collect(),
            _ => party.leaves.iter().filter_map(|serial| log.find(serial)).map(|record| record.sequence).collect(),
        };
        self.issuance.mark_gone(change, &party.id, &sequences);
        Ok(())
    }

    /// Counts the leaves of a connected party as in use again, if an operator has wrongly declared it gone.
    fn resume_use_of_leaves(&mut self, change: &mut ApplyContext, id: &PartyId) {
        if !self.is_connected(id) {
            return;
        }

        // A rebuilt host joins under the old name, but does not have the leaves from before its join.
        let joined = match id {
            PartyId::Agent(name) if let Some(agent) = self.cluster.agent(name) => agent.modified,
            _ => Revision::default(),
        };
        self.issuance.unmark_gone(change, id, joined);
    }

    fn dismiss_party(&mut self, change: &mut ApplyContext, id: &PartyId) -> Result<(), Rejection> {
        self.roots.dismiss_party(change, id);

        match id {
            PartyId::Agent(name) => self.revocation.remove_crl_subscribers_of(change, name),
            PartyId::Program(id) if self.revocation.crls().subscribers().find(id).is_some() => {
                self.revocation.remove_crl_subscriber(change, id)?;
            }
            PartyId::Program(_) | PartyId::Server(_) | PartyId::Datacenter(_) => {}
        }
        Ok(())
    }
}
