//! Whatever operators do before and after a server is compromised, the leader retires exactly the keys that were
//! sealed to that server. The test derives its own list of these keys from the sealing slots.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command, Outcome, State,
    cluster::member::AdmitServer,
    id::{FeatureLevel, KeyId, NodeId, Revision},
    key::KeyKind,
    plan::compromise::{CompromiseBlocker, CompromiseStep, respond},
    roots::{
        external_ca::RequestedRoot,
        root::{Ca, RootPhase, SealedKey},
        rotation::{RotationCause, RotationRequest},
    },
};
use proptest::prelude::*;

use crate::{rotations::done, world::*};

const STOLEN: NodeId = NodeId(2);

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Advances the current rotation, or starts one as an operator.
    Rotate,
    RollBack,
    Taint,
    RequestRoot,
    Remove,
    Report,
    /// Runs the leader's next step in response to the compromise.
    Respond,
    Tick,
}

struct Model {
    state: State,
    /// The keys that had a slot for the server at any time.
    exposed_keys: BTreeSet<KeyId>,
}

impl Model {
    /// The server has joined, and has no issuer. It gets no slot in the first root here, as it would from the leader.
    fn new(level: FeatureLevel) -> Self {
        let mut state = issuing();
        if level > FeatureLevel(1) {
            raise(&mut state);
        }

        done(&mut state, Command::CreateJoinToken(join_token("b", START.plus(DAY))));
        let admitted = Command::AdmitServer(Box::new(AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit("b") }));
        assert_eq!(propose(&mut state, START, admitted), Outcome::Admitted { node: STOLEN });

