//! Operator-facing descriptions of the conditions that block a root rotation or keep a retired root in the trust
//! bundle.

use carrack_authority::{
    State,
    error_text::counted,
    plan::{
        crl::CrlWait,
        rotate::{LocalPrerequisite, RemotePrerequisite, RotationBlocker, RotationPlan, RotationStep, ScheduleBlocker},
    },
    rotation::Rotation,
    spiffe::Name,
    stable_text::FORCE_ACTIVATE,
    state::RootDependency,
    time::{Timestamp, format_go_duration},
};
use carrack_client::ca::{
    PHASE_ABANDONING, PHASE_ACTIVATED, PHASE_CROSS_SIGNING, PHASE_GENERATING, RotationWait, WaitKind,
};

use crate::monitoring::meshes;

/// Returns the name of the rotation's current phase.
pub(super) fn phase(state: &State, rotation: &Rotation, is_paused: bool, next: &RotationPlan) -> &'static str {
    match (&next.step, rotation.activated_at) {
        (Some(RotationStep::GenerateRoot { .. }), _) => PHASE_GENERATING,
        (Some(RotationStep::CrossSign { .. }), _) => PHASE_CROSS_SIGNING,
        (Some(RotationStep::Activate { .. }), _) => "activating",
        (Some(RotationStep::Abandon { .. }), _) => PHASE_ABANDONING,
        (_, Some(_)) => PHASE_ACTIVATED,
        _ if state.cluster().is_halted() => "halted",
        _ if is_paused => "paused",
        _ => "waiting",
    }
}

/// Describes a condition that blocks a rotation.
pub(super) fn wait(blocker: &RotationBlocker, rotation: &Rotation, now: Timestamp) -> RotationWait {
    let (kind, datacenter, until) = match blocker {
        RotationBlocker::Local(prerequisite) => return local_wait(prerequisite),
        RotationBlocker::Paused => (WaitKind::Paused, None, None),
        RotationBlocker::Datacenter { name, .. } => (WaitKind::Datacenter, Some(name.to_string()), None),
        RotationBlocker::Partners { until } => (WaitKind::Partners, None, Some(until.to_string())),
        RotationBlocker::Mesh(_) => (WaitKind::Mesh, None, None),
        RotationBlocker::Crls(CrlWait::Root(_)) => (WaitKind::Crls, None, None),
        RotationBlocker::Crls(CrlWait::Subscribers { until, .. }) => (WaitKind::Crls, None, Some(until.to_string())),
        RotationBlocker::Decision => (WaitKind::OperatorDecision, None, None),
    };
    RotationWait { kind, message: describe_wait(blocker, rotation, now), datacenter, servers: Vec::new(), until }
}

/// Describes what this datacenter's servers and agents still need before the new root can be activated.
pub(super) fn local_wait(prerequisite: &LocalPrerequisite) -> RotationWait {
    let (kind, servers) = match prerequisite {
        LocalPrerequisite::Agents { servers, .. } => (WaitKind::Agents, &servers[..]),
        LocalPrerequisite::Issuers { servers } => (WaitKind::Issuers, &servers[..]),
        LocalPrerequisite::PodBundles { .. } => (WaitKind::PodBundles, &[][..]),
    };
    let servers = servers.iter().map(Name::to_string).collect();
    RotationWait { kind, message: describe_local_wait(prerequisite), servers, ..RotationWait::default() }
}

fn describe_wait(waits: &RotationBlocker, rotation: &Rotation, now: Timestamp) -> String {
    match waits {
        RotationBlocker::Paused => format!(
            "the rotation is paused before activation: `carrack ca resume` continues it, `carrack ca rollback` \
             rolls it back (rotation {})",
            rotation.id
        ),
        RotationBlocker::Local(lacks) => describe_local_wait(lacks),
        RotationBlocker::Datacenter { name, heard_at: Some(at), lacks, .. } => {
            format!(
                "datacenter {name} {lacks} (last report {} ago)",
                carrack_authority::time::format_short_duration(now.since(*at))
            )
        }
        RotationBlocker::Datacenter { name, heard_at: None, lacks, .. } => {
            format!(
                "datacenter {name} {lacks} (it has never reported its status; it may need to be reattached after a \
                 promotion, or its servers may run a release that does not support root rotation)"
            )
        }
        RotationBlocker::Partners { until } => {
            format!("partners (federated trust domains) have until {until} to fetch the new root")
        }
        RotationBlocker::Mesh(mesh) => meshes::describe_wait(mesh),
        RotationBlocker::Crls(wait) => wait.to_string(),
        RotationBlocker::Decision => {
            let waited = format_go_duration(rotation.ack_timeout);
            format!(
                "the rotation has waited for {waited}: `carrack ca rotate {FORCE_ACTIVATE}` activates the new root \
                 without waiting for the agents and servers that do not have it yet; they then rely on the \
                 cross-signed certificate"
            )
        }
    }
}

