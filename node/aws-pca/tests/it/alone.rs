//! Runs a test in a child process. The AWS SDK reads the environment, so the child gets dummy credentials, no instance
//! metadata service and a loopback endpoint. Even a misconfigured test sends nothing outside this machine.

use std::{env, process::Command};

/// Set in the child process.
const INSIDE: &str = "CARRACK_TEST_ALONE";

/// Dummy credentials, like the examples in the AWS documentation.
pub(crate) const KEY_ID: &str = "AKIAIOSFODNN7EXAMPLE";
pub(crate) const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
pub(crate) const SESSION_TOKEN: &str = "AQoDYXdzEJrEXAMPLETOKEN";

/// The environment; a variable without a value is left out.
const ENVIRONMENT: [(&str, &str); 9] = [
    ("AWS_ACCESS_KEY_ID", KEY_ID),
    ("AWS_SECRET_ACCESS_KEY", SECRET),
    ("AWS_SESSION_TOKEN", SESSION_TOKEN),
    ("AWS_EC2_METADATA_DISABLED", "true"),
    // Port 1 is closed.
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
    ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
    ("AWS_CONFIG_FILE", "/dev/null"),
    ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
    (INSIDE, "yes"),
];

/// Whether this is the child process.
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
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    // An unknown name would run no test and exit successfully.
    assert!(output.status.success() && out.contains(" 1 passed"), "{name} ended with {}\n{out}{err}", output.status);
}
