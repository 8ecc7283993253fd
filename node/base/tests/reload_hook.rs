//! Tests that start programs, in a separate process. A child holds its parent's locks and sockets until it execs, and
//! the library's tests expect a dropped lock or socket to be released immediately.

use std::{fs, time::SystemTime};

use carrack_base::leaf_files::{ParseReloadHookError, ReloadHook, ReloadHookError, ReloadSignal};
use rustix::process::Signal;

#[tokio::test]
async fn failing_or_missing_command_is_reported() {
    let hook = |text: &str| ReloadHook::Run(text.parse().expect("a command"));
    hook("true").run().await.expect("the command should succeed");
    let failed = hook("sh -c 'exit 3'").run().await.expect_err("the command should fail");
    assert_eq!(failed.to_string(), "the command `sh -c 'exit 3'` failed with exit status: 3");
    assert!(matches!(hook("no-such-program x").run().await, Err(ReloadHookError::NotStarted(..))));
}

#[tokio::test]
async fn signal_is_sent_to_the_process_in_the_pid_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let hook = ReloadHook::Signal(format!("USR1:{}", file.display()).parse().expect("a signal"));

    assert!(matches!(hook.run().await, Err(ReloadHookError::NoProcess(_, Some(_)))), "the PID file is missing");
    for text in ["", "0", "-1", "x", "1 2"] {
        fs::write(&file, text).expect("failed to write the PID file");
        assert!(matches!(hook.run().await, Err(ReloadHookError::NoProcess(_, None))), "{text}");
    }

    let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("failed to start the child");
    fs::write(&file, format!("{}\nmore\n", child.id())).expect("failed to write the PID file");
    hook.run().await.expect("failed to send the signal");
    let status = child.wait().expect("failed to wait for the child");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(Signal::USR1.as_raw()));

    for text in ["HUP", "HUP:", "KILL:/run/a.pid", "hup:/run/a.pid", "1:/run/a.pid"] {
        assert_eq!(text.parse::<ReloadSignal>(), Err(ParseReloadHookError::NoSignal), "{text}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_process_that_is_newer_than_the_pid_file_receives_no_signal() {
    let mut child = std::process::Command::new("sleep").arg("600").spawn().expect("failed to start the child");
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, child.id().to_string()).expect("failed to write the PID file");
    file.as_file().set_modified(SystemTime::UNIX_EPOCH).expect("failed to set the file's time");

    let hook = ReloadHook::Signal(format!("TERM:{}", file.path().display()).parse().expect("a signal"));
    let result = hook.run().await;
    child.kill().expect("failed to kill the child");
    let status = child.wait().expect("failed to wait for the child");

    assert!(matches!(result, Err(ReloadHookError::StalePidFile { .. })), "{result:?}");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(Signal::KILL.as_raw()));
}
