//! Checks that CI runs every test. `.ci/run` runs the tests that are compiled and not ignored, so a test can be skipped
//! in three ways: an `ignore` attribute, a cargo feature, or a file that no module declares.

use std::collections::{BTreeMap, BTreeSet};

use cargo_metadata::{MetadataCommand, Package};

use super::{files::root, scan::tokens};

/// The modules of `tests/foreign` that have a stage of the same name in `.ci/full`.
const MODULE_STAGES: [&str; 10] =
    ["upgrade", "providers", "packaging", "guest", "openapi", "chaos", "soak", "runbooks", "libraries", "peers"];
/// The stage that runs only on request, because CI cannot install its programs.
const OPTIONAL_STAGE: &str = "peers";

pub(crate) fn packages() -> Vec<Package> {
    let metadata = MetadataCommand::new().manifest_path(root().join("Cargo.toml")).no_deps().exec();
    metadata.expect("`cargo metadata` failed").packages
}

/// Returns the `cargo` commands of a script, without comments, each as the text after `cargo`.
fn cargo_commands(script: &str) -> impl Iterator<Item = &str> {
    let code = script.lines().filter(|line| !line.trim_start().starts_with('#'));
    code.filter_map(|line| Some(line.split_once("cargo ")?.1))
}

/// Reports the required `cargo` commands that `.ci/run` or `.ci/full` lacks. Together, they run every compiled test.
pub(crate) fn missing_commands(run: &str, full: &str) -> Vec<String> {
    let skipped: String = MODULE_STAGES.iter().map(|module| format!(" --skip {module}::")).collect();
    let mut expected = vec![
        (".ci/run", run, "test --workspace".to_owned()),
        (".ci/run", run, "foreign".to_owned()),
        (".ci/full", full, "test --locked --workspace --tests -- --ignored".to_owned()),
        (".ci/full", full, format!("foreign -- --ignored{skipped}")),
    ];
    expected.extend(MODULE_STAGES.map(|module| (".ci/full", full, format!("foreign -- --ignored {module}::"))));

    expected.retain(|(_, script, command)| !cargo_commands(script).any(|found| found == command));
    expected.iter().map(|(path, _, command)| format!("{path} does not run `cargo {command}`")).collect()
}

/// Reports the stages that `.ci/full` defines, but that its default stage list or the CI workflow omits.
pub(crate) fn unlisted_stages(full: &str, workflow: &str) -> Vec<String> {
    let stages = full.lines().filter_map(|line| line.strip_prefix("stage_")?.strip_suffix("() {"));
    let lists = [(".ci/full", full, "readonly STAGES="), ("the full tier's workflow", workflow, "stage: [")];

    let mut violations = Vec::new();
    for stage in stages.filter(|stage| *stage != OPTIONAL_STAGE) {
        for (name, text, marker) in lists {
            let list = text.lines().find(|line| line.contains(marker)).unwrap_or_default();
            if !list.split(['(', ')', '[', ']', ',', ' ']).any(|word| word == stage) {
                violations.push(format!("{name} does not list the stage `{stage}`"));
            }
        }
    }
    violations
}

/// Reports each `ignore` attribute whose reason does not name the CI stage that runs the test.
pub(crate) fn wrongly_ignored(path: &str, source: &str) -> Vec<String> {
    let module = path.strip_prefix("tests/foreign/").and_then(|rest| rest.split(['/', '.']).next());
    let stage = module.filter(|module| MODULE_STAGES.contains(module)).unwrap_or("slow");
    let expected = format!("#[ignore = \"run by .ci/full {stage}\"]");

    let all = tokens(source);
    let lines = Vec::from_iter(source.lines().map(str::trim));
    let in_attribute = |line: usize| lines[line - 1].starts_with('#');
    let ignored = all.iter().filter(|token| token.text == "ignore" && in_attribute(token.line));
    let wrong = ignored.filter(|token| lines[token.line - 1] != expected);
    wrong.map(|token| format!("{path}:{}: a test may only be ignored with {expected}", token.line)).collect()
}

/// Returns the features that the scripts pass to `cargo test`, directly or through an alias in `cargo_config`.
fn tested_features(scripts: &str, cargo_config: &str) -> BTreeSet<String> {
    let config: toml::Table = cargo_config.parse().expect("cargo's configuration is not valid TOML");

    let mut features = BTreeSet::new();
    for command in cargo_commands(scripts) {
        let alias = command.split(' ').next().and_then(|name| config["alias"].get(name)?.as_str());
        let words = Vec::from_iter(alias.unwrap_or(command).split(' '));
        let lists = words.windows(2).filter(|pair| words[0] == "test" && pair[0] == "--features");
        features.extend(lists.flat_map(|pair| pair[1].split(',')).map(feature_name));
    }
    features
}

/// Removes the package from `package/feature`.
fn feature_name(feature: &str) -> String {
    feature.rsplit('/').next().unwrap_or(feature).to_owned()
}

/// Returns each Cargo feature of the workspace with the features that it enables. Features that a dependency
/// declaration enables are always on, so they are listed under the empty string.
pub(crate) fn declared_features(packages: &[Package]) -> BTreeMap<String, Vec<String>> {
    let mut declared = BTreeMap::<String, Vec<String>>::new();
    for package in packages {
        for (name, enables) in &package.features {
            declared.entry(name.clone()).or_default().extend(enables.iter().map(|feature| feature_name(feature)));
        }

        let local = package.dependencies.iter().filter(|dependency| dependency.path.is_some());
        declared.entry(String::new()).or_default().extend(local.flat_map(|dependency| dependency.features.clone()));
    }
    declared
}

