//! Which crate may know which: `tests -> { simulation, node } -> startup -> ui -> api -> daemon -> integrations -> base -> {
//! raft, federation } -> proto -> authority`, `integrations -> aws-pca`, `integrations -> pkcs11 ->
//! authority`, `daemon -> client -> authority`, `simulation -> still-clock`, and nothing else but `workspace-hack`, which has no code.

use std::collections::BTreeSet;

use cargo_metadata::MetadataCommand;

use super::files::root;

/// Our crates from the bottom up. Each may name those of the layers below its own.
const LAYERS: [&[&str]; 12] = [
    &[WORKSPACE_HACK],
    &["carrack-authority", "carrack-aws-pca", STILL_CLOCK],
    &["carrack-proto", "carrack-pkcs11", "carrack-client"],
    &["carrack-raft", "carrack-federation"],
    &["carrack-base"],
    &["carrack-integrations"],
    &["carrack-daemon"],
    &["carrack-api"],
    &["carrack-ui"],
    &["carrack-startup"],
    &["carrack", "carrack-simulation"],
    &["carrack-tests"],
];

/// Clients of what holds a root's key: `carrack-integrations` alone names them.
const KEY_HOLDERS: [&str; 2] = ["carrack-aws-pca", "carrack-pkcs11"];

/// What replaces the C library's clock: the simulator alone links it.
const STILL_CLOCK: &str = "carrack-still-clock";

/// Unifies the features of dependencies in test builds. It is a dev-dependency, except behind the binary's
/// `quick-start` feature.
const WORKSPACE_HACK: &str = "carrack-workspace-hack";

/// What `authority` may use: nothing with a clock, randomness, IO or an async runtime, and no parser but that of
/// the regular expressions in intentions, which `apply` never runs.
/// Its tests parse what it builds, and sign with `aws-lc-rs`.
const PURE: [&str; 20] = [
    "aws-lc-rs (dev)",
    "base64",
    "carrack-workspace-hack (dev)",
    "expect-test (dev)",
    "hcl-rs (dev)",
    "imbl",
    "proptest (dev)",
    "rcgen",
    "regex",
    "rustls-pki-types",
    "rustls-webpki",
    "schemars",
    "serde",
    "sha2",
    "subtle",
    "thiserror",
    "time",
    "uuid",
    "x509-parser (dev)",
    "zeroize",
];

/// One line of a manifest: a package, the dependency that it declares, and `(dev)` or `(build)` after it where it is
/// one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Arrow {
    from: String,
    to: String,
}

/// Every dependency that a manifest of the workspace declares.
pub(crate) fn declared() -> BTreeSet<Arrow> {
    let metadata = MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .exec()
        .expect("cargo reads the workspace's manifests");
    let packages = metadata.packages.iter();
    let arrows = packages.flat_map(|package| {
        package.dependencies.iter().map(|dependency| {
            let kind = match dependency.kind {
                cargo_metadata::DependencyKind::Development => " (dev)",
                cargo_metadata::DependencyKind::Build => " (build)",
                _ => "",
            };
            Arrow { from: package.name.to_string(), to: format!("{}{kind}", dependency.name) }
        })
    });
    arrows.collect()
}

/// Arrows between crates of ours that are not in the list, dev and build dependencies too.
pub(crate) fn violations(arrows: &BTreeSet<Arrow>) -> Vec<String> {
    arrows.iter().filter_map(violation).collect()
}

