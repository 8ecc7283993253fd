//! Detects the type of the file system that holds a directory. The result is used only for warnings.

use std::{fs, path::Path};

/// Returns the type of the file system that holds `path`, such as `ext4`, or `None` if it cannot be determined.
pub(super) fn kind(path: &Path) -> Option<String> {
    let path = fs::canonicalize(path).ok()?;
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    kind_in(&mounts, &path).map(str::to_owned)
}

/// Returns `true` if this file system type keeps its data only in memory.
pub(super) fn is_in_memory(kind: &str) -> bool {
    ["tmpfs", "ramfs"].contains(&kind)
}

/// Returns the file system type of the innermost mount that contains `path`. If several mounts share a mount point, the
/// last one wins. `mounts` has the format of proc_pid_mountinfo(5).
fn kind_in<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let (mount_fields, kind) = line.split_once(" - ")?;
        let mount_point = mount_fields.split(' ').nth(4)?.replace("\\040", " ");
        path.starts_with(&mount_point).then_some((mount_point.len(), kind.split(' ').next()?))
    });
    mounts.max_by_key(|(length, _)| *length).map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
28 1 254:0 / / rw,relatime - ext4 /dev/vda rw
29 28 0:26 / /var/lib rw shared:7 - tmpfs none rw
30 28 0:27 / /var/lib rw shared:8 master:1 - btrfs /dev/vdb rw
31 28 0:28 / /my\\040disk rw - fuse.sshfs there rw
";

    #[test]
    fn innermost_and_last_mount_determines_the_file_system_type() {
        let kind = |path: &str| kind_in(MOUNTS, Path::new(path));
        assert_eq!(kind("/var/library"), Some("ext4"));
        assert_eq!(kind("/var/lib/carrack/log"), Some("btrfs"));
        assert_eq!(kind("/my disk/log"), Some("fuse.sshfs"));
        assert_eq!(kind_in("", Path::new("/")), None);
    }

    #[test]
    fn procfs_is_detected_from_the_real_mount_table() {
        assert_eq!(kind(Path::new("/proc/self")).as_deref(), Some("proc"));
    }
}
