//! Applies the reports, disconnections and dismissals of parties.

use crate::{
    id::NodeId,
    outcome::{Outcome, Rejection},
    roots::party::{PARTIES_PER_COMMAND_MAX, PartyCommand, PartyId},
    state::{ApplyContext, State, check},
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
        }
        Ok(Outcome::Done)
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
