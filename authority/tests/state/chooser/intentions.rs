//! Generates the commands for intentions and observed traffic.

use carrack_authority::{
    Command, State,
    access::dropped_traffic::TrafficScope,
    access::intention::{Action, Effect, Intention, Party, ServicePort},
    id::FeatureLevel,
    levels::DROPPED_TRAFFIC,
};
use uuid::Uuid;

use super::{Chooser, SERVICES};
use crate::{traffic, world::*};

const PARTIES: [&str; 4] = ["web", "db", "cache", "*"];

impl Chooser<'_> {
    pub(super) fn intention_command(&mut self, state: &State) -> Command {
        match self.below(6) {
            0..2 => self.intention(state),
            2 => self.intention_deletion(state),
            3..5 => self.service_intentions(state),
            _ if self.level_max >= DROPPED_TRAFFIC && self.once_in(3) => {
                Command::NoteDroppedTraffic(vec![TrafficScope::Edges(self.of(&["shop", "bank"]).into())])
            }
            _ if self.of(&[true, false]) => {
                Command::NotePortFlows(vec![traffic::plaintext("shop", self.of(&[80, 81]))])
            }
            _ => Command::NoteFlows(vec![traffic::seen(self.of(&SERVICES), self.of(&SERVICES), 1, self.of(&[0, 1]))]),
        }
    }

    fn destination(&mut self) -> Party {
        if self.level_max >= FeatureLevel(6) && self.once_in(4) {
            let port = self.of(&[80_u16, 9090]).try_into().unwrap();
            return Party::Port(ServicePort::new(&name("db"), port));
        }
        party(self.of(&PARTIES))
    }

    fn row(&mut self, destination: &Party, source: &str) -> Intention {
        let action = self.of(&[Action::Allow, Action::Deny]);
        let mut row = Intention { destination: destination.clone(), ..intention(source, "*", action) };
        if self.once_in(4) {
            row.effect = Effect::Permissions(vec![permission(Action::Allow, "/"), permission(Action::Deny, "/x")]);
        }
        if self.once_in(4) {
            row.legacy_id = Some(Uuid::from_u128(self.below(4) as u128));
        }

        self.spoil(&mut row.effect, &[Effect::Permissions(Vec::new()), Effect::Action(Action::Deny)]);
        self.spoil(&mut row.description, &["x".repeat(1 << 12), "what for".into()]);
        self.spoil(&mut row.destination, &[party("*"), party("other")]);
        row
    }

    fn intention(&mut self, state: &State) -> Command {
        let destination = self.destination();
        let source = self.of(&PARTIES);
        let row = self.row(&destination, source);

        let found = state.access().intentions().exact(&row.destination, &row.source).map(|found| found.modified);
        Command::PutIntention { expected: self.expected(found), intention: Box::new(row) }
    }

    fn service_intentions(&mut self, state: &State) -> Command {
        let destination = self.destination();
        let sources = PARTIES.iter().filter(|_| self.once_in(2)).copied().collect::<Vec<_>>();
        let intentions = sources.into_iter().map(|source| self.row(&destination, source)).collect();

        let expected = self.expected(Some(state.destination_revision(&destination)));
        let expected = self.of(&[None, Some(expected)]);
        Command::PutServiceIntentions { expected, destination, intentions }
    }

    fn intention_deletion(&mut self, state: &State) -> Command {
        let destination = self.destination();
        let source = party(self.of(&PARTIES));
        if self.once_in(2) {
            return Command::DeleteIntention { destination, source };
        }

        let expected = self.expected(Some(state.destination_revision(&destination)));
        let expected = self.of(&[None, Some(expected)]);
        Command::DeleteServiceIntentions { expected, destination }
    }
}
