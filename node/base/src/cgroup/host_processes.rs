//! Decides whether a process outside of any pod may use the `unix` auth method. A container chooses its own user IDs,
//! so it could otherwise get the identity of any user of the host.

use std::{fmt, str::FromStr};

use super::{Inspection, LEVELS_TO_OTHER_PODS, Membership, PidNamespace, quoted, resembles_container};

/// The cgroups that contain the host's own processes. Docker and Podman also put their containers there.
const HOST_CGROUPS: [&[&str]; 3] = [&[], &["system.slice"], &["user.slice"]];

/// An entry of `socket.allowed_cgroups`. It covers a cgroup and all cgroups below it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedCgroup(Vec<String>);

#[derive(Debug, thiserror::Error)]
pub enum InvalidCgroupPath {
    #[error("a cgroup's path must start with `/`")]
    Relative,
    #[error("a cgroup's path must not include the mount point /sys/fs/cgroup")]
    MountPoint,
    #[error("a cgroup's path cannot have `*`, or the components `.` and `..`; it already covers the cgroups below it")]
    Pattern,
}

impl FromStr for AllowedCgroup {
    type Err = InvalidCgroupPath;

    fn from_str(text: &str) -> Result<Self, InvalidCgroupPath> {
        let path = text.strip_prefix('/').ok_or(InvalidCgroupPath::Relative)?;
        let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();

        if names.starts_with(&["sys", "fs", "cgroup"]) {
            return Err(InvalidCgroupPath::MountPoint);
        }
        if names.iter().any(|name| matches!(*name, "." | "..") || name.contains('*')) {
            return Err(InvalidCgroupPath::Pattern);
        }

        Ok(Self(names.into_iter().map(str::to_owned).collect()))
    }
}

impl fmt::Display for AllowedCgroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/{}", self.0.join("/"))
    }
}

impl AllowedCgroup {
    fn covers(&self, path: &[&str]) -> bool {
        path.get(..self.0.len()).is_some_and(|prefix| self.0 == prefix)
    }

    fn admits_containers(&self) -> bool {
        !HOST_CGROUPS.iter().any(|path| self.0 == *path)
    }
}

/// The reason why a process cannot use the `unix` auth method, with its cgroup.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("its cgroup {} is not covered by the agent's setting socket.allowed_cgroups", quoted(.0))]
    NotListed(String),
    #[error(
        "it runs in a container or its own PID namespace, in the cgroup {}; if you trust the user IDs of that \
         container, give it its own cgroup, and list that in the agent's setting socket.allowed_cgroups",
        quoted(.0)
    )]
    Container(String),
}

pub(super) fn check(
    memberships: &[Membership<'_>],
    namespace: PidNamespace,
    inspection: &Inspection,
) -> Result<(), Refusal> {
    let allowed = &inspection.allowed_cgroups;
    if !inspection.pods && allowed.is_empty() {
        return Ok(());
    }

    // With hybrid cgroups, `name=systemd` comes first. A runtime may not manage the unified hierarchy there.
    let primary = memberships.iter().find(|membership| membership.is_systemd());
    let path = primary.map(host_path).unwrap_or_default();
    let path_text = format!("/{}", path.join("/"));

    let covering: Vec<_> = allowed.iter().filter(|entry| entry.covers(path)).collect();
    if !allowed.is_empty() && covering.is_empty() {
        return Err(Refusal::NotListed(path_text));
    }

    if is_container(memberships, path, namespace) && !covering.iter().any(|entry| entry.admits_containers()) {
        return Err(Refusal::Container(path_text));
    }
    Ok(())
}

fn is_container(memberships: &[Membership<'_>], primary_path: &[&str], namespace: PidNamespace) -> bool {
    if memberships.iter().flat_map(|membership| &membership.path).any(|name| resembles_container(name)) {
        return true;
    }

    // systemd's `PrivatePIDs=` also creates a PID namespace. With cgroup v1, such a service stays in one of its slices
    // for the controllers that it does not use.
    let is_sandboxed_service = is_system_service(primary_path)
        && memberships.iter().all(|membership| primary_path.starts_with(host_path(membership)));

    namespace == PidNamespace::Foreign && !is_sandboxed_service
}

/// Returns whether the path is the cgroup of a system service itself, and not a cgroup below one.
fn is_system_service(path: &[&str]) -> bool {
    let Some((unit, slices)) = path.split_last() else { return false };

    // LXC's cgroup is `lxc.payload.NAME`, and a container's name can end with `.slice`.
    let is_slice = |name: &&str| name.strip_suffix(".slice").is_some_and(|stem| !stem.contains('.'));

    unit.strip_suffix(".service").is_some()
        && slices.iter().all(is_slice)
        && !matches!(slices, [] | ["user.slice" | "machine.slice", ..])
}

/// Removes the `..` components that lead from an agent's pod to the host's root cgroup.
fn host_path<'a>(membership: &'a Membership<'_>) -> &'a [&'a str] {
    let path = membership.path.as_slice();
    let levels_up = path.iter().take_while(|name| **name == "..").count();

    if levels_up > LEVELS_TO_OTHER_PODS { &path[levels_up..] } else { path }
}
