//! Repository checks that the compiler cannot do: crate dependencies, file headers, names and attributes.
//! The checks have their own tests with deliberate violations, to catch a check that never reports anything.

mod advisories;
mod attributes;
mod dependencies;
mod features;
mod files;
mod invariants;
mod layers;
mod links;
mod names;
mod old_levels;
mod readers;
mod scan;
mod stored;
mod tiers;

// The mutant catalog is included as a file, because this package must not depend on the simulator.
#[path = "../../simulation/src/cli/mutants/catalog.rs"]
mod mutants;

#[track_caller]
fn assert_no_violations(violations: &[String]) {
    assert!(violations.is_empty(), "{} violations:\n  {}", violations.len(), violations.join("\n  "));
}

#[test]
fn crates_depend_only_in_the_allowed_direction() {
    assert_no_violations(&dependencies::violations(&dependencies::declared()));
}

#[test]
fn the_sidecar_contains_no_server() {
    assert_no_violations(&dependencies::server_crates_in_sidecar(&dependencies::declared()));
}

#[test]
fn the_authority_crate_has_only_allowed_dependencies() {
    assert_no_violations(&dependencies::unlisted_authority_dependencies(&dependencies::declared()));
}

#[test]
fn no_dependency_is_built_twice() {
    assert_no_violations(&features::built_twice());
}

#[test]
fn the_release_binary_has_no_test_feature() {
    assert_no_violations(&features::with_test_features(&features::of_release_binary()));
}

/// In test builds, other crates also enable the Unicode features of `regex-syntax`, so no unit test would notice that
/// the release binary lacks them.
#[test]
fn the_release_binary_supports_unicode_in_regular_expressions() {
    let dependencies = features::of_release_binary();
    let parser = dependencies
        .iter()
        .find(|line| line.starts_with("regex-syntax "))
        .expect("the release binary does not depend on regex-syntax");

    assert!(
        parser.split([',', '|']).any(|feature| feature == "unicode"),
        "the release binary lacks the `unicode` feature: {parser}"
    );
}

#[test]
fn each_edit_of_a_mutant_matches_exactly_once_and_the_table_is_current() {
    let root = files::root();
    let catalog = mutants::load(&root).unwrap();
    assert!(!mutants::mutated_files(&root, &catalog).unwrap().is_empty());

    let table = std::fs::read_to_string(root.join(mutants::TABLE)).unwrap();
    assert!(table == mutants::table(&catalog), "{} is stale: run `cargo simulate mutants --update`", mutants::TABLE);
}

#[test]
fn the_page_of_invariants_is_current() {
    let page = invariants::page(&files::rust_sources()).unwrap();
    expect_test::expect_file!["../../docs/internals/invariants.md"].assert_eq(&page);
}

#[test]
fn only_the_simulator_replaces_the_internal_parameters() {
    let sources = files::rust_sources();
    let installers = sources.iter().filter(|(_, text)| text.contains(concat!("Parameters::", "install(")));
    let paths: Vec<&str> = installers.map(|(path, _)| path.as_str()).collect();
    assert_eq!(paths, ["authority/src/parameters.rs", "simulation/src/world.rs"]);
}

#[test]
fn the_top_level_holds_only_known_entries() {
    assert_no_violations(&files::unknown_entries(&files::paths()));
}

#[test]
fn every_file_has_a_header() {
    let sources = files::rust_sources();
    let violations: Vec<_> = sources.iter().filter_map(|(path, text)| files::missing_header(path, text)).collect();
    assert_no_violations(&violations);
}

#[test]
fn no_file_contains_a_machine_specific_path() {
    let texts = files::texts();
    assert_no_violations(&texts.iter().flat_map(|(path, text)| files::machine_paths(path, text)).collect::<Vec<_>>());
}

#[test]
fn docs_have_no_broken_links_or_unlinked_pages() {
    let is_page = |path: &str| path.ends_with(".md") && (path.starts_with("docs/") || !path.contains('/'));
    let pages: Vec<_> = files::texts().into_iter().filter(|(path, _)| is_page(path)).collect();
    assert_no_violations(&links::violations(&pages, &files::paths()));
}

/// The relative links in the table of problems are checked on the troubleshooting page, which is generated from it.
#[test]
fn source_and_packaging_name_only_existing_pages() {
    let (pages, mut others): (Vec<_>, Vec<_>) =
        files::texts().into_iter().partition(|(path, _)| path.starts_with("docs/"));

    // The check's own tests name missing pages on purpose.
    others.retain(|(path, _)| path != "tests/tidy/links.rs");
    assert_no_violations(&links::broken_mentions(&others, &pages));
}