fn violation(arrow: &Arrow) -> Option<String> {
    let layer_of = |package: &str| LAYERS.iter().position(|layer| layer.contains(&package));
    let Some(from) = layer_of(&arrow.from) else {
        return Some(format!("{} is a package that the list of arrows does not know", arrow.from));
    };
    let to = arrow.to.split(' ').next().unwrap_or_default();
    let is_ours = to == "carrack" || to.starts_with("carrack-");
    let is_allowed = match to {
        STILL_CLOCK => arrow.from == "carrack-simulation",
        WORKSPACE_HACK => arrow.to.ends_with(" (dev)") || arrow.from == "carrack",
        "carrack-raft" if arrow.from == "carrack-integrations" => false,
        _ if KEY_HOLDERS.contains(&to) => arrow.from == "carrack-integrations",
        _ => layer_of(to).is_some_and(|to| to < from),
    };
    (is_ours && !is_allowed).then(|| format!("{} must not depend on {}", arrow.from, arrow.to))
}

/// Dependencies of `authority` that are not in its list.
pub(crate) fn impurities(arrows: &BTreeSet<Arrow>) -> Vec<String> {
    let of_authority = arrows.iter().filter(|arrow| arrow.from == "carrack-authority");
    let foreign = of_authority.filter(|arrow| !PURE.contains(&arrow.to.as_str()));
    foreign.map(|arrow| format!("carrack-authority must stay pure: {} is not in its list", arrow.to)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrows(pairs: &[(&str, &str)]) -> BTreeSet<Arrow> {
        pairs.iter().map(|(from, to)| Arrow { from: (*from).into(), to: (*to).into() }).collect()
    }

    #[test]
    fn each_forbidden_arrow_is_seen() {
        let forbidden = [
            ("carrack-authority", "carrack-proto"),
            ("carrack-authority", "carrack-proto (dev)"),
            ("carrack-proto", "carrack-raft"),
            ("carrack-federation", "carrack-raft"),
            ("carrack-federation", "carrack"),
            ("carrack-pkcs11", "carrack"),
            ("carrack-pkcs11", "carrack-proto"),
            ("carrack-simulation", "carrack-pkcs11"),
            ("carrack-aws-pca", "carrack-authority"),
            ("carrack-raft", "carrack-federation"),
            ("carrack-raft", "carrack (build)"),
            ("carrack", "carrack-simulation (dev)"),
            ("carrack-simulation", "carrack-tests"),
            ("carrack-simulation", "carrack"),
            ("carrack-daemon", "carrack-api"),
            ("carrack-integrations", "carrack-raft"),
            ("carrack-client", "carrack-base"),
            ("carrack-base", STILL_CLOCK),
            ("carrack-unheard-of", "serde"),
            (WORKSPACE_HACK, "carrack-authority"),
            ("carrack-raft", WORKSPACE_HACK),
        ];
        for arrow in forbidden {
            assert_eq!(violations(&arrows(&[arrow])).len(), 1, "{arrow:?}");
        }
    }

    #[test]
    fn the_arrows_of_the_design_pass() {
        let allowed = [
            ("carrack-tests", "carrack-simulation"),
            ("carrack-tests", "carrack"),
            ("carrack-simulation", "carrack-startup"),
            ("carrack", "carrack-raft"),
            ("carrack-integrations", "carrack-aws-pca"),
            ("carrack", "carrack-federation"),
            ("carrack-raft", "carrack-proto"),
            ("carrack-federation", "carrack-authority"),
            ("carrack-proto", "carrack-authority"),
            ("carrack-integrations", "carrack-pkcs11"),
            ("carrack-pkcs11", "carrack-authority"),
            ("carrack-raft", "openraft"),
            ("carrack-raft", "carrack-workspace-hack (dev)"),
        ];
        assert_eq!(violations(&arrows(&allowed)), Vec::<String>::new());
    }

    #[test]
    fn a_runtime_or_a_random_source_in_authority_is_seen() {
        for dependency in ["tokio", "rand", "aws-lc-rs", "tokio (dev)", "serde (build)"] {
            assert_eq!(impurities(&arrows(&[("carrack-authority", dependency)])).len(), 1, "{dependency}");
        }
        assert_eq!(impurities(&arrows(&[("carrack-authority", "serde"), ("carrack", "tokio")])), Vec::<String>::new());
    }
}
