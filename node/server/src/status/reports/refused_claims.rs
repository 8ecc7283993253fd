//! Remembers refused promotion claims, in the datacenter that refuses them and in the one that sends them.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{
    State,
    id::Revision,
    recovery::{promotion::ClaimRefusal, takeover::LostServers},
    spiffe::Name,
};
use carrack_base::log;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a refusal is reported. A promoted datacenter repeats its claim about every 10 s, or more often.
const REFUSAL_TTL: Duration = Duration::from_secs(60);
/// The reason why the claim of a former primary is refused.
pub const OUTDATED_CLAIM: &str = "it has returned to a state from before it was replaced";

/// The recent refusals that one server has taken part in.
#[derive(Default)]
pub struct RefusedClaims {
    /// Each member's last claim. The revision of its admission excludes claims before a reattachment.
    received: Mutex<BTreeMap<(Name, Revision), ReceivedClaim>>,
    /// The old primary that last refused this datacenter's claim.
    sent: Mutex<Option<(LostServers, Instant)>>,
}

struct ReceivedClaim {
    refused_at: Instant,
    /// Whether the claim came from a state that this primary has succeeded.
    is_outdated: bool,
}

impl RefusedClaims {
    /// Records that this server has refused the claim of `datacenter`. `refusal` is `None` if the claim is outdated.
    pub fn record_received(&self, state: &State, datacenter: &Name, refusal: Option<ClaimRefusal>) {
        let Some(member) = state.federation().datacenter(datacenter) else { return };

        let mut received = self.received.lock();
        received.retain(|_, claim| claim.refused_at.elapsed() < REFUSAL_TTL);

        let claim = ReceivedClaim { refused_at: Instant::now(), is_outdated: refusal.is_none() };
        if received.insert((datacenter.clone(), member.created), claim).is_none() {
            let reason = refusal.map_or_else(|| OUTDATED_CLAIM.into(), |refusal| refusal.to_string());
            log::error!(%datacenter, reason, "refused another datacenter's claim to be the primary");
        }
    }

    /// Records that a former primary has refused this datacenter's claim.
    pub(crate) fn record_sent(&self, former_primary: &LostServers) {
        *self.sent.lock() = Some((former_primary.clone(), Instant::now()));
    }

    /// Forgets the refusal of a former primary that has now accepted this datacenter's claim.
    pub(crate) fn clear_sent(&self, former_primary: &LostServers) {
        self.sent.lock().take_if(|(refuser, _)| refuser == former_primary);
    }

    pub(super) fn problem(&self, state: &State) -> Option<String> {
        if state.cluster().primary().is_some() {
            return None;
        }

        self.sent_problem(state).or_else(|| self.received_problem(state))
    }

    fn sent_problem(&self, state: &State) -> Option<String> {
        let (lost, refused_at) = self.sent.lock().clone()?;
        let LostServers::Primary(name, _) = &lost else { return None };
        if refused_at.elapsed() >= REFUSAL_TTL || state.federation().has_rejoined(&lost) {
            return None;
        }

        Some(format!(
            "the old primary `{name}` has refused this datacenter's promotion, so both act as the primary. Run \
             `carrack status` in `{name}` for the reason. If it shows none, `{name}` no longer lists this datacenter. \
             Keep one primary, and reattach the other to it (docs/runbooks/reattach.md)"
        ))
    }

    fn received_problem(&self, state: &State) -> Option<String> {
        let received = self.received.lock();

        state.federation().datacenters().find_map(|member| {
            let name = &member.name;
            let claim = received.get(&(name.clone(), member.created))?;
            if claim.refused_at.elapsed() >= REFUSAL_TTL {
                return None;
            }
            if claim.is_outdated {
                return Some(format!(
                    "the claim of datacenter `{name}` to be the primary was refused, because {OUTDATED_CLAIM}. Run \
                     `carrack federation token --datacenter {name}` here, and restart one server of `{name}` with \
                     `--join-primary TOKEN` (docs/runbooks/reattach.md)"
                ));
            }

            let refusal = state.claim_refusal(name)?;
            Some(format!(
                "the claim of datacenter `{name}` to be the primary was refused, because {refusal}. If no operator \
                 promoted it, run `carrack ca revoke --datacenter {name}`. Otherwise keep one primary, and reattach \
                 the other to it (docs/runbooks/reattach.md)"
            ))
        })
    }
}
