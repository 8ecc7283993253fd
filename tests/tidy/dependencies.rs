//! Checks the direction of dependencies between workspace crates, which docs/architecture.md shows. Any crate may
//! dev-depend on `workspace-hack`, and `tidy` depends on none of them.

use std::collections::BTreeSet;

use cargo_metadata::MetadataCommand;

use super::files::root;

/// The workspace's crates, lowest layer first. A crate may depend only on crates in lower layers.
const LAYERS: [&[&str]; 14] = [
    &[WORKSPACE_HACK, TIDY],
    &["carrack-authority", "carrack-aws-pca", STILL_CLOCK],
    &["carrack-proto", "carrack-pkcs11", "carrack-client", "carrack-ports", "carrack-inject"],
    &["carrack-raft", "carrack-federation"],
    &["carrack-base"],
    &["carrack-keys", "carrack-agent"],
    &["carrack-integrations", "carrack-http"],
    &["carrack-server", "carrack-proxy", "carrack-agent-api"],
    &["carrack-api", "carrack-cli"],
    &["carrack-ui", SIDECAR],
    &["carrack-startup"],
    &["carrack", "carrack-simulation"],
    &["carrack-tests"],
    &["carrack-benches"],
];

const SIDECAR: &str = "carrack-sidecar";
/// The crates that no injected pod may run.
const SERVER_ONLY: [&str; 8] =
    ["carrack-server", "carrack-raft", "carrack-keys", "carrack-integrations", "carrack-ui", "openraft", "sled", "age"];

/// Clients of external stores for root keys. Only `carrack-integrations` may depend on them.
const KEY_STORE_CLIENTS: [&str; 2] = ["carrack-aws-pca", "carrack-pkcs11"];

/// The crate that replaces the C library's clock. Only the simulator may link it.
const STILL_CLOCK: &str = "carrack-still-clock";

/// The crate that unifies the features of dependencies in test builds. It is a dev-dependency, except behind the
/// binary's `quick-start` feature.
const WORKSPACE_HACK: &str = "carrack-workspace-hack";

/// The package of these checks. It may depend on no other, so that CI can run it before anything else is built.
const TIDY: &str = "carrack-tidy";

/// The allowed dependencies of the `authority` crate. None may provide a clock, randomness, I/O or an async runtime.
/// The only parser is the one for regular expressions in intentions, which the state machine's `apply` never runs. The
/// crate's tests also parse the certificates that it builds. `aws-lc-rs` is an exception, because it has a random
/// number generator. A rule in `layers.rs` therefore limits production code to its digests.
const PURE: [&str; 23] = [
    "aws-lc-rs",
    "base64",
    "bincode (dev)",
    "carrack-workspace-hack (dev)",
    "expect-test (dev)",
    "hcl-rs (dev)",
    "hex",
    "imbl",
    "ipnet",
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

/// A dependency that a manifest declares. For a dev or build dependency, `to` ends in ` (dev)` or ` (build)`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Edge {
    from: String,
    to: String,
}

/// Every dependency that a manifest of the workspace declares.
pub(crate) fn declared() -> BTreeSet<Edge> {
    let metadata = MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .exec()
        .expect("`cargo metadata` failed");

    let packages = metadata.packages.iter();
    let edges = packages.flat_map(|package| {
        package.dependencies.iter().map(|dependency| {
            let kind = match dependency.kind {
                cargo_metadata::DependencyKind::Development => " (dev)",
                cargo_metadata::DependencyKind::Build => " (build)",
                _ => "",
            };
            Edge { from: package.name.to_string(), to: format!("{}{kind}", dependency.name) }
        })
    });
    edges.collect()
}

/// Reports forbidden dependencies between workspace crates, including dev and build dependencies.
pub(crate) fn violations(edges: &BTreeSet<Edge>) -> Vec<String> {
    edges.iter().filter_map(violation).collect()
}

