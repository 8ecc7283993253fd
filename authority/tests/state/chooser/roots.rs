//! Generates the commands that publish, rotate and retire the roots of both CAs.

use std::sync::Arc;

use carrack_authority::{
    Command, State,
    id::Revision,
    roots::{
        root::{Ca, CrossCert, NewRoot, Root, RootPhase},
        rotation::{RootSource, Rotation, RotationControl, RotationRequest},
    },
    time::Timestamp,
};

use super::Chooser;
use crate::world::*;

impl Chooser<'_> {
    pub(super) fn root_command(&mut self, state: &State) -> Command {
        let has_active_root = state.roots().mesh().active().is_some();
        match self.below(16) {
            0 => self.publish(state),
            1 => self.activate(state),
            2 => self.reseal(state),
            3..5 => self.server_root(state),
            _ if !has_active_root && self.once_in(2) => self.publish(state),
            _ if !has_active_root => self.activate(state),
            5..8 => self.retired_root(state),
            _ => match state.roots().rotation() {
                Some(rotation) => self.rotation_step(state, rotation),
                None => Command::StartRotation(Box::new(self.rotation_request(state))),
            },
        }
    }

    /// Returns a root that occasionally reuses the key of an earlier one.
    pub(super) fn new_root(&mut self, state: &State) -> NewRoot {
        let label = if self.once_in(6) {
            self.of(&["root 1", "root 2", "server root"]).into()
        } else {
            self.fresh_label("root")
        };
        new_root(&label, START.minus(DAY), Some(self.sealed(state)))
    }

    fn publish(&mut self, state: &State) -> Command {
        let ca = if self.once_in(8) { Ca::Server } else { Ca::Mesh };
        let mut root = self.new_root(state);

        self.spoil(&mut root.not_after, &[Timestamp(0), Timestamp(u64::MAX), root.not_before]);
        self.spoil(&mut root.chain, &[vec![der("x"); 9]]);
        self.spoil(&mut root, &[NewRoot { certificate: der(""), ..new_root("root 1", START, None) }]);
        Command::PublishRoot { ca, root }
    }

    fn activate(&mut self, state: &State) -> Command {
        let ca = if self.once_in(8) { Ca::Server } else { Ca::Mesh };
        let mut root = self.any_root(state, ca);
        let prepared = |root: &&Arc<Root>| root.phase == RootPhase::Prepared;
        if let Some(found) = state.roots().for_ca(ca).bundle().iter().find(prepared) {
            root = found.material.id;
        }

        let expected = self.expected(state.roots().for_ca(ca).find(&root).map(|root| root.modified));
        let mut expected_active = state.roots().for_ca(ca).active().map(|root| root.material.id);
        self.spoil(&mut expected_active, &[None, Some(key_id("x"))]);
        Command::ActivateRoot { ca, root, expected, expected_active }
    }

    fn reseal(&mut self, state: &State) -> Command {
        let ca = if self.once_in(3) { Ca::Server } else { Ca::Mesh };
        let root = self.any_root(state, ca);
        let expected = self.expected(state.roots().for_ca(ca).find(&root).map(|root| root.modified));
        Command::ResealRoot { ca, root, expected, sealed: self.sealed(state) }
    }

    fn server_root(&mut self, state: &State) -> Command {
        let root = self.any_root(state, Ca::Server);
        let found = state.roots().server().find(&root);

        let is_active = found.is_some_and(|found| found.phase == RootPhase::Active);
        if is_active != self.once_in(8) {
            Command::ReplaceServerRoot { expected_active: root, root: Box::new(self.new_root(state)) }
        } else {
            Command::PruneServerRoot { root, expected: self.expected(found.map(|found| found.modified)) }
        }
    }

    fn retired_root(&mut self, state: &State) -> Command {
        let retired =
            self.pick(state.roots().mesh().bundle().into_iter().filter(|root| root.phase == RootPhase::Retired));
        let root = retired.map_or_else(|| self.any_root(state, Ca::Mesh), |root| root.material.id);
        let expected = self.expected(state.roots().mesh().find(&root).map(|root| root.modified));

        match self.below(6) {
            0..2 => Command::PruneRoot { root, expected },
            2 => Command::TaintRoot { root, reason: self.reason() },
            3..5 => Command::RevokeRoot { root, reason: self.reason(), is_forced: self.once_in(2) },
            _ => Command::RollBack {
                rotation: state.roots().last_rotation().map_or(Revision(1), |last| last.rotation.id),
            },
        }
    }

    pub(super) fn rotation_request(&mut self, state: &State) -> RotationRequest {
        let mut request = rotation_from("x");
        if let Some(active) = state.roots().mesh().active() {
            request.expected_active = active.material.id;
        }
        self.spoil(&mut request.expected_active, &[key_id("x")]);

        request.is_cross_signed = self.once_in(2);
        request.pauses_before_activation = self.once_in(6);
        if self.once_in(4) {
            request.source = RootSource::Supplied(Box::new(self.new_root(state)));
        }
        request
    }

    fn rotation_step(&mut self, state: &State, rotation: &Rotation) -> Command {
        let id = rotation.id;
        let expected = self.expected(Some(rotation.modified));
        let Some(root) = rotation.root.and_then(|root| state.roots().mesh().find(&root)) else {
            return Command::PublishRotationRoot { rotation: id, expected, root: Box::new(self.new_root(state)) };
        };

        let controls =
            [RotationControl::Pause, RotationControl::Resume, RotationControl::Force, RotationControl::SkipPartnerWait];
        match self.below(16) {
            0 => Command::RollBack { rotation: id },
            1..3 => Command::ControlRotation { rotation: id, control: self.of(&controls) },
            3 => Command::FinishRotation { rotation: id, expected },
            4 => self.cross_sign(state, root),
            5 => self.acknowledgement(state),
            6 => self.signed_issuer(state),
            // Otherwise, advance the rotation.
            _ if rotation.activated_at.is_some() => Command::FinishRotation { rotation: id, expected },
            _ if rotation.is_paused => Command::ControlRotation { rotation: id, control: RotationControl::Resume },
            _ if rotation.is_cross_signed && root.cross_cert.is_none() => self.cross_sign(state, root),
            _ => self.activate(state),
        }
    }

    fn cross_sign(&mut self, state: &State, root: &Root) -> Command {
        let active = &state.roots().mesh().active().unwrap().material;
        let mut cross_cert = CrossCert {
            certificate: der("cross-signed"),
            signed_by: active.id,
            not_before: active.not_before,
            not_after: active.not_after.min(root.material.not_after),
        };
        self.spoil(&mut cross_cert.not_after, &[self.now, Timestamp(u64::MAX)]);

        let expected = self.expected(Some(root.modified));
        Command::CrossSignRoot { root: root.material.id, expected, cross_cert: Box::new(cross_cert) }
    }
}
