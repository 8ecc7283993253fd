//! Generates the commands that create a namespace, fill it, delete it and release its name.

use carrack_authority::{
    Command, State,
    access::{
        acl::{Policy, Role, ServiceIdentity, Token},
        intention::Action,
        login::{BindKind, BindingRule},
        traffic::TrafficObservation,
    },
    spiffe::Name,
};
use uuid::Uuid;

use super::Chooser;
use crate::{
    namespaces::{deleted, namespace},
    scenario::DATACENTERS,
    traffic,
    world::*,
};

impl Chooser<'_> {
    pub(super) fn namespace_command(&mut self, state: &State) -> Command {
        let number = self.of(&[10, 10, 10, 20]);
        let team = format!("team-{number}");
        let Some(record) = state.access().namespace(&team) else {
            return Command::PutRole { expected: self.expected(None), role: Box::new(namespace(number, &team)) };
        };

        if !record.is_live_namespace() && !self.once_in(4) {
            let confirmation = state.access().deletion_confirmation(&name(&team), &name(self.of(&DATACENTERS)));
            return confirmation.unwrap_or(Command::DeleteRole { role: record.id });
        }
        if self.once_in(16) {
            return Command::PutRole {
                expected: self.expected(Some(record.modified)),
                role: Box::new(deleted(state, &team)),
            };
        }

        self.namespace_content(state, record, number)
    }

    /// Creates an object in the namespace. Its ID is derived from `number`.
    fn namespace_content(&mut self, state: &State, record: &Role, number: u128) -> Command {
        let qualified = format!("{}/web", record.namespace());
        let service = Name::parse_service("service", &qualified).unwrap();
        let service_identities = vec![ServiceIdentity { service: service.clone(), datacenters: Vec::new() }];
        let expected = self.expected(None);

        match self.below(8) {
            0 => {
                let is_local = state.cluster().primary().is_some();
                let token = token(number + u128::from(is_local));
                Command::PutToken {
                    expected,
                    token: Token { roles: vec![record.id], service_identities, is_local, ..token },
                }
            }
            1 => Command::PutPolicy { expected, policy: Policy { name: qualified, ..policy(number) } },
            2 => Command::PutRole {
                expected,
                role: Box::new(Role { name: qualified, service_identities, ..role(number + 1) }),
            },
            3 => put_intention(expected.0, intention(&qualified, "db", Action::Allow)),
            4 => put_intention(expected.0, intention("db", &qualified, Action::Deny)),
            5 => {
                let id = Uuid::from_u128(number);
                let rule = BindingRule { id, kind: BindKind::Service, name: qualified, ..self.binding_rule(state) };
                Command::PutBindingRule { expected, rule: Box::new(rule) }
            }
            6 => Command::NoteFlows(vec![TrafficObservation {
                destination: service,
                ..traffic::seen("db", "web", 1, 0)
            }]),
            _ => {
                let names = [format!("{}.internal", record.namespace()).parse().unwrap()].into();
                Command::PutServiceNames { expected, service, names, takes_over: false }
            }
        }
    }
}
