//! The table of advisories in `docs/reference/advisories.md`: each test that it names is there, and says in its comment
//! which advisory of its row it is about; each advisory has such a test.

/// The page, from the root of the project.
pub(crate) const PAGE: &str = "docs/reference/advisories.md";
/// The head of the table.
const HEAD: &str = "| advisory |";

/// What the page says and the sources do not.
pub(crate) fn violations(page: &str, sources: &[(String, String)]) -> Vec<String> {
    let rows: Vec<&str> = page.lines().skip_while(|line| !line.starts_with(HEAD)).skip(2).collect();
    let rows = rows.into_iter().take_while(|line| line.starts_with('|'));
    let mut violations = Vec::new();
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let advisories: Vec<&str> = cells[1].split(", ").collect();
        let tests: Vec<&str> = cells[cells.len() - 2].split('`').skip(1).step_by(2).collect();
        let comments: Vec<Option<String>> = tests.iter().map(|test| comment_of(test, sources)).collect();
        for (test, comment) in tests.iter().zip(&comments) {
            let is_named = |comment: &String| advisories.iter().any(|advisory| comment.contains(advisory));
            if !comment.as_ref().is_some_and(is_named) {
                violations.push(format!("{PAGE}: no test `{test}` has a comment that names {}", cells[1]));
            }
        }
        let is_shown = |advisory: &&&str| comments.iter().flatten().any(|comment| comment.contains(**advisory));
        let bare = advisories.iter().filter(|advisory| !is_shown(advisory));
        violations.extend(bare.map(|advisory| format!("{PAGE}: no test of its row names {advisory}")));
    }
    violations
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
    }
}
