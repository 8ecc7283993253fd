//! Describes each wait for an operator, with the command that ends it.

use std::collections::BTreeSet;

use carrack_authority::{
    plan::waits::{Detail, PartyKind, Wait, WaitKind, WaitState},
    revocation::crl::LATE_AFTER,
    roots::{mesh::MeshKind, party::LocatedParty},
    spiffe::Name,
    state::RootDependency,
    text::error_text::counted,
    time::{Timestamp, format_short_duration},
};

use crate::status::{lagging_parties::DELAY_TOLERANCE, meshes};

pub(crate) fn describe(wait: &Wait, now: Timestamp) -> String {
    match &wait.detail {
        Detail::Datacenter { name, last_report: Some(reported_at), missing, .. } => {
            format!("datacenter {name} {missing} (last report {} ago)", format_short_duration(now.since(*reported_at)))
        }
        Detail::Datacenter { name, last_report: None, missing, .. } => format!(
            "datacenter {name} {missing} (it has never reported its status; it may need to be reattached after a \
             promotion, or upgraded)"
        ),
        Detail::Servers(servers) => describe_servers(wait, &list(servers), now),
        Detail::Mesh(mesh) if wait.is_blocking() => meshes::describe_wait(mesh),
        Detail::Mesh(mesh) => format!("a mesh is cut off: {}", meshes::describe_cut_off(mesh)),
        Detail::CrlGap(gap) => format!("verifiers enforce CRLs, but {gap}"),
        Detail::Dependency(dependency) => describe_dependency(dependency),
        Detail::None => match describe_harm(wait) {
            Some(harm) => format!("{harm}{}", describe_reporters(wait)),
            None => describe_step(wait, now),
        },
    }
}

/// Any token with `service:write` can send a false report, so the operator needs to know which one did.
fn describe_reporters(wait: &Wait) -> String {
    if wait.parties.reporters.is_empty() {
        return String::new();
    }

    let tokens = Vec::from_iter(wait.parties.reporters.iter().map(ToString::to_string));
    format!(". Reported with the token {}", tokens.join(", "))
}

/// Describes a step that waits for the parties.
fn describe_step(wait: &Wait, now: Timestamp) -> String {
    let advice = overdue_advice(wait, now);
    let parties = &wait.parties;
    let key = format_key(wait);
    let deadline = format_deadline(wait);
    let names = if parties.count == 0 { String::new() } else { format!("; waiting for {parties}") };

    match wait.kind {
        WaitKind::RootLoad => format!("the programs have until {deadline} to load the new root{names}"),
        WaitKind::PodBundle => format!(
            "Kubernetes has not stored the new root in the ClusterTrustBundle of the auth method {parties}; run \
             `carrack status` to see why"
        ),
        WaitKind::Partners => format!("partners (federated trust domains) have until {deadline} to fetch the new root"),
        WaitKind::RotationCrls => {
            format!("the CRL subscribers have until {deadline} to load the new CRLs{names}{advice}")
        }
        WaitKind::Pause => "the rotation is paused before activation: `carrack ca resume` continues it, `carrack ca \
                            rollback` rolls it back"
            .into(),
        WaitKind::Renewal if wait.is_blocking() => format!("certificates under root {key} are being renewed{names}"),
        WaitKind::Renewal => format!("{parties} is unreachable, and had certificates in use under root {key}"),
        WaitKind::LeafLoad => format!(
            "before root {key} is removed, the programs have until {deadline} to load their renewed certificates{names}"
        ),
        WaitKind::NewIssuerCrl | WaitKind::RenewedIssuerCrl => {
            format!("the CRL subscribers have until {deadline} to load the CRL of the new issuer {key}{names}{advice}")
        }
        WaitKind::IssuerRenewal => {
            format!("the certificates of issuer {key} must be renewed before its withdrawal{names}")
        }
        WaitKind::IssuerLoad if !wait.is_blocking() => format!(
            "the programs of {parties} have not loaded their renewed certificates in time, so the withdrawal of issuer \
             {key} cuts them off until they do. Check their reload hooks"
        ),
        WaitKind::IssuerLoad => format!(
            "before issuer {key} is withdrawn, the programs have until {deadline} to load their renewed \
             certificates{names}"
        ),
        WaitKind::JwtKey => format!("{parties} has until {deadline} to publish the JWT-SVID key {key}"),
        kind => format!("{}: {parties}", kind.rule().description),
    }
}