/// Describes the parties that could no longer verify peer certificates if activation were forced despite `waits`. A
/// cross-signed certificate links the new root only to the immediately preceding root.
pub(super) fn describe_forced_impact(waits: &RotationBlocker, rotation: &Rotation) -> Option<String> {
    match waits {
        RotationBlocker::Datacenter { lacks: RemotePrerequisite::Activation | RemotePrerequisite::Issuers, .. } => None,
        RotationBlocker::Datacenter { has_active: true, .. } if rotation.is_cross_signed => None,
        RotationBlocker::Datacenter { name, has_active: true, .. } => Some(format!(
            "agents in datacenter {name} that lack the new root cannot verify services of another datacenter until \
             they receive it, because there is no cross-signed certificate"
        )),
        RotationBlocker::Datacenter { name, has_active: false, .. } => Some(format!(
            "datacenter {name} cannot verify peers of another datacenter until it reconnects: it has not confirmed \
             receiving the new root or the currently active root, and no cross-signed certificate links the new root \
             to an older one"
        )),
        RotationBlocker::Local(LocalPrerequisite::Agents { named, .. })
            if !rotation.is_cross_signed && !named.is_empty() =>
        {
            Some(format!(
                "workloads on {} cannot verify any service until their agents receive the new root, because there \
                 is no cross-signed certificate",
                list(named)
            ))
        }
        RotationBlocker::Local(LocalPrerequisite::PodBundles { methods }) => Some(format!(
            "the pods of the auth method {} get no certificates until its ClusterTrustBundle has the new root",
            list(methods)
        )),
        RotationBlocker::Partners { .. } if !rotation.is_cross_signed => Some(
            "partners (federated trust domains) that have not fetched the new root reject all new certificates, \
             because there is no cross-signed certificate"
                .into(),
        ),
        RotationBlocker::Mesh(mesh) => Some(meshes::describe_cut_off(mesh)),
        RotationBlocker::Crls(CrlWait::Root(gap)) => {
            Some(format!("CRL subscribers may reject all new certificates: {gap}"))
        }
        RotationBlocker::Crls(CrlWait::Subscribers { missing, .. }) => missing.describe().map(|names| {
            format!("these CRL subscribers reject all new certificates until they have loaded the new CRLs: {names}")
        }),
        RotationBlocker::Local(_)
        | RotationBlocker::Paused
        | RotationBlocker::Decision
        | RotationBlocker::Partners { .. } => None,
    }
}

/// Describes why scheduled root rotation is blocked.
pub(super) const fn describe_schedule_block(held: ScheduleBlocker) -> &'static str {
    match held {
        ScheduleBlocker::UnderExternalCa => {
            "the active root is signed by your own external CA, and an automatically generated root would not be; \
             supply the next root with `carrack ca config PrivateKey=@FILE RootCert=@FILE`"
        }
        ScheduleBlocker::CannotCrossSign => {
            "the active root's path length constraint does not allow cross-signing the next root, so clients that \
             verify certificates without an agent would fail; to rotate anyway, run `carrack ca rotate \
             --without-cross-signing`"
        }
    }
}

fn describe_local_wait(lacks: &LocalPrerequisite) -> String {
    match lacks {
        // No agent is known to lag. The server is still counting its agents, or waiting for the agents that were
        // connected before it restarted.
        LocalPrerequisite::Agents { servers, lagging: 0, .. } => format!(
            "waiting for {} to report that all connected agents have the new root; a server that has just \
             restarted waits until every registered agent has it, for at most one minute",
            list(servers)
        ),
        LocalPrerequisite::Agents { servers, lagging, named } => {
            let which = if named.is_empty() { String::new() } else { format!(", including {}", list(named)) };
            format!(
                "agents connected to {} do not have the new root yet ({lagging} lagging{which}); if an agent does \
                 not recover, stop it (the rotation skips it one minute later) or remove it with `carrack agent \
                 remove`",
                list(servers)
            )
        }
        LocalPrerequisite::PodBundles { methods } => format!(
            "Kubernetes has not stored the new root in the ClusterTrustBundle of the auth method {}; run `carrack \
             status` to see why",
            list(methods)
        ),
        LocalPrerequisite::Issuers { servers } => {
            format!(
                "there is no issuer certificate signed by the new root yet on {}; run `carrack status` to see why",
                list(servers)
            )
        }
    }
}

/// Describes why a retired root is still in the trust bundle.
pub(super) fn describe_dependency(depends: &RootDependency) -> String {
    match depends {
        RootDependency::Leaves { datacenter, unexpired: 0, until } => {
            format!(
                "no recorded certificate{} is still valid; the root is kept until {until}, to allow for clock skew and \
                 for certificates that are not in the issuance log",
                in_datacenter(datacenter.as_ref())
            )
        }
        RootDependency::Leaves { datacenter, unexpired, until } => {
            let there = in_datacenter(datacenter.as_ref());
            let verb = if *unexpired == 1 { "is" } else { "are" };
            format!("{}{there} {verb} still valid; the root is kept until {until}", counted(*unexpired, "certificate"))
        }
        RootDependency::NoFence { datacenter, until } => format!(
            "datacenter {datacenter} has not confirmed that it stopped issuing under this root; wait until {until}, \
             when no issuer of it can be valid any more, or remove the datacenter with `carrack federation remove \
             {datacenter}`"
        ),
        RootDependency::Consul { until: None } => {
            "Consul may still issue certificates under this root; run `carrack import finish` once it has stopped"
                .into()
        }
        RootDependency::Consul { until: Some(until) } => {
            format!("certificates from Consul may be valid until {}", until.floor_to_second())
        }
        RootDependency::NotRetired => "certificates are being issued, or will be issued, under this root".into(),
    }
}

fn in_datacenter(datacenter: Option<&Name>) -> String {
    datacenter.map_or_else(String::new, |name| format!(" in datacenter {name}"))
}

fn list(names: &[Name]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
