//! The table of advisories in `docs/reference/advisories.md`: each test that it names is there, and says in its comment
//! which advisory of its row it is about; each advisory has such a test. Each row of the threat model names a test too.

/// The page, from the root of the project.
pub(crate) const PAGE: &str = "docs/reference/advisories.md";
/// The head of the table.
const HEAD: &str = "| advisory |";

/// What the page says and the sources do not.
pub(crate) fn violations(page: &str, sources: &[(String, String)]) -> Vec<String> {
    let mut violations = Vec::new();
    for (subject, tests) in rows(page, HEAD) {
        let advisories: Vec<&str> = subject.split(", ").collect();
        let comments: Vec<Option<String>> = tests.iter().map(|test| comment_of(test, sources)).collect();
        for (test, comment) in tests.iter().zip(&comments) {
            let is_named = |comment: &String| advisories.iter().any(|advisory| comment.contains(advisory));
            if !comment.as_ref().is_some_and(is_named) {
                violations.push(format!("{PAGE}: no test `{test}` has a comment that names {subject}"));
            }
        }
        let is_shown = |advisory: &&&str| comments.iter().flatten().any(|comment| comment.contains(**advisory));
        let bare = advisories.iter().filter(|advisory| !is_shown(advisory));
        violations.extend(bare.map(|advisory| format!("{PAGE}: no test of its row names {advisory}")));
    }
    violations
}

/// Returns the rows of the threat model that name no test, or a test that does not exist.
pub(crate) fn untested_threats(page: &str, sources: &[(String, String)]) -> Vec<String> {
    let rows = rows(page, "| the attacker controls |");
    assert!(!rows.is_empty(), "the page has no threat model");
    let is_tested = |tests: &[&str]| !tests.is_empty() && tests.iter().all(|test| comment_of(test, sources).is_some());
    rows.iter().filter(|(_, tests)| !is_tested(tests)).map(|(subject, tests)| format!("{subject}: {tests:?}")).collect()
}

/// Returns the first cell of each row of a table, and the tests in its last cell.
fn rows<'a>(page: &'a str, head: &str) -> Vec<(&'a str, Vec<&'a str>)> {
    let lines = page.lines().skip_while(|line| !line.starts_with(head)).skip(2);
    let rows = lines.take_while(|line| line.starts_with('|')).map(|row| Vec::from_iter(row.split('|').map(str::trim)));
    rows.map(|cells| (cells[1], cells[cells.len() - 2].split('`').skip(1).step_by(2).collect())).collect()
}

/// The comment of a test, if there is one of this name.
fn comment_of(test: &str, sources: &[(String, String)]) -> Option<String> {
    let declared = format!("fn {test}(");
    sources.iter().find_map(|(_, source)| {
        let (before, _) = source.split_once(&declared)?;
        let above = before.split('\n').rev().skip(1).map(str::trim);
        let above: Vec<&str> = above.take_while(|line| line.starts_with("///") || line.starts_with("#[")).collect();
        above.iter().any(|line| line.starts_with("#[") && line.contains("test")).then(|| above.concat())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "| a | b |\n| c | `d` |\n\n| advisory | there | test |\n|---|---|---|\n";

    #[test]
    fn a_missing_test_a_silent_one_and_a_bare_advisory_are_seen() {
        let source = "/// CVE-1: why.\n#[test]\nfn one() {}\n\n#[test]\nfn silent() {}\n\n/// CVE-1\nfn no_test() {}\n";
        let sources = [("a.rs".to_owned(), source.to_owned())];
        let found = |row: &str| violations(&format!("{PAGE}{row}\n\nafter `it`\n"), &sources).len();
        assert_eq!(found("| CVE-1 | x | `one` |"), 0);
        assert_eq!(found("| CVE-1 | x | `one`, `silent` |"), 1);
        assert_eq!(found("| CVE-1 | x | `one`, `no_test` |"), 1);
        assert_eq!(found("| CVE-1, CVE-2 | x | `one` |"), 1);
        assert_eq!(found("| CVE-2 | x | `gone` |"), 2);
        let threats = "| the attacker controls |\n|-|\n| a | `one` |\n| b | |\n| c | `one`, `no_test` |\n";
        assert_eq!(untested_threats(threats, &sources).len(), 2);
    }
}