/// Describes parties that a change has left behind. Returns `None` for any other wait.
fn describe_harm(wait: &Wait) -> Option<String> {
    let parties = &wait.parties;
    let key = format_key(wait);

    Some(match wait.kind {
        _ if parties.kind == PartyKind::Mesh => format!("the proxies of {parties} still trust a revoked root"),
        WaitKind::RevokedRoot => format!(
            "the programs of {parties} still accept certificates under the revoked root {key}. {}",
            remedy(wait)
        ),
        WaitKind::RootMissing => {
            format!("the programs of {parties} lack root {key}, and reject its certificates. {}", remedy(wait))
        }
        WaitKind::NextRootMissing => format!(
            "the programs of {parties} are disconnected and cannot verify the new root, so they will reject new \
             certificates once it is active. {}",
            remedy(wait)
        ),
        WaitKind::MissedRevocation => format!(
            "a certificate, an issuer, a JWT-SVID key or a federated bundle was revoked or withdrawn after the last \
             contact with {parties}, so it may still be accepted there. {}",
            remedy(wait)
        ),
        WaitKind::WithdrawnLeaf => format!(
            "the programs of {parties} still present a certificate of the withdrawn issuer {key}, which verifiers \
             reject. {}",
            remedy(wait)
        ),
        WaitKind::CrlMissing => format!(
            "these CRL subscribers lack the CRL of an issuer that already signs, and reject its certificates: \
             {parties}{}",
            host_advice(wait)
        ),
        WaitKind::CrlLate => format!(
            "these CRL subscribers have not loaded the CRLs within {} s, so they may accept revoked certificates, and \
             new issuers wait for them: {parties}{}",
            LATE_AFTER.as_secs(),
            host_advice(wait)
        ),
        WaitKind::JwtKey if wait.state == WaitState::Harmful => format!(
            "{parties} has not confirmed the JWT-SVID key {key}, so its verifiers may reject the JWT-SVIDs that this \
             key signs. {}",
            remedy(wait)
        ),
        WaitKind::JwtKeyRenewal => format!(
            "the primary ({parties}) is unreachable, so this datacenter cannot publish new JWT-SVID keys. From {}, not \
             all of its servers can issue JWT-SVIDs. Restore the connection, or promote a secondary",
            format_deadline(wait)
        ),
        _ => return None,
    })
}

fn remedy(wait: &Wait) -> String {
    if is_for_secondary(wait) {
        return "Restore its connection to the primary, or run `carrack federation remove` if it is lost".into();
    }
    let Some(lease) = wait.parties.lease else {
        return "Check the reload hooks, and the log of the process that writes the files".into();
    };

    let advice = match wait.parties.kind {
        PartyKind::Datacenter => format!(
            "Reattach that former primary, or join its agents to another datacenter. If the programs no longer run, \
             run `{}`",
            dismissal(wait)
        ),
        PartyKind::Program => format!("Start or reconnect each `carrack leaf get --renew`. {}", gone_advice(wait)),
        _ => format!("Start or reconnect each agent. {}", gone_advice(wait)),
    };
    format!("{advice}. Their last certificate expires at {}", lease.floor_to_second())
}

/// Every rotation waits for a few seconds, which needs no advice.
fn overdue_advice(wait: &Wait, now: Timestamp) -> String {
    if now.since(wait.since) < DELAY_TOLERANCE {
        return String::new();
    }
    host_advice(wait)
}

/// Returns the sentences to append for parties that may be connected or not.
fn host_advice(wait: &Wait) -> String {
    if let Some(datacenter) = wait.parties.owners.iter().find_map(LocatedParty::as_datacenter) {
        return format!(". `carrack ca status --dc {datacenter}` names them");
    }
    if hosts(wait).is_empty() {
        return String::new();
    }

    format!(". Start a host that is down, or check its log. {}", gone_advice(wait))
}

fn gone_advice(wait: &Wait) -> String {
    let hosts = hosts(wait);

    // Some of several hosts may be alive, so there is no single command for them.
    let [only] = hosts[..] else { return "`carrack status` has the command for each host that is destroyed".into() };

    format!("If its host is destroyed, run `carrack ca dismiss --party {} --gone --dc {}`", only.id, only.datacenter)
}

/// Returns the distinct agents and programs behind the parties of a wait.
fn hosts(wait: &Wait) -> Vec<&LocatedParty> {
    let hosts = wait.parties.owners.iter().filter(|owner| owner.id.is_workload_host());
    BTreeSet::from_iter(hosts).into_iter().collect()
}

