//! Checks the Cargo features of dependencies. The README's quick start and all test builds must enable the same
//! features, or cargo builds a crate and its dependents twice. The release binary must have no test-only feature.

use std::{collections::BTreeSet, process::Command};

use super::files::root;

/// Packages whose tests are commonly run alone, with `cargo test -p`.
const TESTED_ALONE: [&str; 17] = [
    "carrack",
    "carrack-simulation",
    "carrack-tests",
    "carrack-benches",
    "carrack-startup",
    "carrack-api",
    "carrack-server",
    "carrack-agent",
    "carrack-proxy",
    "carrack-integrations",
    "carrack-base",
    "carrack-raft",
    "carrack-federation",
    "carrack-pkcs11",
    "carrack-ports",
    "carrack-proto",
    "carrack-authority",
];

/// Reports dependencies whose features in the quick start, or in one package's tests, differ from those in the
/// workspace's tests.
pub(crate) fn built_twice() -> Vec<String> {
    let workspace = features(&["--workspace", "--edges", "normal,build,dev"]);
    let alone = TESTED_ALONE.iter().flat_map(|package| {
        feature_mismatches(package, &features(&["--package", package, "--edges", "normal,build,dev"]), &workspace)
    });
    let with_all = features(&["--workspace", "--all-features", "--edges", "normal,build,dev"]);
    let quick_start = features(&["--package", "carrack", "--features", "quick-start", "--edges", "normal,build"]);

    alone
        .chain(feature_mismatches("the quick start", &quick_start, &workspace))
        .chain(feature_mismatches("without --all-features, the workspace", &workspace, &with_all))
        .collect()
}

/// The dependencies of the release binary, as `name version|features`.
pub(crate) fn of_release_binary() -> BTreeSet<String> {
    features(&["--package", "carrack", "--edges", "normal,no-proc-macro"])
}

/// The dependencies that have a feature for tests enabled, such as tokio's `test-util`.
pub(crate) fn with_test_features(dependencies: &BTreeSet<String>) -> Vec<String> {
    let is_for_tests = |feature: &str| feature.split(['-', '_']).any(|word| word.starts_with("test"));
    let has_test_feature =
        |line: &&String| line.split_once('|').is_some_and(|(_, enabled)| enabled.split(',').any(is_for_tests));
    dependencies.iter().filter(has_test_feature).cloned().collect()
}

/// Each dependency with its features, as `name version|features`.
fn features(selection: &[&str]) -> BTreeSet<String> {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix", "none", "--format", "{p}|{f}"])
        .args(selection)
        .current_dir(root())
        .output()
        .expect("failed to start cargo");
    assert!(tree.status.success(), "`cargo tree` failed: {}", String::from_utf8_lossy(&tree.stderr));

    let text = String::from_utf8_lossy(&tree.stdout).replace(" (proc-macro)", "").replace(" (*)", "");
    // Skip carrack's own crates, whose features select optional providers and tests and so may differ between builds.
    text.lines().filter(|line| line.contains('|') && !line.starts_with("carrack")).map(str::to_owned).collect()
}

fn feature_mismatches(package: &str, alone: &BTreeSet<String>, workspace: &BTreeSet<String>) -> Vec<String> {
    let mismatches = alone.difference(workspace).map(|line| {
        let (name, features) = line.split_once('|').unwrap_or((line, ""));
        format!(
            "{package} alone builds {name} with the features `{features}`: add the workspace's other features to \
             tests/workspace-hack/Cargo.toml"
        )
    });
    mismatches.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_with_two_feature_sets_is_reported() {
        let set = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<BTreeSet<_>>();
        let workspace = set(&["tokio v1.0.0|net,test-util", "serde v1.0.0|std"]);

        assert_eq!(feature_mismatches("carrack", &set(&["tokio v1.0.0|net"]), &workspace).len(), 1);
        assert_eq!(feature_mismatches("carrack", &set(&["serde v1.0.0|std"]), &workspace), Vec::<String>::new());
        assert_eq!(with_test_features(&workspace), ["tokio v1.0.0|net,test-util"]);
    }
}
