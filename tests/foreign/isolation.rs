//! Reruns a test in its own network, PID and mount namespaces. Its processes cannot reach another host, and they exit
//! with the test. This needs root.

use std::{env, fs, path::PathBuf, process::Command, thread};

use carrack_tests::binary;

/// The variable that names the scenario's directory. It is set only inside the namespaces.
const DIRECTORY: &str = "ISOLATED_TEST_DIRECTORY";
/// The file that proves that the scenario has run. The test binary also succeeds if its filter matches no test.
const FINISHED: &str = "finished";

/// Calls `scenario` with loopback as the only network. The code before this call runs twice, first outside of the
/// namespaces, so it can install programs.
pub(crate) fn on_loopback(scenario: impl FnOnce()) {
    with_network("", scenario);
}

/// Like [`on_loopback`], with shell commands that create more network devices.
pub(crate) fn with_network(commands: &str, scenario: impl FnOnce()) {
    if env::var_os(DIRECTORY).is_some() {
        scenario();
        return fs::write(directory().join(FINISHED), "").expect("failed to write the marker file");
    }

    // The final `exit` keeps bash as the init process, which reaps the stopped servers.
    let init = format!(
        r#"
        ip link set dev lo up
        {commands}
        "$0" --ignored --nocapture --exact "$1"
        exit"#
    );
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");

    let status = Command::new("unshare")
        .args(["--net", "--pid", "--mount-proc", "--kill-child", "bash", "-ec", &init])
        .arg(env::current_exe().expect("failed to find the test binary"))
        .arg(thread::current().name().expect("the test's thread has no name"))
        .env(DIRECTORY, directory.path())
        .env("CARRACK_TEST_BINARY", binary::carrack())
        .status()
        .expect("failed to run `unshare` (from util-linux)");

    assert!(status.success(), "the scenario failed");
    assert!(directory.path().join(FINISHED).exists(), "the scenario did not run");
}

/// Returns a temporary directory that is deleted after the scenario's processes have exited.
pub(crate) fn directory() -> PathBuf {
    env::var_os(DIRECTORY).expect("the caller is not an isolated scenario").into()
}
