//! Loads the mutants in `simulation/mutants` and applies their edits to source text. `tests/tidy` includes this file
//! too.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;

/// The directory of the mutant files, relative to the workspace root.
pub(crate) const DIRECTORY: &str = "simulation/mutants";
/// The path of the generated Markdown table of mutants, relative to the workspace root.
pub(crate) const TABLE: &str = "simulation/mutants/README.md";
/// The environment variable that names the active mutant in a mutated build.
pub(crate) const VARIABLE: &str = "CARRACK_MUTANT";
/// A placeholder in a mutant's replacement text. It expands to a `bool` that is true while the mutant is active.
const PLACEHOLDER: &str = "$ACTIVE";
/// The file to which `is_mutant_active` is appended. Every crate that has mutants depends on this file's crate.
const SWITCH_FILE: &str = "authority/src/lib.rs";

/// A deliberate bug that the simulator must catch.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mutant {
    /// The file name without its extension.
    #[serde(skip)]
    pub(crate) name: String,
    description: String,
    /// The first invariant that `seed` violates while the mutant is active.
    pub(crate) invariant: String,
    pub(crate) seed: u64,
    #[serde(rename = "edit")]
    edits: Vec<Edit>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    file: String,
    find: String,
    replace: String,
}

/// All mutants, sorted by name.
pub(crate) fn load(root: &Path) -> anyhow::Result<Vec<Mutant>> {
    let directory = root.join(DIRECTORY);
    let mut mutants = Vec::new();
    for entry in fs::read_dir(&directory).with_context(|| format!("cannot list {}", directory.display()))? {
        let path = entry?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".toml")) else { continue };
        let mutant = parse(name, &read(&path)?).with_context(|| format!("{} is not a valid mutant", path.display()))?;
        mutants.push(mutant);
    }

    mutants.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(mutants)
}

fn read(path: &Path) -> anyhow::Result<String> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.replace("\r\n", "\n"))
}

fn parse(name: &str, text: &str) -> anyhow::Result<Mutant> {
    let mutant = Mutant { name: name.to_owned(), ..toml::from_str(text)? };
    ensure!(!mutant.edits.is_empty(), "a mutant needs at least one [[edit]]");
    ensure!(
        mutant.edits.iter().all(|edit| edit.replace.contains(PLACEHOLDER)),
        "each `replace` must contain {PLACEHOLDER}, or the bug would be active in the runs of all mutants"
    );
    Ok(mutant)
}

/// The new text of each file that the mutants change, by its path relative to `root`.
pub(crate) fn mutated_files(root: &Path, mutants: &[Mutant]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut by_file: BTreeMap<&str, Vec<(&str, &Edit)>> = BTreeMap::from([(SWITCH_FILE, Vec::new())]);
    for mutant in mutants {
        for edit in &mutant.edits {
            by_file.entry(&edit.file).or_default().push((&mutant.name, edit));
        }
    }

    let mut files = BTreeMap::new();
    for (file, edits) in by_file {
        let mut text = apply(&read(&root.join(file))?, &edits)?;
        if file == SWITCH_FILE {
            text.push_str(&switch());
        }
        files.insert(file.to_owned(), text);
    }

    Ok(files)
}

fn switch() -> String {
    format!(
        "extern crate self as carrack_authority;
/// Whether the named mutant is active in this process.
pub fn is_mutant_active(name: &str) -> bool {{
    static ACTIVE: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| std::env::var({VARIABLE:?}).unwrap_or_default());
    *ACTIVE == name
}}
"
    )
}

/// Applies edits, each paired with its mutant's name, to `source`. All edits are matched against the original text.
fn apply(source: &str, edits: &[(&str, &Edit)]) -> anyhow::Result<String> {
    let mut located = Vec::new();
    for &(name, edit) in edits {
        let starts: Vec<usize> = source.match_indices(&edit.find).map(|(start, _)| start).collect();
        let [start] = starts[..] else {
            let count = starts.len();
            let Edit { file, find, .. } = edit;
            bail!("`{find}` must occur once in {file}, but occurs {count} times; update {DIRECTORY}/{name}.toml");
        };
        located.push((start, name, edit));
    }
    located.sort_by_key(|(start, ..)| *start);

    let mut text = String::new();
    let mut end = 0;
    let mut previous = "";
    for (start, name, edit) in located {
        ensure!(start >= end, "edits of {previous} and {name} overlap in {}; shorten one `find`", edit.file);
        text.push_str(&source[end..start]);
        text.push_str(&edit.replace.replace(PLACEHOLDER, &format!("carrack_authority::is_mutant_active({name:?})")));
        (end, previous) = (start + edit.find.len(), name);
    }

    Ok(text + &source[end..])
}

/// Renders the Markdown table of mutants that is stored in [`TABLE`].
pub(crate) fn table(mutants: &[Mutant]) -> String {
    let rows = mutants.iter().map(|Mutant { name, description, invariant, seed, .. }| {
        format!("| [{name}]({name}.toml) | {description} | `{invariant}` | {seed} |\n")
    });

    format!(
        "# Mutants

Each of these {} files describes a deliberate bug that the simulator must catch; see [the manual](../../docs/internals/simulation.md#mutants).
`cargo simulate mutants --update` generates this table. The seed is one that catches the mutant. It does not say how many seeds do.

| mutant | bug | violated invariant | seed |
|---|---|---|---|
{}",
        mutants.len(),
        rows.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(find: &str) -> Edit {
        Edit { file: "a.rs".into(), find: find.into(), replace: format!("({find} || $ACTIVE)") }
    }

    #[test]
    fn each_edit_gets_the_switch_of_its_own_mutant() {
        let text = apply("one() && two();", &[("b", &edit("two()")), ("a", &edit("one()"))]).unwrap();
        let active = |name| format!("carrack_authority::is_mutant_active(\"{name}\")");
        assert_eq!(text, format!("(one() || {}) && (two() || {});", active("a"), active("b")));
    }

    #[test]
    fn missing_ambiguous_and_overlapping_edits_are_refused() {
        let error = |edits: &[(&str, &Edit)]| apply("one() && two();", edits).unwrap_err().to_string();
        assert!(error(&[("a", &edit("three"))]).contains("0 times"));
        assert!(error(&[("a", &edit("()"))]).contains("2 times"));
        assert!(error(&[("a", &edit("one() &&")), ("b", &edit("&& two()"))]).contains("overlap"));
    }

    #[test]
    fn an_edit_without_a_switch_is_refused() {
        let file = |replace: &str| {
            format!(
                "description = 'd'\ninvariant = 'i'\nseed = 1\n[[edit]]\nfile = 'a.rs'\nfind = 'x'\nreplace = '{replace}'"
            )
        };

        assert!(parse("a", &file("x || $ACTIVE")).is_ok());
        assert!(parse("a", &file("true")).is_err());
    }
}