fn violation(edge: &Edge) -> Option<String> {
    let layer_of = |package: &str| LAYERS.iter().position(|layer| layer.contains(&package));
    let Some(from) = layer_of(&edge.from) else {
        return Some(format!("{} is missing from `LAYERS`; add it to a layer", edge.from));
    };

    let to = edge.to.split(' ').next().unwrap_or_default();
    let is_ours = to == "carrack" || to.starts_with("carrack-");
    let is_allowed = match to {
        _ if edge.from == TIDY => false,
        STILL_CLOCK => edge.from == "carrack-simulation",
        WORKSPACE_HACK => edge.to.ends_with(" (dev)") || edge.from == "carrack",
        "carrack-raft" if edge.from == "carrack-integrations" => false,
        // Otherwise every edit of the proxy would rebuild the API and the UI.
        "carrack-proxy" if matches!(edge.from.as_str(), "carrack-api" | "carrack-ui") => false,
        _ if KEY_STORE_CLIENTS.contains(&to) => edge.from == "carrack-integrations",
        _ => layer_of(to).is_some_and(|to| to < from),
    };

    (is_ours && !is_allowed).then(|| format!("{} must not depend on {}", edge.from, edge.to))
}

/// Reports the server's crates among those that the sidecar binary reaches through the workspace's crates.
pub(crate) fn server_crates_in_sidecar(edges: &BTreeSet<Edge>) -> Vec<String> {
    let mut reached = BTreeSet::from([SIDECAR]);
    let mut unvisited = vec![SIDECAR];
    let mut found = Vec::new();

    while let Some(from) = unvisited.pop() {
        for Edge { to, .. } in edges.iter().filter(|edge| edge.from == from) {
            if SERVER_ONLY.contains(&to.as_str()) {
                found.push(format!("{SIDECAR} must not contain {to}, on which {from} depends"));
            } else if reached.insert(to) {
                unvisited.push(to);
            }
        }
    }
    found
}

/// Reports dependencies of `authority` that are not in `PURE`.
pub(crate) fn unlisted_authority_dependencies(edges: &BTreeSet<Edge>) -> Vec<String> {
    let of_authority = edges.iter().filter(|edge| edge.from == "carrack-authority");
    let unlisted = of_authority.filter(|edge| !PURE.contains(&edge.to.as_str()));
    unlisted.map(|edge| format!("carrack-authority must stay pure: {} is not in `PURE`", edge.to)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edges(pairs: &[(&str, &str)]) -> BTreeSet<Edge> {
        pairs.iter().map(|(from, to)| Edge { from: (*from).into(), to: (*to).into() }).collect()
    }

    #[test]
    fn each_forbidden_dependency_is_reported() {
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
            ("carrack-server", "carrack-api"),
            ("carrack-agent", "carrack-server"),
            ("carrack-proxy", "carrack-server"),
            ("carrack-api", "carrack-proxy"),
            ("carrack-integrations", "carrack-raft"),
            ("carrack-client", "carrack-base"),
            ("carrack-inject", "carrack-ports"),
            ("carrack-base", STILL_CLOCK),
            ("carrack-unheard-of", "serde"),
            (WORKSPACE_HACK, "carrack-authority"),
            ("carrack-raft", WORKSPACE_HACK),
            ("carrack-tests", "carrack-benches"),
            (TIDY, "carrack-authority (dev)"),
            (TIDY, "carrack-workspace-hack (dev)"),
        ];
        for edge in forbidden {
            assert_eq!(violations(&edges(&[edge])).len(), 1, "{edge:?}");
        }
    }

    #[test]
    fn an_indirect_dependency_of_the_sidecar_on_the_server_is_reported() {
        let chain = [(SIDECAR, "carrack-cli"), ("carrack-cli", "carrack-base"), ("carrack-server", "sled")];
        let with = |edge| server_crates_in_sidecar(&edges(&[&chain[..], &[edge]].concat()));

        assert_eq!(with(("carrack-base", "age")).len(), 1);
        assert_eq!(with(("carrack-base", "age (dev)")).len(), 0);
    }

    #[test]
    fn allowed_dependencies_pass() {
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
        assert_eq!(violations(&edges(&allowed)), Vec::<String>::new());
    }

    #[test]
    fn a_runtime_or_a_random_source_in_authority_is_reported() {
        for dependency in ["tokio", "rand", "getrandom", "tokio (dev)", "serde (build)"] {
            assert_eq!(
                unlisted_authority_dependencies(&edges(&[("carrack-authority", dependency)])).len(),
                1,
                "{dependency}"
            );
        }
        assert_eq!(
            unlisted_authority_dependencies(&edges(&[("carrack-authority", "serde"), ("carrack", "tokio")])),
            Vec::<String>::new()
        );
    }
}
