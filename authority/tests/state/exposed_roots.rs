//! Whatever operators do before and after a server falls into other hands, the leader ends the use of each key that was
//! sealed to that server, and of no other. The test keeps its own list of these keys, from the slots.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command, Outcome, State,
    external_ca::RequestedRoot,
    id::{FeatureLevel, KeyId, NodeId, Revision},
    key::KeyKind,
    member::AdmitServer,
    plan::compromise::{CompromiseBlocker, CompromiseStep, respond},
    root::{Ca, RootPhase, SealedKey},
    rotation::{RotationCause, RotationRequest},
};
use proptest::prelude::*;

use crate::{rotations::done, world::*};

const STOLEN: NodeId = NodeId(2);

#[derive(Clone, Copy, Debug)]
enum Deed {
    /// The next step of the rotation under way, or the first of an operator's.
    Rotate,
    RollBack,
    Taint,
    RequestRoot,
    Remove,
    Report,
    /// The leader's next step about the server.
    Respond,
    Tick,
}

struct Story {
    state: State,
    /// The keys that had a slot for the server at any time.
    sealed_to_it: BTreeSet<KeyId>,
}

impl Story {
    /// The server has joined, and has no issuer. It gets no slot in the first root here, as it would from the leader.
    fn begin(level: FeatureLevel) -> Self {
        let mut state = issuing();
        if level > FeatureLevel(1) {
            raise(&mut state);
        }
        done(&mut state, Command::CreateJoinToken(join_token("b", START.plus(DAY))));
        let admitted = Command::AdmitServer(Box::new(AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit("b") }));
        assert_eq!(propose(&mut state, START, admitted), Outcome::Admitted { node: STOLEN });
        let server_root = state.roots().server().active().unwrap().material.id;
        Self { state, sealed_to_it: BTreeSet::from([key_id("root 1"), server_root]) }
    }

    fn sealed(&self) -> Option<SealedKey> {
        let recovery = Some("age1recovery".into());
        Some(SealedKey { ciphertext: der("sealed"), slots: self.state.cluster().sealing_slots(), recovery })
    }

    fn new_key(&self) -> String {
        format!("key {}", self.state.index())
    }

    fn start(&self, cause: RotationCause) -> Command {
        let expected_active = self.state.roots().mesh().active().unwrap().material.id;
        let request = RotationRequest { cause, expected_active, is_cross_signed: false, ..rotation_from("") };
        Command::StartRotation(Box::new(request))
    }

    fn next_of_rotation(&self) -> Command {
        let Some(rotation) = self.state.roots().rotation() else { return self.start(RotationCause::Operator) };
        let roots = self.state.roots().mesh();
        match (rotation.root, rotation.activated_at) {
            (None, _) => publish_rotation_root(&self.state, &self.new_key()),
            (Some(root), None) => {
                let (expected, expected_active) = (roots.find(&root).unwrap().modified, Some(rotation.former));
                Command::ActivateRoot { ca: Ca::Mesh, root, expected, expected_active }
            }
            (Some(_), Some(_)) => Command::FinishRotation { rotation: rotation.id, expected: rotation.modified },
        }
    }

    fn next_of_removal(&self) -> Option<Command> {
        let member = self.state.cluster().member(STOLEN)?;
        Some(match member.is_leaving {
            true => Command::RemoveServer { node: STOLEN, expected: member.modified },
            false => Command::RequestRemoval { node: STOLEN },
        })
    }

    /// What the leader does next, by any of its tasks, while the server is recorded.
    fn next_of_leader(&self) -> Option<Command> {
        let reason = "stolen".to_owned();
        Some(match respond(&self.state, self.state.revocation().compromised_servers().next()?) {
            CompromiseStep::Remove(_) | CompromiseStep::Wait(CompromiseBlocker::Removal) => self.next_of_removal()?,
            CompromiseStep::ReplaceServerRoot => {
                let expected_active = self.state.roots().server().active()?.material.id;
                let root = Box::new(new_root(&self.new_key(), START, self.sealed()));
                Command::ReplaceServerRoot { expected_active, root }
            }
            CompromiseStep::DiscardRequest(key) => Command::DeleteRequestedRoot { key },
            CompromiseStep::Taint(root) => Command::TaintRoot { root, reason },
            CompromiseStep::EvictRetiredRoot(root) => Command::RevokeRoot { root, reason, is_forced: false },
            CompromiseStep::Rotate => self.start(RotationCause::Compromise),
            CompromiseStep::Wait(CompromiseBlocker::OwnRotation(_) | CompromiseBlocker::Rotation(_)) => {
                self.next_of_rotation()
            }
            CompromiseStep::Close => Command::CloseCompromise { datacenter: name("dc1"), node: STOLEN },
            other => panic!("nothing here leads to {other:?}"),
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

    fn command(&self, deed: Deed) -> Option<Command> {
        let state = &self.state;
        match deed {
            Deed::Rotate => Some(self.next_of_rotation()),
            Deed::RollBack => {
                let seen =
                    state.roots().rotation().map(|it| it.id).or(state.roots().last_rotation().map(|it| it.rotation.id));
                Some(Command::RollBack { rotation: seen? })
            }
            Deed::Taint => Some(Command::TaintRoot { root: key_id("root 1"), reason: "old".into() }),
            Deed::RequestRoot => Some(self.request()),
            Deed::Remove => self.next_of_removal(),
            Deed::Report => {
                Some(Command::ReportCompromise { datacenter: name("dc1"), node: STOLEN, reason: "stolen".into() })
            }
            Deed::Respond => self.next_of_leader(),
            Deed::Tick => Some(Command::SetHalt { halted: false }),
        }
    }

    /// Operators are refused now and then; the leader never is.
    fn act(&mut self, deed: Deed) {
        let Some(command) = self.command(deed) else { return };
        let now = self.state.now().plus(Duration::from_secs(matches!(deed, Deed::Tick).into()));
        let outcome = propose(&mut self.state, now, command.clone());
        assert!(!matches!(deed, Deed::Respond) || outcome == Outcome::Done, "{command:?}: {outcome:?}");
        let state = &self.state;
        let roots =
            state.roots().mesh().bundle().into_iter().map(|root| (root.material.id, root.material.sealed_key.clone()));
        let keys = roots.chain(state.roots().requested_root().map(|it| (it.key, it.sealed_key.clone())));
        let its = keys.filter(|(_, sealed)| sealed.as_ref().is_some_and(|it| it.has_slot(STOLEN)));
        self.sealed_to_it.extend(its.map(|(key, _)| key));
    }

    /// Reports the server, lets the leader work, and answers how many steps that took.
    fn respond_to_the_end(&mut self) -> usize {
        self.state = State::from_records(self.state.to_records()).unwrap();
        self.act(Deed::Report);
        let mut steps = 0;
        while self.state.revocation().compromised_servers().next().is_some() {
            assert!(steps < 40, "the leader does not come to an end: {:?}", self.next_of_leader());
            self.act(Deed::Respond);
            steps += 1;
        }
        steps
    }

    fn check(&self) {
        let state = &self.state;
        for root in state.roots().mesh().bundle() {
            let id = root.material.id;
            let is_given_up =
                root.phase == RootPhase::Retired && state.roots().tainted(&id).is_some_and(|it| it.is_compromised);
            assert_eq!(is_given_up, self.sealed_to_it.contains(&id), "{id} is {}", root.phase.as_str());
        }
        assert!(!self.sealed_to_it.contains(&state.roots().server().active().unwrap().material.id));
        assert!(state.roots().requested_root().is_none_or(|requested| !self.sealed_to_it.contains(&requested.key)));
    }
}

fn deed() -> impl Strategy<Value = Deed> {
    prop_oneof![
        12 => Just(Deed::Rotate),
        2 => Just(Deed::RollBack),
        1 => Just(Deed::Taint),
        1 => Just(Deed::RequestRoot),
        3 => Just(Deed::Remove),
        1 => Just(Deed::Report),
        5 => Just(Deed::Respond),
        2 => Just(Deed::Tick),
    ]
}

proptest! {
    #[test]
    fn each_key_that_was_sealed_to_a_stolen_server_is_given_up_and_no_other(deeds in prop::collection::vec(deed(), 0..60)) {
        let mut story = Story::begin(FeatureLevel::SUPPORTED);
        deeds.into_iter().for_each(|deed| story.act(deed));
        story.respond_to_the_end();
        story.check();
        prop_assert_eq!(story.respond_to_the_end(), 1, "said again, it is closed at once");
    }
}

#[test]
fn a_server_that_was_removed_at_the_first_level_costs_the_root_that_was_active_then() {
    let mut story = Story::begin(FeatureLevel(1));
    [Deed::Tick, Deed::Remove, Deed::Remove].into_iter().for_each(|deed| story.act(deed));
    assert!(story.state.to_records().all(|record| record.level() == FeatureLevel(1)));
    raise(&mut story.state);
    story.act(Deed::Tick);
    story.respond_to_the_end();
    story.check();
    assert_eq!(story.respond_to_the_end(), 1);
}
