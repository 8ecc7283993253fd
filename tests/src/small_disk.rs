//! A small tmpfs for disk-full tests. It is mounted in a private mount namespace, so only processes started in that
//! namespace see it.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::{fs::statvfs, process::geteuid};

use crate::{binary, script};

/// A shell script that mounts the tmpfs, prints `mounted`, and keeps running until its standard input is closed.
const MOUNT_SCRIPT: &str = "mount -t tmpfs -o size=\"$1\",mode=700 carrack-test \"$0\" && echo mounted && exec cat";
/// The block that is written repeatedly to fill the file system.
const FILLER_BLOCK: [u8; 4096] = [0xaa; 4096];

/// A mounted tmpfs, which is unmounted on drop.
pub struct SmallDisk {
    /// The process that keeps the mount namespace alive.
    holder: Child,
    mount_point: PathBuf,
    program: PathBuf,
}

impl SmallDisk {
    /// Creates the directory `mount_point`, and mounts a tmpfs of `bytes` bytes on it.
    ///
    /// # Panics
    /// Panics if mounting fails. It requires root or user namespaces.
    #[track_caller]
    pub fn mount(mount_point: &Path, bytes: u64) -> Self {
        fs::create_dir_all(mount_point).expect("failed to create the directory");

        let is_root = geteuid().is_root();
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--propagation", "private"]);
        if !is_root {
            unshare.args(["--user", "--map-root-user"]);
        }
        unshare.args(["sh", "-c", MOUNT_SCRIPT]).arg(mount_point).arg(bytes.to_string());
        let holder = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut holder = holder.expect("failed to start `unshare`; install util-linux");

        let mut first_line = String::new();
        let output = holder.stdout.as_mut().expect("`unshare` has no stdout pipe");
        BufReader::new(output).read_line(&mut first_line).expect("failed to read the output of `unshare`");
        if first_line != "mounted\n" {
            let mut errors = String::new();
            holder
                .stderr
                .take()
                .expect("`unshare` has no stderr pipe")
                .read_to_string(&mut errors)
                .expect("failed to read stderr");
            panic!("failed to mount a tmpfs; run the test as root, or allow user namespaces: {errors}");
        }

        let user = if is_root { "" } else { "--user --preserve-credentials " };
        let program = mount_point.with_extension("carrack");
        let target = holder.id();
        let carrack = binary::carrack().display();
        script::write(&program, &format!("exec nsenter --target {target} --mount {user}-- '{carrack}' \"$@\""));

        Self { holder, mount_point: mount_point.into(), program }
    }

    /// Returns the path of a wrapper script that runs `carrack` in the mount namespace.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Copies `directory` onto the file system.
    ///
    /// # Panics
    /// Panics if the copy fails.
    pub fn take(&self, directory: &Path) {
        let copied = Command::new("cp").arg("-a").arg(directory).arg(self.outside_path()).status();
        assert!(copied.expect("failed to start `cp`").success(), "failed to copy {} to the tmpfs", directory.display());
    }

    /// Grows a filler file until at most `bytes` bytes are free.
    ///
    /// # Panics
    /// Panics if fewer bytes are already free.
    #[track_caller]
    pub fn fill_until_free(&self, bytes: u64) {
        let mut filler = self.filler();
        let mut write = || filler.write_all(&FILLER_BLOCK);
        assert!(self.free() >= bytes, "only {} bytes are free, expected at least {bytes}", self.free());

        while self.free() > bytes {
            // A concurrent writer may have used the remaining space.
            if write().is_err() {
                break;
            }
        }
    }

    /// Frees the space that [`Self::fill_until_free`] filled.
    ///
    /// # Panics
    /// Panics if the filler file cannot be truncated.
    pub fn remove_filler(&self) {
        self.filler().set_len(0).expect("failed to truncate the filler file");
    }

    fn filler(&self) -> File {
        let file = File::options().append(true).create(true).mode(0o600).open(self.outside_path().join("filler"));
        file.expect("failed to open the filler file")
    }

    fn free(&self) -> u64 {
        let space = statvfs(self.outside_path()).expect("statvfs failed");
        space.f_bavail * space.f_frsize
    }

    /// Returns the path at which this process can reach the mount from outside the namespace.
    fn outside_path(&self) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        root.join(self.mount_point.strip_prefix("/").expect("the mount point is not an absolute path"))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The process that holds the mount namespace may have exited already: it exits when its stdin is closed.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
