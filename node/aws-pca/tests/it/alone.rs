//! A test in a process of its own. AWS' SDK reads the environment, and this one has dummy credentials, no machine to
//! ask for others, and no endpoint but loopback: whatever a test forgets to set, nothing leaves this machine.

use std::{env, process::Command};

/// Set in the process of the test's own.
const INSIDE: &str = "CARRACK_TEST_ALONE";

/// The credentials of all tests. AWS' documentation has such ones as examples.
pub(crate) const KEY_ID: &str = "AKIAIOSFODNN7EXAMPLE";
pub(crate) const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
pub(crate) const SESSION_TOKEN: &str = "AQoDYXdzEJrEXAMPLETOKEN";

/// The environment; a variable without a value is left out.
const ENVIRONMENT: [(&str, &str); 9] = [
    ("AWS_ACCESS_KEY_ID", KEY_ID),
    ("AWS_SECRET_ACCESS_KEY", SECRET),
    ("AWS_SESSION_TOKEN", SESSION_TOKEN),
    ("AWS_EC2_METADATA_DISABLED", "true"),
    // Nobody listens on port 1.
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
    ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
    ("AWS_CONFIG_FILE", "/dev/null"),
    ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
    (INSIDE, "yes"),
];

/// Whether this is the process of the test's own.
pub(crate) fn is_alone() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Runs the body of the test `name` (its path in this binary) with the environment above, changed by `changes`.
pub(crate) fn alone(name: &str, changes: &[(&str, &str)], body: impl AsyncFnOnce()) {
    if is_alone() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        return runtime.expect("a runtime starts").block_on(body());
    }
    let mut command = Command::new(env::current_exe().expect("the test binary has a path"));
    command.args([name, "--exact", "--nocapture"]).env_clear();
    for (variable, value) in ENVIRONMENT.iter().chain(changes) {
        if value.is_empty() {
            command.env_remove(variable)
        } else {
            command.env(variable, value)
        };
    }
    let output = command.output().expect("the test binary starts");
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    // A name that is no test would run none, and end well.
    assert!(output.status.success() && out.contains(" 1 passed"), "{name} ended with {}\n{out}{err}", output.status);
}
