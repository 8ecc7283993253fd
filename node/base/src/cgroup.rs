//! Determines the pod or the systemd unit of a process from `/proc/PID/cgroup` (cgroups(7)).
//!
//! A workload can create and name cgroups below its own. A path is therefore matched from its start, which the kubelet
//! or systemd controls, and is never searched.

mod host_processes;

use std::{collections::BTreeSet, fmt};

use uuid::Uuid;

pub use self::host_processes::{AllowedCgroup, InvalidCgroupPath};

/// The prefixes that container runtimes put before a container ID.
const RUNTIME_PREFIXES: [&str; 4] = ["", "cri-containerd-", "crio-", "docker-"];
const CONTAINER_ID_LENGTH: usize = 64;
/// The number of hexadecimal digits in a pod UID.
const POD_UID_DIGITS: usize = 32;
/// The number of `..` components from a container's cgroup to the parent of its pod's cgroup.
const LEVELS_TO_OTHER_PODS: usize = 2;
/// Maximum number of characters of a path that a message quotes.
const QUOTED_CHARACTERS_MAX: usize = 300;

/// The kinds of workload to identify.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    pub pods: bool,
    pub units: bool,
    /// Unless this list is empty, a process outside of any pod must be in one of these cgroups.
    pub allowed_cgroups: Vec<AllowedCgroup>,
}

/// The PID namespace of a process, compared with that of the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PidNamespace {
    Shared,
    Foreign,
}

/// One line of a cgroup file: the process's cgroup in one hierarchy.
struct Membership<'a> {
    line: &'a str,
    controllers: &'a str,
    path: Vec<&'a str>,
}

impl<'a> Membership<'a> {
    /// Parses `ID:CONTROLLERS:/PATH`.
    fn parse(line: &'a str) -> Option<Self> {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        Some(Self { line, controllers, path: path.strip_prefix('/')?.split('/').collect() })
    }

    /// Returns whether this is the hierarchy of cgroup v2.
    const fn is_unified(&self) -> bool {
        self.controllers.is_empty()
    }

    /// Returns whether systemd tracks its units in this hierarchy.
    fn is_systemd(&self) -> bool {
        self.is_unified() || self.controllers == "name=systemd"
    }
}

/// The workload that a process belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    /// The process belongs to no workload of an inspected kind.
    #[default]
    Process,
    /// A service of the system's systemd instance, such as `nginx.service`.
    Unit(String),
    Pod {
        uid: String,
        container: String,
    },
    /// The workload cannot be determined, for this reason. The process must not get any identity.
    Unidentified(String),
}

impl Workload {
    const fn is_pod(&self) -> bool {
        matches!(self, Self::Pod { .. })
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process => f.write_str("no pod or unit"),
            Self::Unit(name) => write!(f, "unit {}", quoted(name)),
            Self::Pod { uid, container } => write!(f, "pod {uid}, container {container}"),
            Self::Unidentified(_) => f.write_str("unidentified cgroup"),
        }
    }
}

/// Returns the workload of the process whose cgroup file is `listing`. `own` is the reading process's cgroup file.
pub fn identify(listing: &str, namespace: PidNamespace, own: &str, inspection: &Inspection) -> Workload {
    let mut memberships = Vec::new();
    for line in listing.split_terminator('\n') {
        let Some(membership) = Membership::parse(line) else {
            return Workload::Unidentified(format!("its cgroup file has the invalid line {}", quoted(line)));
        };
        // A hierarchy that the runtime does not manage leaves every process in the root cgroup.
        if membership.path != [""] {
            memberships.push(membership);
        }
    }

    let workload = common_workload(&memberships, &kubelet_root(own), inspection);
    if matches!(workload, Workload::Process | Workload::Unit(_))
        && let Err(refusal) = host_processes::check(&memberships, namespace, inspection)
    {
        return Workload::Unidentified(refusal.to_string());
    }
    workload
}

/// Returns the parent of `kubepods` in the agent's own cgroup file, or else the root cgroup.
fn kubelet_root(own: &str) -> Vec<&str> {
    let root = own.split('\n').filter_map(Membership::parse).find_map(|Membership { path, .. }| {
        let position = path.iter().position(|name| is_kubepods(name))?;
        Some(path[..position].to_vec())
    });
    root.unwrap_or_default()
}

