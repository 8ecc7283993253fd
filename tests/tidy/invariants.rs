//! Generates the manual's table of invariants from the opening comment of each invariant's file.

use std::{collections::BTreeMap, fmt::Write as _};

const DIRECTORY: &str = "simulation/src/invariants/";
const INTRODUCTION: &str = "# Invariants

The [simulator](simulation.md) checks these properties. Each file states the property in full, with its exceptions and its source. The simulated
clients check further properties, such as linearizability. The [table of mutants](../../simulation/mutants/README.md) shows which bugs each invariant catches.

This page is generated. To update it, run `UPDATE_EXPECT=1 cargo test -p carrack-tidy`.
";

/// Returns the manual's invariants page for `sources` (pairs of path and text). Fails if the header comment of an
/// invariant's file does not state the invariant.
pub(crate) fn page(sources: &[(String, String)]) -> Result<String, String> {
    let mut subjects = BTreeMap::<&str, BTreeMap<&str, String>>::new();
    for (path, source) in sources {
        let relative = path.strip_prefix(DIRECTORY).and_then(|path| path.strip_suffix(".rs"));
        let Some((subject, name)) = relative.and_then(|path| path.split_once('/')) else { continue };
        if !source.contains(&format!("const NAME: &str = \"{name}\";")) {
            continue;
        }

        let statement = first_sentence(source).ok_or_else(|| format!("{path} must begin with `//! Invariant: `"))?;
        subjects.entry(subject).or_default().insert(name, format!("| [`{name}`](../../{path}) | {statement} |\n"));
    }

    let mut page = INTRODUCTION.to_owned();
    for (subject, rows) in subjects {
        let rows: String = rows.into_values().collect();
        write!(page, "\n| {subject} | property |\n|---|---|\n{rows}").expect("failed to write to a string");
    }
    Ok(page)
}

/// Returns the first sentence of the opening comment, without the sources in parentheses.
fn first_sentence(source: &str) -> Option<String> {
    let comment: String = source.lines().map_while(|line| line.strip_prefix("//!")).collect();
    let sentence = comment.strip_prefix(" Invariant: ")?.split(". ").next()?.trim_end_matches('.');
    Some(sentence.split(" (").map(|part| part.split_once(')').map_or(part, |(_, rest)| rest)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_of(comment: &str) -> Result<String, String> {
        page(&[(format!("{DIRECTORY}raft/safety.rs"), format!("{comment}\nconst NAME: &str = \"safety\";"))])
    }

    #[test]
    fn an_invariant_is_listed_with_its_first_sentence() {
        let page = page_of("//! Invariant: a term has\n//! one leader (section 3.4). Checked at each step.").unwrap();
        assert!(page.ends_with("raft/safety.rs) | a term has one leader |\n"), "{page}");
    }

    #[test]
    fn an_invariant_without_a_statement_is_an_error() {
        assert!(page_of("//! Checks elections.").unwrap_err().contains("raft/safety.rs"));
    }
}
