//! Reads the cgroup of a socket's peer from `/proc`, and checks that its process ID was not reused.

use std::{fs, io, path::Path, time::Duration};

use crate::{
    cgroup::{Inspection, PidNamespace, Workload, identify},
    input_file::read_bytes,
    os,
};

/// Maximum size of a file in `/proc/PID`. The largest has one path of up to 4 KiB for each cgroup hierarchy.
const FILE_BYTES_MAX: usize = 128 << 10;
/// The positions of `flags` and `starttime` after the command name in `/proc/PID/stat` (proc_pid_stat(5)).
const FLAGS_FIELD: usize = 6;
const START_TIME_FIELD: usize = 19;
/// `PF_EXITING`. cgroup v1 reports an exiting process in the root cgroup.
const EXITING_FLAG: u64 = 0x4;

pub(super) struct Inspector {
    inspection: Inspection,
    own_cgroups: String,
}

impl Inspector {
    pub(super) fn new(inspection: Inspection) -> io::Result<Self> {
        // The kernel reports a peer's process ID in this process's PID namespace.
        if !has_own_proc() {
            return Err(io::Error::other("identifying pods, units or cgroups needs Linux, and the agent's own /proc"));
        }

        Ok(Self { inspection, own_cgroups: read("self", "cgroup")? })
    }

    /// Returns the workload of a process that had connected by `connected_by`, in clock ticks since boot. Returns `None`
    /// if the process with this ID may not be the one that connected.
    pub(super) fn workload(&self, pid: Option<i32>, uid: u32, connected_by: u64) -> Option<Workload> {
        let Some(pid) = pid.filter(|pid| *pid > 0).map(|pid| pid.to_string()) else {
            let reason = "its process is outside of the agent's PID namespace; run the agent's pod with hostPID";
            return Some(Workload::Unidentified(reason.into()));
        };

        // `stat` is read last. A process that is old enough then had this ID during the other reads too.
        match ["cgroup", "status", "stat"].map(|file| read(&pid, file)) {
            [Ok(cgroups), Ok(status), Ok(stat)] => {
                let is_same_process = effective_uid(&status) == Some(uid) && start_time(&stat)? <= connected_by;
                is_same_process.then(|| identify(&cgroups, pid_namespace(&status), &self.own_cgroups, &self.inspection))
            }
            [Err(error), ..] | [_, Err(error), _] | [.., Err(error)] => Some(Workload::Unidentified(format!(
                "the agent cannot read /proc/{pid} ({error}); if that process is still running, give the agent access \
                 to other users' processes, for example with ProtectProc=default in its systemd unit"
            ))),
        }
    }
}

/// Returns how long a process has been running, or `None` if `/proc` does not show it.
pub(crate) fn process_age(pid: i32) -> Option<Duration> {
    if !has_own_proc() {
        return None;
    }

    let stat = read(&pid.to_string(), "stat").ok()?;
    start_time(&stat).map(os::elapsed_since)
}

/// Returns whether `/proc` belongs to this process's PID namespace.
fn has_own_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&std::process::id().to_string()))
}

fn read(process: &str, file: &str) -> io::Result<String> {
    let bytes = read_bytes(format!("/proc/{process}/{file}").as_ref(), FILE_BYTES_MAX)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn effective_uid(status: &str) -> Option<u32> {
    status.split('\n').find_map(|line| line.strip_prefix("Uid:"))?.split_whitespace().nth(1)?.parse().ok()
}

/// `NSpid` has one process ID for each PID namespace, from the agent's down to that of the process.
fn pid_namespace(status: &str) -> PidNamespace {
    let ids = status.split('\n').find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    if ids.split_whitespace().count() == 1 { PidNamespace::Shared } else { PidNamespace::Foreign }
}

/// Returns when a process started, unless it is exiting.
fn start_time(stat: &str) -> Option<u64> {
    // The process chooses its command name, which can contain spaces and parentheses.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |position: usize| fields.get(position)?.parse::<u64>().ok();
    number(START_TIME_FIELD).filter(|_| number(FLAGS_FIELD).is_some_and(|flags| flags & EXITING_FLAG == 0))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Command;

    use rustix::process::{Pid, WaitId, WaitIdOptions, geteuid, waitid};

    use super::*;
    use crate::os::ticks_since_boot;

    #[test]
    fn rejects_a_process_that_started_after_the_connection_has_another_user_or_has_exited() {
        let inspector = Inspector::new(Inspection { units: true, ..Inspection::default() }).unwrap();
        let before = ticks_since_boot() - 1;
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let uid = geteuid().as_raw();
        let workload = |uid, connected_by| inspector.workload(Some(pid.as_raw_pid()), uid, connected_by);

        assert!(workload(uid, ticks_since_boot()).is_some());
        assert_eq!(workload(uid, before), None);
        assert_eq!(workload(uid + 1, ticks_since_boot()), None);

        child.kill().unwrap();
        waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert_eq!(workload(uid, ticks_since_boot()), None);
        child.wait().unwrap();

        assert!(
            inspector.workload(Some(0), uid, 0).is_some_and(|workload| format!("{workload:?}").contains("hostPID"))
        );
    }

    #[test]
    fn a_pid_namespace_is_foreign_unless_the_process_has_exactly_one_id() {
        assert_eq!(pid_namespace(&read("self", "status").unwrap()), PidNamespace::Shared);
        assert_eq!(pid_namespace("Name:\tNSpid: 7\nNSpid:\t7\t1\n"), PidNamespace::Foreign);
        assert_eq!(pid_namespace("Name:\tweb\n"), PidNamespace::Foreign);
    }

    #[test]
    fn a_command_name_cannot_forge_the_start_time() {
        let fields = |start: u32| format!("S 1 1 1 0 -1 4194304 0 0 0 0 0 0 0 0 20 0 1 0 {start} 0");
        assert_eq!(start_time(&format!("7 (a) {}) {}\n", fields(1), fields(900))), Some(900));
    }
}