/// Reports the features that no test command enables. Tests behind such a feature would never be compiled.
pub(crate) fn untested_features(
    declared: &BTreeMap<String, Vec<String>>,
    scripts: &str,
    cargo_config: &str,
) -> Vec<String> {
    let mut untested = declared.clone();
    let mut pending = Vec::from_iter(tested_features(scripts, cargo_config).into_iter().chain([String::new()]));
    while let Some(feature) = pending.pop() {
        pending.extend(untested.remove(&feature).unwrap_or_default());
    }

    untested.keys().map(|feature| format!("no tier runs tests with the feature `{feature}`")).collect()
}

/// Returns the root files of the targets that `cargo test` runs, relative to the workspace.
pub(crate) fn target_roots(packages: &[Package]) -> Vec<String> {
    let targets = packages.iter().flat_map(|package| &package.targets).filter(|target| target.test);
    targets.filter_map(|target| Some(target.src_path.strip_prefix(root()).ok()?.to_string())).collect()
}

/// Reports the files with tests that no chain of `mod` declarations connects to one of `roots`.
pub(crate) fn undeclared_files(roots: &[String], sources: &[(String, String)]) -> Vec<String> {
    let mut unreached = BTreeMap::from_iter(sources.iter().map(|(path, text)| (path.as_str(), tokens(text))));
    let mut pending = roots.to_vec();
    while let Some(path) = pending.pop() {
        let Some(file_tokens) = unreached.remove(path.as_str()) else { continue };
        let stem = path.trim_end_matches(".rs");
        let parent = stem.rsplit_once('/').map_or("", |(parent, _)| parent);

        let is_root = roots.contains(&path) || stem.ends_with("/mod");
        let directory = if is_root { parent } else { stem };

        for declaration in file_tokens.windows(3).filter(|window| window[0].text == "mod" && window[2].text == ";") {
            let name = declaration[1].text;
            pending.extend([format!("{directory}/{name}.rs"), format!("{directory}/{name}/mod.rs")]);
        }
    }

    let is_test = |window: &[super::scan::Token<'_>]| {
        window[0].text == "#"
            && matches!(window[2].text, "test" | "tokio")
            && window.iter().any(|token| token.text == "test")
    };
    unreached.retain(|_, file_tokens| file_tokens.windows(6).any(is_test));
    unreached.keys().map(|path| format!("{path}: no test target includes this file; declare it with `mod`")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: &str = include_str!("../../.ci/run");
    const FULL: &str = include_str!("../../.ci/full");

    #[test]
    fn a_removed_or_narrowed_command_is_reported() {
        assert_eq!(missing_commands(&RUN.replace("cargo foreign", "# cargo foreign"), FULL).len(), 1);
        assert_eq!(missing_commands(&RUN.replace("test --workspace", "test --workspace --lib"), FULL).len(), 1);
        assert_eq!(missing_commands(RUN, &FULL.replace("--skip packaging::", "--skip packaging:: --skip a")).len(), 1);
    }

    #[test]
    fn a_stage_that_a_list_omits_is_reported() {
        let full = "readonly STAGES=(a b)\nstage_a() {\n}\nstage_b() {\n}\n";
        assert_eq!(unlisted_stages(full, "stage: [a, b]").len(), 0);
        assert_eq!(unlisted_stages(full, "stage: [a]").len(), 1);
        assert_eq!(unlisted_stages(&full.replace("(a b)", "(b)"), "stage: [a, b]").len(), 1);
    }

    #[test]
    fn an_ignored_test_must_name_the_stage_that_runs_it() {
        let slow = "#[ignore = \"run by .ci/full slow\"]";
        let upgrade = "#[ignore = \"run by .ci/full upgrade\"]";
        for (path, source, violations) in [
            ("tests/it/a.rs", slow, 0),
            ("tests/foreign/upgrade.rs", upgrade, 0),
            ("tests/it/a.rs", "// #[ignore]", 0),
            ("tests/it/a.rs", "#[ignore]", 1),
            ("tests/it/a.rs", "#[ignore = \"flaky\"]", 1),
            ("tests/it/a.rs", "#[cfg_attr(unix, ignore)]", 1),
            ("tests/it/upgrade.rs", upgrade, 1),
            ("tests/foreign/upgrade/a.rs", slow, 1),
        ] {
            assert_eq!(wrongly_ignored(path, source).len(), violations, "{path}: {source}");
        }
    }

    #[test]
    fn a_feature_that_no_test_command_enables_is_reported() {
        let declared = BTreeMap::from([("a".to_owned(), vec!["b".to_owned()]), ("b".to_owned(), Vec::new())]);
        let untested = |script| untested_features(&declared, script, "alias.all = 'test --features package/a'").len();

        assert_eq!(untested("cargo all"), 0);
        assert_eq!(untested("cargo test --features b"), 1);
        assert_eq!(untested("cargo build --features a"), 2);
    }

    #[test]
    fn a_test_file_without_a_declaration_is_reported() {
        let undeclared = |main: &str| {
            let files = [("it/main.rs", main), ("it/a.rs", "mod b;"), ("it/a/b.rs", "#[tokio::test] fn c() {}")];
            undeclared_files(&["it/main.rs".to_owned()], &files.map(|(path, text)| (path.into(), text.into()))).len()
        };

        assert_eq!(undeclared("mod a;"), 0);
        assert_eq!(undeclared("// mod a;"), 1);
    }
}
