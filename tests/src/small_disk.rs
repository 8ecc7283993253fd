//! A small file system of a test's own: in memory, and mounted for the processes alone that are started on it.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::{fs::statvfs, process::geteuid};

use crate::{binary, script};

/// Mounts, says so, and stays until its standard input ends.
const HOLD: &str = "mount -t tmpfs -o size=\"$1\",mode=700 carrack-test \"$0\" && echo mounted && exec cat";
/// What is written at once to fill it.
const PIECE: [u8; 4096] = [0xaa; 4096];

/// The file system, until it is dropped.
pub struct SmallDisk {
    /// Keeps the mount namespace.
    holder: Child,
    place: PathBuf,
    program: PathBuf,
}

impl SmallDisk {
    /// Mounts one of so many bytes over `place`, which is made.
    ///
    /// # Panics
    /// Panics if this machine allows no mount, and says what it needs.
    #[track_caller]
    pub fn mount(place: &Path, bytes: u64) -> Self {
        fs::create_dir_all(place).expect("a directory can be made");
        let is_root = geteuid().is_root();
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--propagation", "private"]);
        if !is_root {
            unshare.args(["--user", "--map-root-user"]);
        }
        unshare.args(["sh", "-c", HOLD]).arg(place).arg(bytes.to_string());
        let holder = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut holder = holder.expect("`unshare` of util-linux is installed");
        let mut said = String::new();
        let output = holder.stdout.as_mut().expect("it is piped");
        BufReader::new(output).read_line(&mut said).expect("its output can be read");
        if said != "mounted\n" {
            let mut errors = String::new();
            holder.stderr.take().expect("it is piped").read_to_string(&mut errors).expect("its errors are text");
            panic!(
                "no file system of the test's own can be mounted; run it as root, or allow user namespaces: {errors}"
            );
        }
        let user = if is_root { "" } else { "--user --preserve-credentials " };
        let program = place.with_extension("carrack");
        let (target, carrack) = (holder.id(), binary::carrack().display());
        script::write(&program, &format!("exec nsenter --target {target} --mount {user}-- '{carrack}' \"$@\""));
        Self { holder, place: place.into(), program }
    }

    /// A `carrack` whose process sees the file system.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Copies a directory onto it.
    ///
    /// # Panics
    /// Panics if it cannot.
    pub fn take(&self, directory: &Path) {
        let copied = Command::new("cp").arg("-a").arg(directory).arg(self.seen()).status();
        assert!(copied.expect("`cp` is installed").success(), "{} was not copied", directory.display());
    }

    /// Leaves so many free bytes on it, by a file that is no server's.
    ///
    /// # Panics
    /// Panics if it has fewer already.
    #[track_caller]
    pub fn leave(&self, bytes: u64) {
        let mut filler = self.filler();
        let mut write = || filler.write_all(&PIECE);
        assert!(self.free() >= bytes, "{} bytes are free, not {bytes}", self.free());
        while self.free() > bytes {
            // Whoever writes beside us may have taken the last of it.
            if write().is_err() {
                break;
            }
        }
    }

    /// Frees what [`Self::leave`] took.
    ///
    /// # Panics
    /// Panics if it cannot.
    pub fn make_room(&self) {
        self.filler().set_len(0).expect("a file can be emptied");
    }

    fn filler(&self) -> File {
        let file = File::options().append(true).create(true).mode(0o600).open(self.seen().join("filler"));
        file.expect("a file can be made on it")
    }

    fn free(&self) -> u64 {
        let space = statvfs(self.seen()).expect("it tells its size");
        space.f_bavail * space.f_frsize
    }

    /// Where this process sees it.
    fn seen(&self) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        root.join(self.place.strip_prefix("/").expect("a temporary directory has an absolute path"))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Its end is the end of its input, which may have come already.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
