//! What a rotation and a retired root wait for, in words for operators.

use carrack_authority::{
    State,
    plan::rotate::{Held, Lacks, LacksHere, Next, Rotate, Waits},
    rotation::Rotation,
    spiffe::Name,
    stable_text::FORCE_ACTIVATE,
    state::Depends,
    time::{Timestamp, span},
};

/// Where a rotation is.
pub(super) fn phase(state: &State, rotation: &Rotation, next: &Next) -> &'static str {
    match (&next.step, rotation.activated_at) {
        (Some(Rotate::MakeRoot { .. }), _) => "making the root",
        (Some(Rotate::Bridge { .. }), _) => "making the bridge",
        (Some(Rotate::Activate { .. }), _) => "activating",
        (Some(Rotate::Abandon { .. }), _) => "giving up, its root is not valid yet",
        (_, Some(_)) => "activated, other datacenters follow",
        _ if state.is_halted() => "halted",
        _ if rotation.is_paused => "paused",
        _ => "waiting",
    }
}

/// What a rotation waits for.
pub(super) fn waits(waits: &Waits, rotation: &Rotation, now: Timestamp) -> String {
    match waits {
        Waits::Paused => format!(
            "it is paused before it activates: `carrack ca resume` continues it, `carrack ca rollback` rolls it back (rotation {})",
            rotation.id
        ),
        Waits::Here(lacks) => lacks_here(lacks),
        Waits::Datacenter { name, heard_at: Some(at), lacks, .. } => {
            format!("datacenter {name} {lacks} (last heard {} ago)", carrack_authority::time::readable(now.since(*at)))
        }
        Waits::Datacenter { name, heard_at: None, lacks, .. } => {
            format!(
                "datacenter {name} {lacks} (it has never reported: its servers may run a release without rotations)"
            )
        }
        Waits::Partners { until } => {
            format!("partners (federated trust domains) have until {until} to fetch the new root")
        }
        Waits::Decision => {
            let waited = span(rotation.ack_timeout);
            format!(
                "it has waited for {waited}: `carrack ca rotate {FORCE_ACTIVATE}` continues without the agents and servers that do not have \
                 the new root yet; they rely on the bridge"
            )
        }
    }
}

/// Who can verify nobody any more, if a rotation goes on without those that it waits for. A bridge leads back by one root.
pub(super) fn cut_off(waits: &Waits, rotation: &Rotation) -> Option<String> {
    match waits {
        Waits::Datacenter { lacks: Lacks::Activation | Lacks::Issuers, .. } => None,
        Waits::Datacenter { has_active: true, .. } if rotation.is_bridged => None,
        Waits::Datacenter { name, has_active: true, .. } => Some(format!(
            "agents in datacenter {name} without the new root verify no service of another datacenter until they receive it: there is no bridge"
        )),
        Waits::Datacenter { name, has_active: false, .. } => Some(format!(
            "nobody in datacenter {name} verifies anybody of another datacenter until it is back: it has not said that it has the active root \
             either, and the bridge leads back by one root"
        )),
        Waits::Here(LacksHere::Agents { named, .. }) if !rotation.is_bridged && !named.is_empty() => Some(format!(
            "workloads of {} verify no service until their agents have the new root: there is no bridge",
            list(named)
        )),
        Waits::Partners { .. } if !rotation.is_bridged => Some(
            "partners that have not fetched the new root reject all new certificates: there is no cross-signed certificate".into(),
        ),
        Waits::Here(_) | Waits::Paused | Waits::Decision | Waits::Partners { .. } => None,
    }
}

/// Why a schedule does nothing.
pub(super) const fn held(held: Held) -> &'static str {
    match held {
        Held::BelowAnother => {
            "the active root stands below one of your own, and a new one would not: bring the next one with `carrack ca config \
             PrivateKey=@FILE RootCert=@FILE`"
        }
        Held::NoRoomForBridge => {
            "the path length of the active root allows no bridge to the next one, and verifiers without an agent would fail: `carrack ca \
             rotate --without-cross-signing` does it all the same"
        }
    }
}

/// What servers and agents of this datacenter do not have yet.
pub(super) fn lacks_here(lacks: &LacksHere) -> String {
    match lacks {
        // None is known to lag: the server counts them still, or waits for those that spoke to the process before it.
        LacksHere::Agents { servers, lagging: 0, .. } => format!(
            "{} to report that all its agents have the new root: a server that has just started waits a minute for its earlier agents",
            list(servers)
        ),
        LacksHere::Agents { servers, lagging, named } => {
            let which = if named.is_empty() { String::new() } else { format!(", {} among them", list(named)) };
            format!(
                "agents of {} do not have the new root yet: {lagging} lag{which}; one that does not recover is no longer waited for a minute \
                 after it was stopped, or when `carrack agent remove` has removed it",
                list(servers)
            )
        }
        LacksHere::Issuers { servers } => {
            format!("no issuer under the new root yet on {}; `carrack status` says why", list(servers))
        }
    }
}

/// Why a retired root is still in the bundle.
pub(super) fn depends(depends: &Depends) -> String {
    match depends {
        Depends::Leaves { datacenter, unexpired: 0, until } => {
            format!("the last leaf{} has ended; every clock has passed it at {until}", there(datacenter.as_ref()))
        }
        Depends::Leaves { datacenter, unexpired, until } => {
            let there = there(datacenter.as_ref());
            format!("{unexpired} leaves{there} are still valid; it is kept until {until}")
        }
        Depends::NoFence { datacenter, until } => format!(
            "datacenter {datacenter} has not confirmed that it issues nothing more under it; the last of its issuers expires at {until}, \
             or `carrack federation remove {datacenter}` gives it up"
        ),
        Depends::NotRetired => "leaves are, or will be, issued under it".into(),
    }
}

fn there(datacenter: Option<&Name>) -> String {
    datacenter.map_or_else(String::new, |name| format!(" in datacenter {name}"))
}

fn list(names: &[Name]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
