//! Reads the problems in a server's status, and waits for them to appear or disappear. A function that takes a
//! cluster queries its first running server, unless its comment names another.

use serde_json::Value;

use crate::{cluster::Cluster, json::text, server::Server, wait};

/// Waits until one problem has both this code and `phrase` in its message. Returns that message.
#[track_caller]
pub fn wait_for_problem(cluster: &Cluster, code: &str, phrase: &str) -> String {
    wait_for_problem_on(cluster.any(), &cluster.token, code, phrase)
}

/// Like [`wait_for_problem`], on a specific server.
#[track_caller]
pub fn wait_for_problem_on(server: &Server, token: &str, code: &str, phrase: &str) -> String {
    wait::until(&format!("{} to report {code} with `{phrase}`", server.name), || {
        find_message(&server.status(token)?, code, phrase)
    })
}

/// Waits until no problem has this code.
#[track_caller]
pub fn wait_until_resolved(cluster: &Cluster, code: &str) {
    wait_until_resolved_on(cluster.any(), &cluster.token, code);
}

/// Like [`wait_until_resolved`], on a specific server.
#[track_caller]
pub fn wait_until_resolved_on(server: &Server, token: &str, code: &str) {
    wait::until(&format!("{} to stop reporting {code}", server.name), || {
        let messages = messages_with_code(&server.status(token)?, code);
        wait::holds(messages.is_empty(), || format!("{messages:?}"))
    });
}

/// Waits until the JSON array of all messages satisfies `is_expected`. A phrase in that text can come from any problem,
/// so prefer [`wait_for_problem`] to check that a problem is present.
#[track_caller]
pub fn wait_for_problems(cluster: &Cluster, is_expected: impl Fn(&str) -> bool) {
    wait_for_problems_on(cluster.any(), &cluster.token, is_expected);
}

/// Like [`wait_for_problems`], on a specific server.
#[track_caller]
pub fn wait_for_problems_on(server: &Server, token: &str, is_expected: impl Fn(&str) -> bool) {
    wait::until(&format!("the expected problems on {}", server.name), || {
        let problems = server.status(token)?["Problems"].to_string();
        wait::holds(is_expected(&problems), || problems)
    });
}

/// Returns the JSON array of all messages.
#[track_caller]
pub fn problems(cluster: &Cluster) -> String {
    cluster.any().status(&cluster.token).expect("failed to read the server's status")["Problems"].to_string()
}

/// Returns the messages of the problems with this code, one per line.
#[track_caller]
pub fn problem_messages(cluster: &Cluster, code: &str) -> String {
    let status = wait::until("the status", || cluster.any().status(&cluster.token));
    messages_with_code(&status, code).join("\n")
}

/// Returns the codes of the problems about trust that the leader reports.
pub fn trust_problems(cluster: &Cluster) -> Vec<String> {
    let status = cluster.leader_server().status(&cluster.token).expect("failed to read the server's status");
    let codes = status["ProblemDetails"]
        .as_array()
        .expect("the value is not a JSON array")
        .iter()
        .filter_map(|problem| problem["Code"].as_str());
    codes.filter(|code| code.ends_with("_trusted") || code.contains("root_")).map(str::to_owned).collect()
}

/// Waits until [`trust_problems`] returns exactly `expected`.
#[track_caller]
pub fn wait_for_trust_problems(cluster: &Cluster, expected: &[&str]) {
    wait::until(&format!("the problems {expected:?}"), || {
        let found = trust_problems(cluster);
        wait::holds(found == expected, || format!("{found:?}"))
    });
}

fn find_message(status: &Value, code: &str, phrase: &str) -> Result<String, String> {
    let message = messages_with_code(status, code).into_iter().find(|message| message.contains(phrase));
    message.ok_or_else(|| status["ProblemDetails"].to_string())
}

fn messages_with_code(status: &Value, code: &str) -> Vec<String> {
    // A renamed field must not look like a status without problems.
    let problems = status["ProblemDetails"].as_array().expect("the status has no `ProblemDetails`");
    let matching = problems.iter().filter(|problem| text(&problem["Code"]) == code);
    matching.map(|problem| text(&problem["Message"]).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_code_and_the_phrase_must_be_in_the_same_problem() {
        let status = json!({ "ProblemDetails": [
            { "Code": "disk_low", "Message": "a is low" },
            { "Code": "link_slow", "Message": "c is slow" },
            { "Code": "disk_low", "Message": "b is low" },
        ] });

        assert_eq!(find_message(&status, "disk_low", "b is"), Ok("b is low".into()));
        assert!(find_message(&status, "disk_low", "c is").is_err());
    }
}
