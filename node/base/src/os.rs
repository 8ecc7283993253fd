//! Operations that depend on the operating system. Linux is the supported platform. The fallbacks let `carrack dev` run
//! on other Unix systems, and are also compiled for the tests on Linux.

#[cfg(not(target_os = "linux"))]
pub(crate) use self::fallback::*;
#[cfg(target_os = "linux")]
pub(crate) use self::linux::*;

#[cfg(target_os = "linux")]
mod linux {
    use std::{fs, path::PathBuf, time::Duration};

    use rustix::{
        fs::{Access, access},
        io::Errno,
        param::clock_ticks_per_second,
        process::{DumpableBehavior, Rlimit, set_dumpable_behavior},
        time::{ClockId, clock_gettime},
    };

    /// Returns the current time in the unit of a process's start time in `/proc/PID/stat`.
    pub(crate) fn ticks_since_boot() -> u64 {
        let now = clock_gettime(ClockId::Boottime);
        let rate = clock_ticks_per_second();
        now.tv_sec.unsigned_abs() * rate + now.tv_nsec.unsigned_abs() * rate / 1_000_000_000
    }

    /// Returns the time that has passed since a value of [`ticks_since_boot`], rounded down to seconds.
    pub(crate) fn elapsed_since(ticks: u64) -> Duration {
        Duration::from_secs(ticks_since_boot().saturating_sub(ticks) / clock_ticks_per_second())
    }

    /// Returns the path of a process's executable, or `None` if the process has exited or this process lacks the
    /// permission to inspect it.
    pub(crate) fn executable_path(pid: i32) -> Option<PathBuf> {
        fs::read_link(format!("/proc/{pid}/exe")).ok()
    }

    /// Stops other processes of the same user from reading this process's memory.
    pub(crate) fn deny_debuggers() -> Result<(), Errno> {
        // Before Linux 6.4, rustix reads the tick rate from `/proc/self/auxv` on first use, and panics if it cannot.
        // That file belongs to root once the process is not dumpable, so make rustix cache it now.
        if access("/proc/self/auxv", Access::READ_OK).is_ok() {
            std::hint::black_box(clock_ticks_per_second());
        }

        set_dumpable_behavior(DumpableBehavior::NotDumpable)
    }

    /// Returns the highest soft limit on open files that the process can set.
    pub(crate) const fn highest_open_file_limit(limit: Rlimit) -> Option<u64> {
        limit.maximum
    }
}

#[cfg(any(test, not(target_os = "linux")))]
mod fallback {
    use std::path::PathBuf;

    use rustix::{io::Errno, process::Rlimit};

    /// `OPEN_MAX` in macOS's `<sys/syslimits.h>`.
    const OPEN_MAX: u64 = 10_240;

    /// Fallback for systems other than Linux. It never finds the executable's path, so a workload selector that
    /// requires a specific `unix.path` matches no caller.
    pub(crate) const fn executable_path(_pid: i32) -> Option<PathBuf> {
        None
    }

    /// Fallback for systems other than Linux, where callers are never inspected.
    #[cfg(not(target_os = "linux"))]
    pub(crate) const fn ticks_since_boot() -> u64 {
        0
    }

    /// Fallback for systems other than Linux, where no process has a known start time.
    #[cfg(not(target_os = "linux"))]
    pub(crate) const fn elapsed_since(_ticks: u64) -> std::time::Duration {
        std::time::Duration::MAX
    }

    /// Fallback for systems other than Linux. It always fails, so that the caller warns that debuggers are not blocked.
    pub(crate) const fn deny_debuggers() -> Result<(), Errno> {
        Err(Errno::NOSYS)
    }

    /// Returns the highest usable soft limit on open files. macOS reports an unlimited hard limit, but can reject an
    /// unlimited soft limit.
    pub(crate) fn highest_open_file_limit(limit: Rlimit) -> Option<u64> {
        limit.maximum.or(limit.current.map(|current| current.max(OPEN_MAX)))
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Rlimit, getpid};

    use super::*;

    #[test]
    fn only_linux_identifies_an_executable() {
        let pid = getpid().as_raw_nonzero().get();
        #[cfg(target_os = "linux")]
        assert_eq!(executable_path(pid), Some(std::env::current_exe().unwrap()));
        assert_eq!(fallback::executable_path(pid), None);
    }

    #[test]
    fn the_fallback_reports_that_debuggers_are_not_denied() {
        assert!(fallback::deny_debuggers().is_err());
    }

    #[test]
    fn the_fallback_raises_the_open_file_limit_to_a_finite_value_and_never_lowers_it() {
        let highest = |current, maximum| fallback::highest_open_file_limit(Rlimit { current, maximum });
        assert_eq!(highest(Some(256), None), Some(10_240));
        assert_eq!(highest(Some(65_536), None), Some(65_536));
        assert_eq!(highest(Some(256), Some(4096)), Some(4096));
        assert_eq!(highest(None, None), None);
    }
}
