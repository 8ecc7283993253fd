//! Generates the commands of a takeover: promotion, reattachment and handback.

use carrack_authority::{
    Command, State,
    federation::DatacenterInfo,
    id::{FeatureLevel, Revision},
    recovery::{
        command::RecoveryCommand,
        promotion::PromotionLimit,
        switchover::{SwitchoverCommand, SwitchoverPhase},
        takeover::RootKeyLocation,
    },
    roots::root::{Ca, SealedKey},
};

use super::Chooser;
use crate::{scenario::datacenter_info, world::digest};

impl Chooser<'_> {
    pub(super) fn takeover_command(&mut self, state: &State, peer: &State) -> Command {
        match self.below(16) {
            0..2 => self.succession_key(state),
            2 => self.of(&[Command::DismissLostServers, Command::EndHandbackHold]),
            3 => {
                let sealed = RootKeyLocation::Sealed(self.sealed(state));
                let key = self.of(&[sealed, RootKeyLocation::Provider("vault-1".into())]);
                Command::RestoreRootKey { root: self.any_root(state, Ca::Mesh), key }
            }
            5 if state.cluster().supports(FeatureLevel(5)) => Command::PromotePaused,
            4..6 => {
                let root_key = self.once_in(2).then(|| (self.any_root(state, Ca::Mesh), self.sealed(state)));
                Command::Promote { root_key }
            }
            6 => self.reattachment(peer),
            7..9 if state.cluster().supports(FeatureLevel(5)) => self.promotion_limit(state, peer),
            9..11 if state.cluster().supports(FeatureLevel(5)) => self.switchover_step(state, peer).into(),
            11..14 if state.cluster().supports(FeatureLevel(6)) => self.recovery_command(state, peer).into(),
            _ => self.reunification(state, peer),
        }
    }

    fn recovery_command(&mut self, state: &State, peer: &State) -> RecoveryCommand {
        let primary = peer.own_datacenter().unwrap();
        let history = peer.recovery().history().clone();
        let own_primary = state.cluster().primary().and_then(|name| state.federation().datacenter(name));
        let former = own_primary.map_or(primary.cluster, |former| former.cluster);
        let switchover = state.recovery().switchover().or(peer.recovery().switchover());

        match (self.below(10), switchover.map(|switchover| switchover.id.clone())) {
            (0, _) => RecoveryCommand::Follow { former, primary, history, is_former_member: self.once_in(2) },
            (1, _) => RecoveryCommand::StepDown { primary },
            (2, _) => {
                let root_key = self.once_in(2).then(|| (self.any_root(state, Ca::Mesh), self.sealed(state)));
                RecoveryCommand::PromoteMutual { root_key, history, pauses_before_activation: self.once_in(2) }
            }
            (3, _) => RecoveryCommand::PrepareResync { primary: former, inheritance: peer.inheritance() },
            (4, _) => self.of(&[
                RecoveryCommand::DismissLostChanges { count: 1 },
                RecoveryCommand::SpendToken(digest("spent")),
                RecoveryCommand::EndReplicationHold,
            ]),
            (5, Some(id)) => RecoveryCommand::DeclineSwitchover(id),
            (6, Some(id)) => RecoveryCommand::CancelSwitchover(id),
            (7, Some(id)) => {
                let keys = vec![(self.any_root(state, Ca::Mesh), RootKeyLocation::Sealed(self.sealed(state)))];
                RecoveryCommand::PromoteTarget { id, providers: Vec::new(), keys }
            }
            _ => RecoveryCommand::RecordRollback { last_index: Revision(state.index()) },
        }
    }

    /// Returns the next step toward a federation with a single primary.
    fn reunification(&mut self, state: &State, peer: &State) -> Command {
        let DatacenterInfo { name: datacenter, cluster, .. } = datacenter_info(peer);

        if peer.cluster().primary().is_none() && state.cluster().primary() != Some(&datacenter) {
            if state.check_may_reattach().is_err() {
                return Command::Supersede { datacenter, cluster };
            }
            if state.federation().datacenter(&datacenter).is_some() || self.once_in(4) {
                return self.reattachment(peer);
            }
        }
        if state.federation().datacenter(&datacenter).is_none() {
            return self.datacenter_admission(state, peer);
        }

        Command::MergeHandback { datacenter, cluster, part: self.of(&peer.handback()) }
    }

    /// Returns the step that follows the latest phase of either datacenter.
    fn switchover_step(&mut self, state: &State, peer: &State) -> SwitchoverCommand {
        let records = [state, peer].into_iter().filter_map(|site| site.recovery().switchover());
        let Some(latest) = records.max_by_key(|switchover| switchover.phase).filter(|_| !self.once_in(4)) else {
            return self
                .of(&[SwitchoverCommand::Freeze { to: datacenter_info(peer).name }, SwitchoverCommand::Abandon]);
        };

        let id = latest.id.clone();
        match latest.phase {
            SwitchoverPhase::Frozen => SwitchoverCommand::Verify(id),
            SwitchoverPhase::Verified => SwitchoverCommand::Fence { id, cursors: peer.switchover_report().cursors },
            SwitchoverPhase::Fenced => SwitchoverCommand::Promote { id, root_key: None },
            SwitchoverPhase::Promoted => SwitchoverCommand::Confirm(id),
            SwitchoverPhase::Confirmed | SwitchoverPhase::Reattached => {
                SwitchoverCommand::Reattach { id, primary: peer.own_datacenter().unwrap() }
            }
        }
    }

    fn promotion_limit(&mut self, state: &State, peer: &State) -> Command {
        let DatacenterInfo { name: datacenter, cluster, .. } = datacenter_info(peer);
        let servers = state.revoked_servers_of(&datacenter);

        Command::LimitPromotion(match self.below(3) {
            0 => PromotionLimit::Forbid(datacenter),
            1 => PromotionLimit::Allow(datacenter),
            _ => PromotionLimit::ConfirmServerCa { datacenter, cluster, servers },
        })
    }

    fn reattachment(&mut self, peer: &State) -> Command {
        Command::Reattach { primary: Box::new(peer.own_datacenter().unwrap()), is_successor: !self.once_in(3) }
    }

    fn succession_key(&mut self, state: &State) -> Command {
        let mut key = self.new_root(state);
        if !self.once_in(8) {
            key.sealed_key = Some(SealedKey { slots: Vec::new(), ..self.sealed(state) });
        }

        Command::SetSuccessionKey((!self.once_in(5)).then(|| Box::new(key)))
    }
}
