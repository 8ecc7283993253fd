//! The changes that an operator and the leader make in a state scenario.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, Rejection, State,
    id::KeyId,
    key::KeyKind,
    plan::{restore, rotate::prune},
    roots::{
        root::{BUILTIN, Ca},
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    },
    time::Timestamp,
};
use rand::RngExt;
use uuid::Uuid;

use super::datacenter::{Datacenter, name, new_root};
use crate::random::Stream;

pub(super) struct Operator<'a> {
    pub(super) primary: &'a mut Datacenter,
    pub(super) random: &'a mut Stream,
    pub(super) now: Timestamp,
}

impl Operator<'_> {
    fn apply(&mut self, command: Command) -> Result<(), Rejection> {
        self.primary.apply(self.now, command).map(drop)
    }

    /// Takes the next step of a forced root rotation, or starts a rotation if none is in progress.
    pub(super) fn rotate(&mut self) -> Result<(), Rejection> {
        let state = &self.primary.state;
        let roots = self.primary.state.roots().mesh();
        let active = roots.active().expect("the primary has no active root").material.id;

        let Some(running) = state.roots().rotation() else {
            if state.roots().check_may_rotate(state.cluster()).is_err() {
                return Ok(());
            }
            return self.apply(Command::StartRotation(Box::new(RotationRequest {
                cause: RotationCause::Operator,
                expected_active: active,
                source: RootSource::Generated {
                    provider: BUILTIN.into(),
                    key_kind: [KeyKind::EcP256, KeyKind::MlDsa65][roots.bundle().len() % 2],
                },
                is_cross_signed: false,
                pauses_before_activation: false,
                ack_timeout: ACK_TIMEOUT,
            })));
        };

        let rotation = running.id;
        let expected = running.modified;
        let command = match running.root.and_then(|root| roots.find(&root)) {
            _ if running.activated_at.is_some() => Command::FinishRotation { rotation, expected },
            None => {
                let mut root = Box::new(new_root(self.random, self.now));
                root.key_kind = state.roots().ca_config().config.key_kind;
                Command::PublishRotationRoot { rotation, expected, root }
            }
            Some(root) => Command::ActivateRoot {
                ca: Ca::Mesh,
                root: root.material.id,
                expected: root.modified,
                expected_active: Some(active),
            },
        };
        self.apply(command)
    }

    /// Prunes the roots that the leader would prune, and returns their IDs.
    pub(super) fn prune(&mut self) -> Result<Vec<KeyId>, Rejection> {
        let (prunable, _) = prune(&self.primary.state, self.now);
        for candidate in &prunable {
            self.apply(Command::PruneRoot { root: candidate.root, expected: candidate.expected })?;
        }
        Ok(prunable.iter().map(|candidate| candidate.root).collect())
    }

    /// Assigns a random DNS name to a random service.
    pub(super) fn assign_name(&mut self) -> Result<(), Rejection> {
        let service = name(&format!("service-{}", self.random.random_range(0..3)));
        let dns_name = format!("name-{}.example.org", self.random.random_range(0..4));
        let names = BTreeSet::from([dns_name.parse().expect("the generated DNS name is invalid")]);

        let current = self.primary.state.issuance().named_services().all().find(|record| record.service == service);
        let expected =
            current.filter(|record| !record.names.is_empty()).map(|record| record.modified).unwrap_or_default();

        match self.apply(Command::PutServiceNames { expected, service, names, takes_over: true }) {
            Err(Rejection::Conflict { .. }) => Ok(()),
            result => result,
        }
    }

    /// Restores a backup into the running primary.
    pub(super) fn restore(&mut self, backup: &State) -> Result<(), Rejection> {
        let changes = restore::plan(&self.primary.state, backup, &|method| Ok(method.clone())).changes;
        let id = Uuid::from_u128(self.random.random());
        let commands = carrack_server::backup::restore::commands(&self.primary.state, id, changes);
        commands
            .expect("failed to encode the commands that restore the backup")
            .into_iter()
            .try_for_each(|command| self.apply(command))
    }
}
