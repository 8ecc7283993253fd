//! Tests that start programs, in a separate process. A child holds its parent's locks and sockets until it execs, and
//! the library's tests expect a dropped lock or socket to be released immediately.

use std::fs;

use carrack_base::leaf_files::{ParseReloadHookError, ReloadHook, ReloadHookError, ReloadSignal};
use rustix::process::Signal;

#[tokio::test]
async fn a_command_that_fails_or_is_none_is_named() {
    let told = |text: &str| ReloadHook::Run(text.parse().expect("a command"));
    told("true").run().await.expect("it ends well");
    let failed = told("sh -c 'exit 3'").run().await.expect_err("it fails");
    assert_eq!(failed.to_string(), "the command `sh -c 'exit 3'` failed with exit status: 3");
    assert!(matches!(told("no-such-program x").run().await, Err(ReloadHookError::NotStarted(..))));
}

#[tokio::test]
async fn a_signal_goes_to_the_one_process_of_its_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let told = ReloadHook::Signal(format!("USR1:{}", file.display()).parse().expect("a signal"));
    assert!(matches!(told.run().await, Err(ReloadHookError::NoProcess(_, Some(_)))), "no file is there");
    for text in ["", "0", "-1", "x", "1 2"] {
        fs::write(&file, text).expect("it is written");
        assert!(matches!(told.run().await, Err(ReloadHookError::NoProcess(_, None))), "{text}");
    }
    let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("it starts");
    fs::write(&file, format!("{}\nmore\n", child.id())).expect("it is written");
    told.run().await.expect("it is sent");
    let ended = child.wait().expect("it ends");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&ended), Some(Signal::USR1.as_raw()));
    for text in ["HUP", "HUP:", "KILL:/run/a.pid", "hup:/run/a.pid", "1:/run/a.pid"] {
        assert_eq!(text.parse::<ReloadSignal>(), Err(ParseReloadHookError::NoSignal), "{text}");
    }
}