/// Returns the workload on which the hierarchies agree.
fn common_workload(memberships: &[Membership<'_>], kubelet_root: &[&str], inspection: &Inspection) -> Workload {
    let mut classified = Vec::new();
    for membership in memberships {
        let Some(workload) = classify(&membership.path, kubelet_root, inspection) else {
            return Workload::Unidentified(format!(
                "its cgroup {} may belong to a container, but is not where the kubelet puts the containers of pods; \
                 static pods, the agent's own pod and containers outside of Kubernetes get no identity",
                quoted(membership.line)
            ));
        };
        classified.push((membership, workload));
    }

    // With hybrid cgroups, a runtime may manage only the v1 hierarchies. In the unified hierarchy, its containers then
    // stay in the runtime's own cgroup, such as `containerd.service`.
    if classified.iter().any(|(_, workload)| workload.is_pod()) {
        classified.retain(|(membership, workload)| !membership.is_unified() || workload.is_pod());
    }

    // With cgroup v1, systemd gives a unit its own cgroup only for the controllers that the unit uses.
    if classified.iter().any(|(_, workload)| matches!(workload, Workload::Unit(_))) {
        classified.retain(|(membership, workload)| membership.is_systemd() || *workload != Workload::Process);
    }

    let mut workloads: BTreeSet<_> = classified.into_iter().map(|(_, workload)| workload).collect();
    match (workloads.pop_first(), workloads.first()) {
        (Some(one), Some(other)) => Workload::Unidentified(format!("its cgroups conflict ({one}; {other})")),
        (Some(workload), None) => workload,
        (None, _) if inspection.pods => {
            Workload::Unidentified("it is in the root cgroup, or in the agent's own container".into())
        }
        (None, _) => Workload::Process,
    }
}

/// Returns `None` for a path that may belong to a pod that cannot be identified.
fn classify(path: &[&str], kubelet_root: &[&str], inspection: &Inspection) -> Option<Workload> {
    // In a cgroup namespace, the path is relative to the reader's cgroup, and omits the ancestors that both share.
    let levels_up = path.iter().take_while(|name| **name == "..").count();
    let names = &path[levels_up..];

    if inspection.pods {
        let names = names.strip_prefix(kubelet_root).filter(|_| levels_up == 0).unwrap_or(names);
        let is_anchored = levels_up >= LEVELS_TO_OTHER_PODS || names.first().is_some_and(|name| is_kubepods(name));
        if let Some(pod) = parse_pod(names).filter(|_| is_anchored) {
            return Some(pod);
        }
        if (1..=LEVELS_TO_OTHER_PODS).contains(&levels_up) || path.iter().any(|name| resembles_container(name)) {
            return None;
        }
    }

    let unit = parse_unit(names).filter(|_| inspection.units && levels_up == 0);
    Some(unit.map_or(Workload::Process, |name| Workload::Unit(name.into())))
}

/// Matches `[kubepods/][QOS/]POD/CONTAINER`, in the spelling of the cgroupfs driver or the systemd driver.
fn parse_pod(names: &[&str]) -> Option<Workload> {
    let mut names = names.iter().copied().peekable();
    names.next_if(|name| is_kubepods(name));
    names.next_if(|name| {
        let class = name.strip_suffix(".slice").and_then(|slice| slice.rsplit_once("kubepods-"));
        matches!(class.map_or(*name, |(_, class)| class), "burstable" | "besteffort")
    });
    let pod = names.next()?;
    let container = names.next()?;

    let uid = match pod.strip_suffix(".slice") {
        Some(slice) => {
            slice.rsplit_once("-pod").filter(|(parents, _)| parents.contains("kubepods"))?.1.replace('_', "-")
        }
        None => pod.strip_prefix("pod")?.to_owned(),
    };

    let scope = container.strip_suffix(".scope").unwrap_or(container);
    let container =
        RUNTIME_PREFIXES.iter().filter_map(|prefix| scope.strip_prefix(prefix)).find(|id| is_container_id(id))?;

    let is_uid = Uuid::try_parse(&uid).is_ok_and(|parsed| parsed.to_string() == uid);
    is_uid.then(|| Workload::Pod { uid, container: container.into() })
}

/// Returns the first unit below the slices, if it is a service. Everything below `user.slice` belongs to users.
fn parse_unit<'a>(names: &[&'a str]) -> Option<&'a str> {
    let unit = names.iter().find(|name| name.strip_suffix(".slice").is_none())?;
    // systemd adds an underscore to a name that could collide with one of the kernel's files.
    let unit = unit.strip_prefix('_').unwrap_or(unit);
    (names.first() != Some(&"user.slice") && unit.strip_suffix(".service").is_some()).then_some(unit)
}

fn is_kubepods(name: &str) -> bool {
    name == "kubepods" || name.ends_with("kubepods.slice")
}

fn is_container_id(text: &str) -> bool {
    text.len() == CONTAINER_ID_LENGTH && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn resembles_container(name: &str) -> bool {
    let has_uid = |rest: &str| rest.bytes().filter(u8::is_ascii_hexdigit).count() >= POD_UID_DIGITS;
    name.contains("kubepods")
        || name.strip_prefix("pod").is_some_and(has_uid)
        || name.split(|character: char| !character.is_ascii_hexdigit()).any(is_container_id)
}

/// Escapes and shortens text that the inspected process may have chosen.
fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTED_CHARACTERS_MAX).collect::<String>())
}

#[cfg(test)]
mod tests;
