//! Forces sled to fsync after each write, for file systems that do not support synchronous writes.
//!
//! sled prefers `sync_file_range`, which leaves writes in the drive's cache, and uses fsync only if the kernel lacks
//! that call. A seccomp filter therefore makes `sync_file_range` fail with `ENOSYS` in this process.

use std::{collections::BTreeMap, env::consts::ARCH};

use parking_lot::Mutex;
use rustix::io::Errno;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch, apply_filter_all_threads};

/// Whether the seccomp filter is installed. A filter cannot be removed, so it is installed only once per process.
pub(super) static IS_DONE: Mutex<bool> = Mutex::new(false);

/// Installs the seccomp filter. Afterwards, each sled write is durable before a later write depends on it.
pub(super) fn sync_each_write() -> Result<(), seccompiler::Error> {
    let mut is_installed = IS_DONE.lock();
    if !*is_installed {
        block_system_call(libc::SYS_sync_file_range, Errno::NOSYS)?;
        *is_installed = true;
    }
    Ok(())
}

/// Installs a seccomp filter that makes `system_call` fail with `error` in all threads of this process.
fn block_system_call(system_call: i64, error: Errno) -> Result<(), seccompiler::Error> {
    let on_match = SeccompAction::Errno(error.raw_os_error().unsigned_abs());
    let rules = BTreeMap::from([(system_call, Vec::new())]);
    let architecture: TargetArch = ARCH.try_into()?;
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, on_match, architecture)?;
    let program: BpfProgram = filter.try_into()?;
    apply_filter_all_threads(&program)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Environment variable that marks the child process in which the test installs seccomp filters. In the main
    /// process they would slow down the other tests.
    const ALONE: &str = "CARRACK_TEST_ALONE";

    #[test]
    fn sled_syncs_each_write_where_there_is_no_sync_file_range() {
        if std::env::var_os(ALONE).is_none() {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let result =
                child.arg("sled_syncs_each_write_where_there_is_no_sync_file_range").env(ALONE, "1").output().unwrap();
            let output = String::from_utf8_lossy(&result.stdout);
            assert!(result.status.success() && output.contains("1 passed"), "{result:?}");
            return;
        }

        let directory = tempfile::tempdir().unwrap();
        let database = sled::open(directory.path()).unwrap();
        let write = |value: &str| {
            database.insert("key", value).unwrap();
            database.flush()
        };

        block_system_call(libc::SYS_fsync, Errno::IO).unwrap();
        write("with sync_file_range alone").unwrap();

        sync_each_write().unwrap();
        sync_each_write().unwrap();
        assert!(write("with fsync").unwrap_err().to_string().contains("Input/output error"));
    }
}