        let server_root = state.roots().server().active().unwrap().material.id;
        Self { state, exposed_keys: BTreeSet::from([key_id("root 1"), server_root]) }
    }

    fn sealed(&self) -> Option<SealedKey> {
        let recovery = Some("age1recovery".into());
        Some(SealedKey { ciphertext: der("sealed"), slots: self.state.cluster().sealing_slots(), recovery })
    }

    fn new_key(&self) -> String {
        format!("key {}", self.state.index())
    }

    fn start_rotation(&self, cause: RotationCause) -> Command {
        let expected_active = self.state.roots().mesh().active().unwrap().material.id;
        let request = RotationRequest { cause, expected_active, is_cross_signed: false, ..rotation_from("") };
        Command::StartRotation(Box::new(request))
    }

    fn next_rotation_command(&self) -> Command {
        let Some(rotation) = self.state.roots().rotation() else { return self.start_rotation(RotationCause::Operator) };
        let roots = self.state.roots().mesh();
        match (rotation.root, rotation.activated_at) {
            (None, _) => publish_rotation_root(&self.state, &self.new_key()),
            (Some(root), None) => {
                let expected = roots.find(&root).unwrap().modified;
                let expected_active = Some(rotation.former);
                Command::ActivateRoot { ca: Ca::Mesh, root, expected, expected_active }
            }
            (Some(_), Some(_)) => Command::FinishRotation { rotation: rotation.id, expected: rotation.modified },
        }
    }

    fn next_removal_command(&self) -> Option<Command> {
        let member = self.state.cluster().member(STOLEN)?;
        if member.is_leaving {
            Some(Command::RemoveServer { node: STOLEN, expected: member.modified })
        } else {
            Some(Command::RequestRemoval { node: STOLEN })
        }
    }

    /// Returns the next command from any of the leader's tasks, while the compromise is open.
    fn next_leader_command(&self) -> Option<Command> {
        let reason = "stolen".to_owned();
        Some(match respond(&self.state, self.state.revocation().compromised_servers().next()?) {
            CompromiseStep::Remove(_) | CompromiseStep::Wait(CompromiseBlocker::Removal) => {
                self.next_removal_command()?
            }
            CompromiseStep::ReplaceServerRoot => {
                let expected_active = self.state.roots().server().active()?.material.id;
                let root = Box::new(new_root(&self.new_key(), START, self.sealed()));
                Command::ReplaceServerRoot { expected_active, root }
            }
            CompromiseStep::DiscardRequest(key) => Command::DeleteRequestedRoot { key },
            CompromiseStep::Taint(root) => Command::TaintRoot { root, reason },
            CompromiseStep::EvictRetiredRoot(root) => Command::RevokeRoot { root, reason, is_forced: false },
            CompromiseStep::Rotate => self.start_rotation(RotationCause::Compromise),
            CompromiseStep::Wait(CompromiseBlocker::OwnRotation(_) | CompromiseBlocker::Rotation(_)) => {
                self.next_rotation_command()
            }
            CompromiseStep::Close => Command::CloseCompromise { datacenter: name("dc1"), node: STOLEN },
            other => panic!("unexpected step: {other:?}"),
        })
    }

    fn request(&self) -> Command {
        let requested = RequestedRoot {
            key: key_id(&self.new_key()),
            provider: "builtin".into(),
            key_kind: KeyKind::EcP256,
            csr: der("request"),
            sealed_key: self.sealed(),
            requested_at: self.state.now(),
            created: Revision(0),
            modified: Revision(0),
        };
        Command::PutRequestedRoot { expected: Revision(0), requested: Box::new(requested) }
    }

    fn command(&self, action: Action) -> Option<Command> {
        let state = &self.state;
        match action {
            Action::Rotate => Some(self.next_rotation_command()),
            Action::RollBack => {
                let current = state.roots().rotation().map(|rotation| rotation.id);
                let last = state.roots().last_rotation().map(|last| last.rotation.id);
                Some(Command::RollBack { rotation: current.or(last)? })
            }
            Action::Taint => Some(Command::TaintRoot { root: key_id("root 1"), reason: "old".into() }),
            Action::RequestRoot => Some(self.request()),
            Action::Remove => self.next_removal_command(),
            Action::Report => {
                Some(Command::ReportCompromise { datacenter: name("dc1"), node: STOLEN, reason: "stolen".into() })
            }
            Action::Respond => self.next_leader_command(),
            Action::Tick => Some(Command::SetHalt { halted: false }),
        }
    }

    /// An operator's command may be rejected, but the leader's must succeed.
    fn act(&mut self, action: Action) {
        let Some(command) = self.command(action) else { return };
        let now = self.state.now().plus(Duration::from_secs(matches!(action, Action::Tick).into()));
        let outcome = propose(&mut self.state, now, command.clone());
        assert!(!matches!(action, Action::Respond) || outcome == Outcome::Done, "{command:?}: {outcome:?}");

        let state = &self.state;
        let roots =
            state.roots().mesh().bundle().into_iter().map(|root| (root.material.id, root.material.sealed_key.clone()));
        let keys =
            roots.chain(state.roots().requested_root().map(|requested| (requested.key, requested.sealed_key.clone())));
        let exposed = keys.filter(|(_, sealed)| sealed.as_ref().is_some_and(|sealed| sealed.has_slot(STOLEN)));
        self.exposed_keys.extend(exposed.map(|(key, _)| key));
    }

    /// Reports the server, runs the response to completion, and returns the number of steps.
    fn complete_response(&mut self) -> usize {
        self.state = State::from_records(self.state.to_records()).unwrap();
        self.act(Action::Report);

        let mut steps = 0;
        while self.state.revocation().compromised_servers().next().is_some() {
            assert!(steps < 40, "the response does not terminate: {:?}", self.next_leader_command());
            self.act(Action::Respond);
            steps += 1;
        }
        steps
    }

    fn check(&self) {
        let state = &self.state;
        for root in state.roots().mesh().bundle() {
            let id = root.material.id;
            let is_compromised = root.phase == RootPhase::Retired
                && state.roots().tainted(&id).is_some_and(|taint| taint.is_compromised);
            assert_eq!(is_compromised, self.exposed_keys.contains(&id), "{id} is {}", root.phase.as_str());
        }

        assert!(!self.exposed_keys.contains(&state.roots().server().active().unwrap().material.id));
        assert!(state.roots().requested_root().is_none_or(|requested| !self.exposed_keys.contains(&requested.key)));
    }
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        12 => Just(Action::Rotate),
        2 => Just(Action::RollBack),
        1 => Just(Action::Taint),
        1 => Just(Action::RequestRoot),
        3 => Just(Action::Remove),
        1 => Just(Action::Report),
        5 => Just(Action::Respond),
        2 => Just(Action::Tick),
    ]
}

proptest! {
    #[test]
    fn response_retires_exactly_the_keys_that_were_sealed_to_the_server(
        actions in prop::collection::vec(action(), 0..60),
    ) {
        let mut model = Model::new(FeatureLevel::SUPPORTED);
        actions.into_iter().for_each(|action| model.act(action));

        model.complete_response();

        model.check();
        prop_assert_eq!(model.complete_response(), 1, "a repeated report is closed immediately");
    }
}

#[test]
fn compromise_of_a_server_removed_at_level_1_retires_the_root_of_that_time() {
    let mut model = Model::new(FeatureLevel(1));
    [Action::Tick, Action::Remove, Action::Remove].into_iter().for_each(|action| model.act(action));

    raise(&mut model.state);
    model.act(Action::Tick);
    model.complete_response();

    model.check();
    assert_eq!(model.complete_response(), 1);
}
