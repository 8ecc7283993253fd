//! Tests of the certificate directory: the files that a reader sees during an update, and after the writing process
//! is killed partway through.

use tempfile::TempDir;
use zeroize::Zeroizing;

use super::*;

fn files(version: &str) -> Vec<NamedFile> {
    let named = |name: &str| (name.to_owned(), Zeroizing::new(format!("{name} {version}").into_bytes()));
    vec![named("web.pem"), named("web.key")]
}

struct Scratch(TempDir);

impl Scratch {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("failed to create a temporary directory"))
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("tls")
    }

    fn open(&self) -> Result<ManagedDirectory, FilesError> {
        ManagedDirectory::open(&self.path(), &FileAccess::default())
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(name)).unwrap_or_default()
    }

    fn entries(&self) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(self.path())
            .expect("failed to list the directory")
            .map(|entry| entry.expect("an entry").file_name().into_string().expect("text"))
            .collect();
        names.sort();
        names
    }
}

#[test]
fn files_are_replaced_atomically_with_owner_only_permissions() {
    let scratch = Scratch::new();
    let directory = scratch.open().expect("failed to open the directory");
    directory.replace_files(&files("1")).expect("failed to write the files");
    let old_key = fs::canonicalize(scratch.path().join("web.key")).expect("the key should exist");

    directory.replace_files(&files("2")).expect("failed to write the files");
    assert_eq!(scratch.read("web.key") + &scratch.read("web.pem"), "web.key 2web.pem 2");
    assert_eq!(fs::read(&old_key).expect("the old generation should stay readable"), b"web.key 1");

    directory.remove_old_generations().expect("failed to remove old generations");
    assert!(!old_key.exists());
    assert_eq!(scratch.entries(), ["..2", "..data", "web.key", "web.pem"]);

    let mode = |name: &str| fs::metadata(scratch.path().join(name)).expect("stat failed").permissions().mode() & 0o777;
    assert_eq!([mode("web.key"), mode("web.pem"), mode("."), mode("..data")], [0o600, 0o600, 0o700, 0o700]);
}

#[test]
fn interrupted_update_leaves_a_matching_key_and_certificate() {
    let scratch = Scratch::new();
    scratch.open().and_then(|directory| directory.replace_files(&files("1"))).expect("failed to write the files");

    // Simulate a crash after writing the key, but before switching the link.
    fs::create_dir(scratch.path().join("..2")).expect("failed to create the directory");
    fs::write(scratch.path().join("..2/web.key"), "half").expect("failed to write the key");
    symlink("..2", scratch.path().join(TEMP_LINK)).expect("failed to create the symlink");
    assert_eq!(scratch.read("web.key") + &scratch.read("web.pem"), "web.key 1web.pem 1");

    let directory = scratch.open().expect("the lock should be released");
    directory.replace_files(&files("3")).and_then(|()| directory.remove_old_generations()).expect("update failed");
    assert_eq!(scratch.read("web.key") + &scratch.read("web.pem"), "web.key 3web.pem 3");
    assert_eq!(scratch.entries(), ["..2", "..data", "web.key", "web.pem"]);
}

#[test]
fn a_symlink_in_place_of_a_new_generation_is_not_followed() {
    let scratch = Scratch::new();
    let victim = tempfile::tempdir().unwrap();
    let directory = scratch.open().unwrap();
    let generation = directory.create_generation().unwrap();

    fs::rename(&generation.path, scratch.path().join("moved")).unwrap();
    symlink(victim.path(), &generation.path).unwrap();

    assert!(assign_directory(&generation.path, &FileAccess::default()).is_err());
    assert!(assign_directory(&generation.path.join(""), &FileAccess::default()).is_err());
    directory.write(&generation, "web.key", b"key").unwrap();
    assert_eq!(fs::read_dir(victim.path()).unwrap().count(), 0);
}

#[test]
fn plain_files_are_taken_over() {
    let scratch = Scratch::new();
    fs::create_dir(scratch.path()).expect("failed to create the directory");
    for (name, contents) in files("plain") {
        fs::write(scratch.path().join(name), &*contents).expect("failed to write the file");
    }

    let directory = scratch.open().expect("failed to open the directory");
    directory.adopt_regular_files(&["web.pem", "web.key"]).expect("failed to adopt the files");
    directory.link("web.pem", Path::new("..data/web.pem")).expect("failed to create the symlink");
    assert_eq!(scratch.read("web.key") + &scratch.read("web.pem"), "web.key plainweb.pem plain", "partially adopted");

    directory.replace_files(&files("1")).and_then(|()| directory.remove_old_generations()).expect("update failed");
    assert_eq!(scratch.read("web.key") + &scratch.read("web.pem"), "web.key 1web.pem 1");
    assert!(fs::symlink_metadata(scratch.path().join("web.key")).expect("the key should exist").is_symlink());
}

#[test]
fn directory_rejects_a_second_process_or_service() {
    let scratch = Scratch::new();
    let directory = scratch.open().expect("failed to open the directory");
    assert!(matches!(scratch.open(), Err(FilesError::InUse(path)) if path == scratch.path()));

    directory.replace_files(&files("1")).expect("failed to write the files");
    let other = directory.replace_files(&[("api.key".to_owned(), Zeroizing::default())]);
    assert!(matches!(other, Err(FilesError::OtherService { key, .. }) if key == "web.key"));
    assert_eq!(scratch.read("web.key"), "web.key 1");
}

#[test]
fn obsolete_file_is_removed() {
    let scratch = Scratch::new();
    let directory = scratch.open().expect("failed to open the directory");
    let with_more = [files("1"), vec![("web.p12".to_owned(), Zeroizing::default())]].concat();
    directory.replace_files(&with_more).expect("failed to write the files");

    directory.replace_files(&files("2")).and_then(|()| directory.remove_old_generations()).expect("update failed");
    assert_eq!(scratch.entries(), ["..2", "..data", "web.key", "web.pem"]);
}

#[test]
fn one_shot_writers_are_rejected_only_while_the_directory_is_managed() {
    let scratch = Scratch::new();
    assert!(matches!(lock_if_unmanaged(&scratch.path()), Ok(None)), "the directory does not exist yet");

    let directory = scratch.open().expect("failed to open the directory");
    assert!(matches!(lock_if_unmanaged(&scratch.path()), Err(FilesError::InUse(_))));

    drop(directory);
    let one = lock_if_unmanaged(&scratch.path());
    let other = lock_if_unmanaged(&scratch.path());
    assert!(matches!((&one, &other), (Ok(Some(_)), Ok(Some(_)))), "one-shot writers share the lock");

    drop((one, other));
    assert!(scratch.open().is_ok());
}
