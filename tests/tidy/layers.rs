//! Checks that code is in the layer that `docs/architecture.md` assigns it to.

use std::sync::LazyLock;

use regex::Regex;

const AUTHORITY: &[&str] = &["authority/src"];
const FRONT_ENDS: &[&str] = &["node/src/cli", "node/cli/src", "node/ui/src"];
const HANDLERS: &[&str] = &["node/api/src/http", "node/agent-api/src/http"];
const SERVICES: &[&str] = &["node/server/src/service", "node/server/src/status"];

/// A pattern that the production code in some directories must not contain.
struct Rule {
    directories: &'static [&'static str],
    /// Matches the code without comments and whitespace.
    pattern: Regex,
    advice: &'static str,
    /// Path suffixes of the exempt files.
    exceptions: &'static [&'static str],
}

static RULES: LazyLock<[Rule; 9]> = LazyLock::new(|| {
    let rule = |directories, pattern, advice, exceptions| Rule {
        directories,
        pattern: Regex::new(pattern).expect("invalid pattern"),
        advice,
        exceptions,
    };
    [
        rule(
            AUTHORITY,
            // `digest` is the only module whose name starts with `d`.
            r"aws_lc_rs::[^d]|useaws_lc_rs[^:]",
            "use only `aws_lc_rs::digest`, because this crate must not use randomness",
            &["x509/testing.rs"],
        ),
        rule(FRONT_ENDS, r#""[A-Z]*/v1/"#, "use a constant from `carrack_client::endpoints`", &[]),
        rule(
            FRONT_ENDS,
            r#"[\w)\]]\["[A-Z]\w*"\][^=]|[\w)\]]\["[A-Z]\w*"\]==|(Response|Preserved|send_as::)<(Vec<)?(serde_json::)?Value"#,
            "read the response through its type in `carrack_client`",
            // These files are exempt, because they parse Consul's responses and the records of other programs' logs.
            &["import/consul_api.rs", "audit/file_lines.rs"],
        ),
        rule(
            FRONT_ENDS,
            r"derive\([^)]*Deserialize\b",
            "declare the response's type in `carrack_client`",
            // These decode the saved logins and a cookie, not a response.
            &["client/login_file.rs", "ui/src/session.rs"],
        ),
        rule(
            HANDLERS,
            r"\.propose\(",
            "use `RequestContext::propose`, which authorizes the command",
            &["request/context.rs"],
        ),
        rule(
            HANDLERS,
            r"serde_json::from_\w+(::<.*?>)?\(&request\.body",
            "take the body as the handler's argument",
            &[],
        ),
        rule(SERVICES, r"\.propose\(", "use `Session::propose`, which authorizes the command", &[]),
        rule(SERVICES, r"Result<[^;{]*,(String|&'staticstr)>(\{|$)", "return a typed error", &[]),
        rule(
            SERVICES,
            r"StatusCode::|tonic::Status",
            "return a `ServiceError`, which each protocol maps to its status",
            &[],
        ),
    ]
});

/// Returns the rules that a file breaks, regardless of their exceptions.
fn broken_rules(path: &str, text: &str) -> Vec<&'static Rule> {
    let production =
        text.split("#[cfg(test)]\nmod tests {").next().filter(|_| !path.contains("/tests")).unwrap_or_default();
    let lines = production.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code: String = lines.flat_map(str::split_whitespace).collect();
    let code = code.replace("request.propose(", "").replace("session.propose(", "");

    let applies = |rule: &&Rule| rule.directories.iter().any(|directory| path.starts_with(directory));
    RULES.iter().filter(applies).filter(|rule| rule.pattern.is_match(&code)).collect()
}

pub(crate) fn violations(path: &str, text: &str) -> Vec<String> {
    let rules = broken_rules(path, text)
        .into_iter()
        .filter(|rule| !rule.exceptions.iter().any(|suffix| path.ends_with(suffix)));
    rules.map(|rule| format!("{path}: {}", rule.advice)).collect()
}

pub(crate) fn unused_exceptions(sources: &[(String, String)]) -> Vec<String> {
    let exceptions = RULES.iter().flat_map(|rule| rule.exceptions.iter().map(move |suffix| (rule, suffix)));
    let is_used = |rule: &Rule, suffix: &str| {
        let mut files = sources.iter().filter(|(path, _)| path.ends_with(suffix));
        files.any(|(path, text)| broken_rules(path, text).iter().any(|broken| broken.advice == rule.advice))
    };

    exceptions
        .filter(|(rule, suffix)| !is_used(rule, suffix))
        .map(|(_, suffix)| format!("{suffix} no longer needs its exception"))
        .collect()
}
