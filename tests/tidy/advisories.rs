//! Checks the table in `docs/reference/advisories.md`. Each listed test must exist and cite an advisory of its row in
//! its doc comment, and each advisory must have such a test. Each row of the threat model must name a test too.

/// The path of the page, relative to the repository root.
pub(crate) const PAGE: &str = "docs/reference/advisories.md";
/// The start of the table's header row.
const HEADER: &str = "| advisory |";

/// Reports listed tests that are missing or cite no advisory of their row, and advisories that no test cites.
pub(crate) fn violations(page: &str, sources: &[(String, String)]) -> Vec<String> {
    let mut violations = Vec::new();
    for (subject, tests) in rows(page, HEADER) {
        let advisories: Vec<&str> = subject.split(", ").collect();
        let comments: Vec<Option<String>> = tests.iter().map(|test| comment_of(test, sources)).collect();

        for (test, comment) in tests.iter().zip(&comments) {
            let is_named = |comment: &String| advisories.iter().any(|advisory| comment.contains(advisory));
            if !comment.as_ref().is_some_and(is_named) {
                violations.push(format!("{PAGE}: no test `{test}` has a comment that names {subject}"));
            }
        }

        let is_cited = |advisory: &&&str| comments.iter().flatten().any(|comment| comment.contains(**advisory));
        let uncited = advisories.iter().filter(|advisory| !is_cited(advisory));
        violations
            .extend(uncited.map(|advisory| format!("{PAGE}: no test listed for {advisory} cites it in its comment")));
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
fn rows<'a>(page: &'a str, header: &str) -> Vec<(&'a str, Vec<&'a str>)> {
    let lines = page.lines().skip_while(|line| !line.starts_with(header)).skip(2);
    let rows = lines.take_while(|line| line.starts_with('|')).map(|row| Vec::from_iter(row.split('|').map(str::trim)));
    rows.map(|cells| (cells[1], cells[cells.len() - 2].split('`').skip(1).step_by(2).collect())).collect()
}

/// Returns the doc comment and the attributes of the test named `test`, if it exists.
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
    fn missing_tests_and_missing_citations_are_reported() {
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
