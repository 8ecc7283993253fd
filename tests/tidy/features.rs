//! One set of features for each dependency, whatever is built: with two sets a crate, and all that uses it, is built twice.

use std::{collections::BTreeSet, process::Command};

use super::files::root;

/// What is built alone: a package, and the kinds of dependencies that take part. The tests of a crate bring its dev-dependencies in.
const ALONE: [(&str, &str); 15] = [
    ("carrack", "normal,build"),
    ("carrack", "normal,build,dev"),
    ("carrack-simulation", "normal,build"),
    ("carrack-tests", "normal,build"),
    ("carrack-assembly", "normal,build,dev"),
    ("carrack-api", "normal,build,dev"),
    ("carrack-roles", "normal,build,dev"),
    ("carrack-outside", "normal,build,dev"),
    ("carrack-host", "normal,build,dev"),
    ("carrack-raft", "normal,build,dev"),
    ("carrack-federation", "normal,build,dev"),
    ("carrack-pkcs11", "normal,build,dev"),
    ("carrack-proto", "normal,build,dev"),
    ("carrack-authority", "normal,build,dev"),
    ("carrack-features", "normal,build"),
];

/// Dependencies that a build of one package makes with other features than a build of the workspace.
pub(crate) fn built_twice() -> Vec<String> {
    let workspace = features(&["--workspace", "--edges", "normal,build,dev"]);
    let alone = ALONE.iter().flat_map(|(package, edges)| {
        other_sets(package, &features(&["--package", package, "--edges", edges]), &workspace)
    });
    let with_all = features(&["--workspace", "--all-features", "--edges", "normal,build,dev"]);
    alone.chain(other_sets("without --all-features, the workspace", &workspace, &with_all)).collect()
}

/// Each dependency with its features, as `name version|features`.
fn features(selection: &[&str]) -> BTreeSet<String> {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix", "none", "--format", "{p}|{f}"])
        .args(selection)
        .current_dir(root())
        .output()
        .expect("cargo can be started");
    assert!(tree.status.success(), "cargo tree: {}", String::from_utf8_lossy(&tree.stderr));
    let text = String::from_utf8_lossy(&tree.stdout).replace(" (proc-macro)", "").replace(" (*)", "");
    // Ours differ on purpose: only the simulator has the bugs on purpose.
    text.lines().filter(|line| line.contains('|') && !line.starts_with("carrack")).map(str::to_owned).collect()
}

fn other_sets(package: &str, alone: &BTreeSet<String>, workspace: &BTreeSet<String>) -> Vec<String> {
    let other = alone.difference(workspace).map(|line| {
        let (name, features) = line.split_once('|').unwrap_or((line, ""));
        format!("{package} alone builds {name} with the features `{features}`: add those that the workspace has beside them to raft/features/Cargo.toml")
    });
    other.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_with_two_sets_of_features_is_seen() {
        let set = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<BTreeSet<_>>();
        let workspace = set(&["tokio v1.0.0|net,test-util", "serde v1.0.0|std"]);
        assert_eq!(other_sets("carrack", &set(&["tokio v1.0.0|net"]), &workspace).len(), 1);
        assert_eq!(other_sets("carrack", &set(&["serde v1.0.0|std"]), &workspace), Vec::<String>::new());
    }
}
