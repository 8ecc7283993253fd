//! Builds the false statements of a lying secondary from the state that it has replicated.

use carrack_authority::{
    State,
    federation::Datacenter,
    id::Revision,
    recovery::{
        history::{Epoch, EpochCause, PrimaryHistory},
        promotion::{PROMOTION_CERTIFICATE_TTL, PromotionCertificate, RoleReport},
        switchover::{Switchover, SwitchoverId, SwitchoverPhase},
    },
};
use uuid::Uuid;

/// No honest epoch has this ID.
const FORGED_EPOCH: Uuid = Uuid::from_u128(1);
/// A well-formed ECDSA signature, with 1 for both of its integers.
const FORGED_SIGNATURE: [u8; 8] = [0x30, 6, 2, 1, 1, 2, 1, 1];

/// A false statement about the roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forgery {
    /// The liar was promoted, and has a certificate.
    Promotion,
    /// The primary has switched over to the liar.
    Switchover,
    /// The other secondary was promoted, and the liar follows it.
    ThirdParty,
    /// The liar was the primary in an earlier epoch, as a former primary would claim after a rollback.
    Outdated,
}

impl Forgery {
    /// Returns the statements that the liar can make from its state.
    pub(super) fn possible(liar: &State) -> Vec<Self> {
        let mut forgeries = vec![Self::Promotion, Self::Switchover, Self::ThirdParty];

        if liar.recovery().history().epochs.len() > 1 {
            forgeries.push(Self::Outdated);
        }
        forgeries
    }

    /// Returns whether a primary cannot distinguish this statement from a true claim of the liar.
    pub(super) const fn is_credible_claim(self) -> bool {
        matches!(self, Self::Promotion | Self::Switchover)
    }

    pub(super) fn report(self, liar: &State) -> RoleReport {
        let own = liar.own_datacenter().expect("the liar is not initialized");

        match self {
            Self::Promotion => {
                let previous = liar.recovery().history().latest().map(|epoch| epoch.id).unwrap_or_default();
                let certificate = PromotionCertificate {
                    cluster: own.cluster,
                    epoch: FORGED_EPOCH,
                    previous,
                    expires_at: liar.now().plus(PROMOTION_CERTIFICATE_TTL),
                    signature: FORGED_SIGNATURE.to_vec(),
                };

                let history = extend_history(liar, &own, EpochCause::Promotion);
                RoleReport { history, certificate: Some(certificate), ..RoleReport::default() }
            }
            Self::Switchover => {
                let from = liar.cluster().primary().expect("the liar is not a secondary").clone();
                let id = SwitchoverId { from, to: own.name.clone(), revision: Revision(1) };
                let switchover = Switchover { id, phase: SwitchoverPhase::Confirmed, since: liar.now() };

                let history = extend_history(liar, &own, EpochCause::Switchover);
                RoleReport { history, switchover: Some(switchover), ..RoleReport::default() }
            }
            Self::Outdated => {
                let first = liar.recovery().history().epochs[0].clone();
                let epochs = vec![Epoch { primary: own.name.clone(), cluster: own.cluster, ..first }];

                RoleReport { history: PrimaryHistory { epochs }, ..RoleReport::default() }
            }
            Self::ThirdParty => {
                let other = liar.federation().datacenters().find(|other| !other.is_primary);
                let other = other.expect("the liar knows no other secondary");
                let other = Datacenter { is_primary: true, ..Datacenter::clone(other) };

                let history = extend_history(liar, &other, EpochCause::Promotion);
                RoleReport { primary: Some(other), history, ..RoleReport::default() }
            }
        }
    }
}

fn extend_history(liar: &State, primary: &Datacenter, cause: EpochCause) -> PrimaryHistory {
    let mut history = liar.recovery().history().clone();

    history.epochs.push(Epoch {
        id: FORGED_EPOCH,
        primary: primary.name.clone(),
        cluster: primary.cluster,
        cause,
        revision: Revision(1),
        inherited: None,
    });
    history
}
