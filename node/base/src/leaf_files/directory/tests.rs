//! Tests of the certificate directory: the files that a reader sees during an update, and after the writing process
//! is killed partway through.

use tempfile::TempDir;
use zeroize::Zeroizing;

use super::*;

fn files(version: &str) -> Vec<NamedFile> {
    let named = |name: &str| (name.to_owned(), Zeroizing::new(format!("{name} {version}").into_bytes()));
    vec![named("web.pem"), named("web.key")]
}

struct Place(TempDir);

impl Place {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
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
            .expect("it is listed")
            .map(|entry| entry.expect("an entry").file_name().into_string().expect("text"))
            .collect();
        names.sort();
        names
    }
}

#[test]
fn files_change_together_and_are_for_their_owner() {
    let place = Place::new();
    let kept = place.open().expect("it is free");
    kept.replace_files(&files("1")).expect("they are written");
    let former = fs::canonicalize(place.path().join("web.key")).expect("it is there");
    kept.replace_files(&files("2")).expect("they are written");
    assert_eq!(place.read("web.key") + &place.read("web.pem"), "web.key 2web.pem 2");
    assert_eq!(fs::read(&former).expect("who reads the former ones goes on"), b"web.key 1");
    kept.remove_old_generations().expect("they are removed");
    assert!(!former.exists());
    assert_eq!(place.entries(), ["..2", "..data", "web.key", "web.pem"]);
    let mode = |name: &str| fs::metadata(place.path().join(name)).expect("it is there").permissions().mode() & 0o777;
    assert_eq!([mode("web.key"), mode("web.pem"), mode("."), mode("..data")], [0o600, 0o600, 0o700, 0o700]);
}

#[test]
fn a_process_that_was_ended_in_between_leaves_a_key_with_its_leaf() {
    let place = Place::new();
    place.open().and_then(|kept| kept.replace_files(&files("1"))).expect("they are written");
    // What one leaves that ends after it wrote the key, and before the link.
    fs::create_dir(place.path().join("..2")).expect("a directory can be made");
    fs::write(place.path().join("..2/web.key"), "half").expect("it is written");
    symlink("..2", place.path().join(TEMP_LINK)).expect("a link can be made");
    assert_eq!(place.read("web.key") + &place.read("web.pem"), "web.key 1web.pem 1");
    let kept = place.open().expect("it is free again");
    kept.replace_files(&files("3")).and_then(|()| kept.remove_old_generations()).expect("they are written");
    assert_eq!(place.read("web.key") + &place.read("web.pem"), "web.key 3web.pem 3");
    assert_eq!(place.entries(), ["..2", "..data", "web.key", "web.pem"]);
}

#[test]
fn a_symlink_in_place_of_a_new_generation_is_not_followed() {
    let scratch = Place::new();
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
    let place = Place::new();
    fs::create_dir(place.path()).expect("a directory can be made");
    for (name, contents) in files("plain") {
        fs::write(place.path().join(name), &*contents).expect("it is written");
    }
    let kept = place.open().expect("it is free");
    kept.adopt_regular_files(&["web.pem", "web.key"]).expect("they are taken over");
    kept.link("web.pem", Path::new("..data/web.pem")).expect("a link takes its place");
    assert_eq!(place.read("web.key") + &place.read("web.pem"), "web.key plainweb.pem plain", "half of the way");
    kept.replace_files(&files("1")).and_then(|()| kept.remove_old_generations()).expect("they are written");
    assert_eq!(place.read("web.key") + &place.read("web.pem"), "web.key 1web.pem 1");
    assert!(fs::symlink_metadata(place.path().join("web.key")).expect("it is there").is_symlink());
}

#[test]
fn a_directory_is_of_one_process_and_one_service() {
    let place = Place::new();
    let kept = place.open().expect("it is free");
    assert!(matches!(place.open(), Err(FilesError::InUse(path)) if path == place.path()));
    kept.replace_files(&files("1")).expect("they are written");
    let other = kept.replace_files(&[("api.key".to_owned(), Zeroizing::default())]);
    assert!(matches!(other, Err(FilesError::OtherService { key, .. }) if key == "web.key"));
    assert_eq!(place.read("web.key"), "web.key 1");
}

#[test]
fn a_file_that_is_wanted_no_more_goes() {
    let place = Place::new();
    let kept = place.open().expect("it is free");
    let with_more = [files("1"), vec![("web.p12".to_owned(), Zeroizing::default())]].concat();
    kept.replace_files(&with_more).expect("they are written");
    kept.replace_files(&files("2")).and_then(|()| kept.remove_old_generations()).expect("they are written");
    assert_eq!(place.entries(), ["..2", "..data", "web.key", "web.pem"]);
}

#[test]
fn who_writes_once_is_refused_while_the_files_are_kept_and_keeps_nobody_out_before() {
    let place = Place::new();
    assert!(matches!(lock_if_unmanaged(&place.path()), Ok(None)), "there is none yet");
    let kept = place.open().expect("it is taken");
    assert!(matches!(lock_if_unmanaged(&place.path()), Err(FilesError::InUse(_))));
    drop(kept);
    let (one, other) = (lock_if_unmanaged(&place.path()), lock_if_unmanaged(&place.path()));
    assert!(matches!((&one, &other), (Ok(Some(_)), Ok(Some(_)))), "two who write once");
    drop((one, other));
    assert!(place.open().is_ok());
}