/// Returns a command that ends the wait without its parties.
pub(super) fn command(wait: &Wait) -> Option<String> {
    let arguments = match (wait.kind, &wait.detail) {
        (WaitKind::ServerIssuers | WaitKind::JwtKeyRenewal, _) => return None,
        (WaitKind::Pause, _) => "ca resume".into(),
        (WaitKind::Partners, _) => "ca resume --skip-partner-wait".into(),
        (_, Detail::Mesh(mesh)) if mesh.kind() == MeshKind::Linkerd => "ca confirm-mesh linkerd".into(),
        (_, Detail::Mesh(_)) => "ca confirm-mesh istio".into(),
        _ if wait.parties.kind == PartyKind::Mesh => "ca confirm-mesh MESH".into(),
        (WaitKind::JwtKey | WaitKind::RootMissing | WaitKind::RevokedRoot, _) if is_for_secondary(wait) => {
            "federation remove NAME".into()
        }
        // Only a revocation ends these early, and an ordinary rotation is no reason for that.
        (WaitKind::LeafExpiry | WaitKind::Renewal, _) => return None,
        // The cause of a host that is down has a safe command, and a connected host needs none.
        (WaitKind::IssuerRenewal | WaitKind::IssuerLoad, _) => return None,
        (WaitKind::LeafLoad, _) => {
            format!("ca revoke --root {} --force", wait.key?)
        }
        (WaitKind::NewIssuerCrl | WaitKind::RenewedIssuerCrl | WaitKind::CrlMissing | WaitKind::CrlLate, _) => {
            "ca crl-subscribers --remove ID".into()
        }
        (
            WaitKind::NextRootMissing
            | WaitKind::RootMissing
            | WaitKind::RevokedRoot
            | WaitKind::MissedRevocation
            | WaitKind::WithdrawnLeaf,
            _,
        ) => {
            return Some(dismissal(wait));
        }
        _ => "ca rotate --force-activate".into(),
    };
    Some(format!("carrack {arguments}"))
}

/// A secondary has no lease, unlike a former primary.
fn is_for_secondary(wait: &Wait) -> bool {
    wait.parties.kind == PartyKind::Datacenter && wait.parties.lease.is_none()
}

fn dismissal(wait: &Wait) -> String {
    let id = if let [only] = wait.parties.named.as_slice() { only } else { "ID" };
    format!("carrack ca dismiss --party {id}")
}

fn describe_servers(wait: &Wait, servers: &str, now: Timestamp) -> String {
    match wait.parties.count {
        _ if wait.kind == WaitKind::ServerIssuers => format!(
            "there is no issuer certificate signed by the new root yet on {servers}; run `carrack status` to see why"
        ),
        _ if servers.is_empty() => format!(
            "a server was removed during the rotation, and agents do not have the new root yet ({}){}",
            wait.parties,
            overdue_advice(wait, now)
        ),
        // No agent is known to lag. The server is still counting its agents, or waiting for the agents that were
        // connected before it restarted.
        0 => format!(
            "{servers} must still report that all connected agents have the new root; a server that has just \
             restarted waits until every registered agent has it, for at most one minute"
        ),
        lagging => format!(
            "agents connected to {servers} do not have the new root yet ({lagging} lagging: {}){}",
            wait.parties,
            overdue_advice(wait, now)
        ),
    }
}

fn format_key(wait: &Wait) -> String {
    wait.key.map(|key| key.to_string()).unwrap_or_default()
}

/// A rotation that is only planned has no `ack_timeout` yet.
fn format_deadline(wait: &Wait) -> String {
    wait.deadline.map_or_else(|| "--ack-timeout".into(), |deadline| deadline.to_string())
}

/// Describes why a retired root is still in the trust bundle.
fn describe_dependency(dependency: &RootDependency) -> String {
    match dependency {
        RootDependency::Leaves { datacenter, unexpired: 0, until } => {
            format!(
                "no recorded certificate{} is still valid; the root is kept until {until}, to allow for clock skew and \
                 for certificates that are not in the issuance log",
                in_datacenter(datacenter.as_ref())
            )
        }
        RootDependency::Leaves { datacenter, unexpired, until } => {
            let location = in_datacenter(datacenter.as_ref());
            let verb = if *unexpired == 1 { "is" } else { "are" };
            format!(
                "{}{location} {verb} still valid; the root is kept until {until}",
                counted(*unexpired, "certificate")
            )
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
    datacenter.map_or_else(|| " in this datacenter".into(), |name| format!(" in datacenter {name}"))
}

fn list(names: &[Name]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