#[test]
fn no_banned_names() {
    assert_no_violations(&files::paths().iter().flat_map(|path| names::in_path(path)).collect::<Vec<_>>());

    let sources = files::rust_sources();
    assert_no_violations(&sources.iter().flat_map(|(path, text)| names::in_source(path, text)).collect::<Vec<_>>());
}

#[test]
fn no_unfinished_code_and_no_unexplained_exceptions() {
    let sources = files::rust_sources();
    assert_no_violations(
        &sources.iter().flat_map(|(path, text)| attributes::violations(path, text)).collect::<Vec<_>>(),
    );
}

#[test]
fn every_test_is_in_a_tier() {
    let read = |path| std::fs::read_to_string(files::root().join(path)).expect("failed to read a CI file");
    let run = read(".ci/run");
    let full = read(".ci/full");
    let packages = tiers::packages();
    let sources = files::rust_sources();

    let violations = [
        tiers::missing_commands(&run, &full),
        tiers::unlisted_stages(&full, &read(".github/workflows/full.yml")),
        sources.iter().flat_map(|(path, text)| tiers::wrongly_ignored(path, text)).collect(),
        tiers::untested_features(&tiers::declared_features(&packages), &(run + &full), &read(".cargo/config.toml")),
        tiers::undeclared_files(&tiers::target_roots(&packages), &sources),
    ];
    assert_no_violations(&violations.concat());
}

#[test]
fn api_code_is_in_the_right_layer() {
    let sources = files::rust_sources();
    assert_no_violations(&Vec::from_iter(sources.iter().flat_map(|(path, text)| layers::violations(path, text))));
    assert_no_violations(&layers::unused_exceptions(&sources));
}

#[test]
fn code_in_the_wrong_layer_is_reported() {
    for (path, code) in [
        ("node/ui/src/a.rs", r#"api.read("/v1/acl/tokens")"#),
        ("node/src/cli/a.rs", r#"token["SecretID"].as_str()"#),
        ("node/src/cli/a.rs", "let token: Response<Value> = client.send_as(request)"),
        ("node/src/cli/a.rs", "#[derive(Debug, Deserialize)] struct Token;"),
        ("node/api/src/http/a.rs", "context.replica.propose(command)"),
        ("node/api/src/http/a.rs", "serde_json::from_slice(&request.body)"),
        ("node/server/src/service/a.rs", "session.server().replica.propose(command)"),
        ("node/server/src/service/a.rs", "fn check() -> Result<(), String>"),
        ("node/server/src/service/a.rs", "StatusCode::CONFLICT"),
        ("authority/src/a.rs", "use aws_lc_rs::rand::fill;"),
        ("authority/src/a.rs", "use aws_lc_rs::{digest, rand};"),
    ] {
        assert_eq!(layers::violations(path, code).len(), 1, "{code}");
        assert_eq!(layers::violations(path, &format!("// {code}")), [""; 0]);
    }
}

#[test]
fn files_are_read_only_through_the_bounded_reader() {
    let sources = files::rust_sources();
    assert_no_violations(&sources.iter().flat_map(|(path, text)| readers::violations(path, text)).collect::<Vec<_>>());
}

#[test]
fn only_the_state_machine_names_old_feature_levels() {
    let sources = files::rust_sources();
    assert_no_violations(
        &sources.iter().flat_map(|(path, text)| old_levels::violations(path, text)).collect::<Vec<_>>(),
    );
}

#[test]
fn each_listed_advisory_has_a_test() {
    let page =
        std::fs::read_to_string(files::root().join(advisories::PAGE)).expect("failed to read the advisories page");
    assert_no_violations(&advisories::violations(&page, &files::rust_sources()));
}

#[test]
fn each_row_of_the_threat_model_names_a_test() {
    let page =
        std::fs::read_to_string(files::root().join("docs/SECURITY.md")).expect("failed to read docs/SECURITY.md");
    assert_no_violations(&advisories::untested_threats(&page, &files::rust_sources()));
}

#[test]
fn released_log_and_message_types_are_unchanged() {
    let sources = files::rust_sources();
    let stored = sources.iter().filter(|(path, _)| {
        ["authority/src/", "proto/src/stored", "raft/src/network"].iter().any(|folder| path.starts_with(folder))
    });
    let current = stored::shapes(&stored.map(|(_, text)| text.as_str()).collect::<String>());

    let levels = sources.iter().find(|(path, _)| path == "authority/src/levels.rs").expect("levels.rs is missing");
    assert_no_violations(&stored::violations(stored::RELEASED, &current, &levels.1));
}
