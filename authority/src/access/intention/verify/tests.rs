//! Tests of intention validation and its Consul-compatible error messages.

use super::*;
use crate::access::intention::JwtProviderDraft;

fn source(name: &str) -> SourceDraft {
    SourceDraft { name: name.into(), action: "allow".into(), ..SourceDraft::default() }
}

fn entry(name: &str, sources: &[SourceDraft]) -> EntryDraft {
    EntryDraft { name: name.into(), sources: sources.to_vec(), ..EntryDraft::default() }
}

fn l7(http: HttpDraft) -> SourceDraft {
    let permission = PermissionDraft { action: "deny".into(), http: Some(http), jwt: None };
    SourceDraft { name: "web".into(), permissions: vec![permission], ..SourceDraft::default() }
}

fn header(name: &str) -> HeaderDraft {
    HeaderDraft { name: name.into(), ..HeaderDraft::default() }
}

fn l7_with_header(header: HeaderDraft) -> SourceDraft {
    l7(HttpDraft { header: vec![header], ..HttpDraft::default() })
}

fn exact(path: &str) -> SourceDraft {
    l7(HttpDraft { path_exact: path.into(), ..HttpDraft::default() })
}

fn verify_error(entry: EntryDraft) -> String {
    entry.verify().unwrap_err().to_string()
}

#[test]
fn invalid_entry_is_rejected_with_consul_error_message() {
    let allow = source("web");
    let x = "x".to_owned();

    for (draft, message) in [
        (entry("", std::slice::from_ref(&allow)), "Name is required"),
        (entry("db", &[]), "At least one source is required"),
        (entry("d*", &[source("web")]), "Name: wildcard character '*' cannot be used with partial values"),
        (entry("db", &[source("")]), "Sources[0].Name is required"),
        (
            entry("db", &[source("a"), source("w*b")]),
            "Sources[1].Name: wildcard character '*' cannot be used with partial values",
        ),
        (entry("db", &[source("*"), source("web"), source("web")]), "Sources[1] defines \"web\" more than once"),
        (
            entry("db", &[SourceDraft { action: "permit".into(), ..source("web") }]),
            "Sources[0].Action must be set to 'allow' or 'deny'",
        ),
        (
            entry("db", &[SourceDraft { action: "allow".into(), ..exact("/") }]),
            "Sources[0].Action must be omitted if Permissions are specified",
        ),
        (
            entry("*", &[exact("/")]),
            "Sources[0].Permissions cannot be specified on intentions with wildcarded destinations",
        ),
        (
            entry("db", &[SourceDraft { kind: "other".into(), ..source("web") }]),
            "Sources[0].Type must be set to 'consul'",
        ),
        (
            entry("db", &[SourceDraft { description: "x".repeat(513), ..source("web") }]),
            "Sources[0].Description exceeds maximum length 512",
        ),
        (
            entry("db", &[SourceDraft { legacy_meta: [(x.clone(), x.clone())].into(), ..source("web") }]),
            "Sources[0].LegacyMeta must be omitted",
        ),
        (
            EntryDraft {
                meta: (0..65).map(|key| (key.to_string(), x.clone())).collect(),
                ..entry("db", std::slice::from_ref(&allow))
            },
            "Meta exceeds maximum element count 64",
        ),
        (
            EntryDraft { meta: [(x.clone(), "v".repeat(513))].into(), ..entry("db", std::slice::from_ref(&allow)) },
            "Meta value for key \"x\" exceeds maximum length 512",
        ),
        (
            EntryDraft {
                jwt: Some(JwtDraft { providers: vec![JwtProviderDraft::default()] }),
                ..entry("db", std::slice::from_ref(&allow))
            },
            "JWT provider name is required",
        ),
    ] {
        assert_eq!(verify_error(draft), message);
    }
}

#[test]
fn invalid_permission_is_rejected_with_consul_error_message() {
    let http = HttpDraft::default;
    let contradiction = HttpDraft { path_exact: "/".into(), path_prefix: "/".into(), ..http() };
    let methods = |methods: &[&str]| HttpDraft {
        methods: methods.iter().map(|&method| method.into()).collect(),
        ..HttpDraft::default()
    };

    for (draft, message) in [
        (l7(http()), ".HTTP should not be empty"),
        (exact("admin"), ".HTTP.PathExact doesn't start with '/': \"admin\""),
        (l7(HttpDraft { path_prefix: "admin".into(), ..http() }), ".HTTP.PathPrefix doesn't start with '/': \"admin\""),
        (l7(contradiction), ".HTTP should only contain at most one of PathExact, PathPrefix, or PathRegex"),
        (l7_with_header(header("")), ".HTTP.Header[0] missing required Name field"),
        (
            l7_with_header(header("x")),
            ".HTTP.Header[0] should only contain one of Present, Exact, Prefix, Suffix, Contains, or Regex",
        ),
        (
            l7_with_header(HeaderDraft { exact: "a".into(), present: true, ..header("x") }),
            ".HTTP.Header[0] should only contain one of Present, Exact, Prefix, Suffix, Contains, or Regex",
        ),
        (
            l7_with_header(HeaderDraft { regex: "a".into(), ignore_case: true, ..header("x") }),
            ".HTTP.Header[0] should set one of Exact, Prefix, Suffix, or Contains when using IgnoreCase",
        ),
        (l7(methods(&["BREW"])), ".HTTP.Methods contains an invalid method \"BREW\""),
        (l7(methods(&["get", "GET"])), ".HTTP.Methods contains \"GET\" more than once"),
    ] {
        assert_eq!(verify_error(entry("db", &[draft])), format!("Sources[0].Permissions[0]{message}"));
    }

    let mut incomplete = exact("/");
    incomplete.permissions[0].http = None;
    assert_eq!(verify_error(entry("db", &[incomplete.clone()])), "Sources[0].Permissions[0].HTTP is required");

    incomplete.permissions[0].action = String::new();
    let message = "Sources[0].Permissions[0].Action must be set to 'allow' or 'deny'";
    assert_eq!(verify_error(entry("db", &[incomplete])), message);
}

/// CVE-2024-10005: a rule with a non-canonical path would silently never match.
#[test]
fn permission_that_can_never_match_is_rejected_with_a_hint() {
    for (path, hint) in [
        ("/admin//x", "use \"/admin/x\" instead"),
        ("/%61dmin", "\"/admin\""),
        ("/a/../b", "\"/b\""),
        ("/a%2fb", "escaped `/`"),
        ("/a\\b", "separator"),
    ] {
        let message = verify_error(entry("db", &[exact(path)]));
        assert!(message.contains("can never match a request") && message.contains(hint), "{message}");
    }

    for regex in ["(", "a)|(b", "(a{1000}){1000}"] {
        let message = verify_error(entry("db", &[l7(HttpDraft { path_regex: regex.into(), ..HttpDraft::default() })]));
        assert!(message.starts_with("Sources[0].Permissions[0].HTTP.PathRegex"), "{message}");
        assert!(message.contains("is not a supported regular expression"), "{message}");
    }

    let pseudo = l7_with_header(HeaderDraft { present: true, ..header(":path") });
    assert!(verify_error(entry("db", &[pseudo])).contains("is not a valid HTTP header name"));
}

#[test]
fn unsupported_fields_are_rejected_instead_of_ignored() {
    let error_after = |edit: fn(&mut SourceDraft)| {
        let mut source = source("web");
        edit(&mut source);
        verify_error(entry("db", &[source]))
    };
    for message in [
        error_after(|source| source.peer = "other".into()),
        error_after(|source| source.sameness_group = "other".into()),
        error_after(|source| source.partition = "other".into()),
    ] {
        assert!(message.starts_with("Sources[0].") && message.contains("\"other\" is not supported"), "{message}");
    }

    let default_namespace = Name::default_namespace();
    let other = EntryDraft { partition: "other".into(), ..entry("db", &[source("web")]) };
    assert!(verify_error(other).contains("the only valid value is `default`"));

    assert_eq!(
        parse_destination_param("default/default/db", &default_namespace),
        parse_destination_param("db", &default_namespace)
    );
    for path in ["other/default/db", "a/b/c/d", "", "d*", "a b", "*/db"] {
        assert!(parse_destination_param(path, &default_namespace).is_err(), "{path}");
    }
    assert!(parse_service_param("*", &default_namespace).is_err());
}

#[test]
fn namespace_comes_from_field_or_name_prefix_and_sources_inherit_it() {
    let rows = |namespace: &str, name: &str, sources: &[(&str, &str)]| {
        let sources: Vec<SourceDraft> = sources
            .iter()
            .map(|(namespace, name)| SourceDraft { namespace: (*namespace).into(), ..source(name) })
            .collect();
        let entry = EntryDraft { namespace: namespace.into(), ..entry(name, &sources) };
        let rows = entry.verify().map_err(|error| error.to_string())?;
        Ok::<_, String>(rows.iter().map(|row| format!("{} => {}", row.source, row.destination)).collect::<Vec<_>>())
    };

    let sources = [("", "web"), ("default", "web"), ("team-b", "*"), ("*", "*")];
    let expected = ["team-a/web => team-a/db", "web => team-a/db", "team-b/* => team-a/db", "*/* => team-a/db"];
    for (namespace, name) in [("team-a", "db"), ("", "team-a/db"), ("Team-A", "db"), ("team-a", "team-a/db")] {
        assert_eq!(rows(namespace, name, &sources).unwrap(), expected, "{namespace} {name}");
    }

    assert_eq!(rows("", "db", &[("", "web"), ("", "*")]).unwrap(), ["web => db", "* => db"]);
    assert_eq!(rows("*", "*", &[("", "web")]).unwrap(), ["web => */*"]);
    assert!(rows("team-b", "team-a/db", &[("", "web")]).unwrap_err().contains("specify only one of them"));
    assert!(rows("", "db", &[("*", "web")]).unwrap_err().contains("belongs to exactly one namespace"));
}

#[test]
fn size_errors_state_the_exceeded_limit() {
    let mut many = exact("/");
    many.permissions = vec![many.permissions[0].clone(); bounds::PERMISSIONS_MAX + 1];
    assert_eq!(
        verify_error(entry("db", &[many])),
        "Sources[0] is too large: too many permissions: found 65, but at most 64 are allowed"
    );

    let long = exact(&format!("/{}", "x".repeat(bounds::TEXT_BYTES_MAX)));
    assert!(verify_error(entry("db", &[long])).contains("bytes in a path or header: found 2049"));

    let regex = HeaderDraft { regex: "a".into(), ..header("x") };
    let mut patterns = l7(HttpDraft { header: vec![regex; 16], ..HttpDraft::default() });
    assert!(entry("db", &[patterns.clone()]).verify().is_ok());
    patterns.permissions.push(patterns.permissions[0].clone());
    assert!(verify_error(entry("db", &[patterns])).contains("regular expressions: found 32, but at most 16"));

    let sources: Vec<_> = (0..3000).map(|number| source(&format!("service-{number}"))).collect();
    let message = verify_error(entry("db", &sources));
    assert!(message.contains("at most 262144") && message.contains("write them one by one"), "{message}");
}

#[test]
fn draft_round_trips_through_an_intention() {
    let full = HttpDraft {
        path_prefix: "/a".into(),
        header: vec![
            HeaderDraft { present: true, invert: true, ..header("X-A") },
            HeaderDraft { exact: "a".into(), ignore_case: true, ..header("b") },
            HeaderDraft { prefix: "a".into(), ..header("c") },
            HeaderDraft { suffix: "a".into(), ..header("d") },
            HeaderDraft { contains: "a".into(), ..header("e") },
            HeaderDraft { regex: "a+".into(), ..header("f") },
        ],
        methods: vec!["GET".into(), "PATCH".into()],
        ..HttpDraft::default()
    };

    let claim = crate::access::intention::ClaimDraft { path: vec!["a".into(), "b".into()], value: "c".into() };
    let provider = JwtProviderDraft { name: "okta".into(), verify_claims: vec![claim] };
    let jwt = Some(JwtDraft { providers: vec![provider] });

    let mut source = l7(full);
    source.permissions[0].jwt.clone_from(&jwt);
    source.kind = "consul".into();
    source.precedence = 9;
    source.description = "what for".into();
    let meta = BTreeMap::from([("owner".to_owned(), "a".to_owned())]);

    let row = source.verify_for("db", jwt.as_ref(), &meta).unwrap();

    assert_eq!(SourceDraft::from_intention(&row), source);
    assert_eq!((row.jwt.as_ref().map(JwtDraft::from_requirement), &row.meta), (jwt, &meta));
    assert_eq!(row.precedence(), 9);
}

#[test]
fn rows_of_an_entry_are_in_the_order_of_precedence() {
    let rows = entry("db", &[source("*"), source("web"), source("api")]).verify().unwrap();

    let names: Vec<_> = rows.iter().map(|row| (row.source.to_string(), row.precedence())).collect();
    assert_eq!(
        names,
        [("web".to_owned(), 9), ("api".to_owned(), 9), ("*".to_owned(), 8)],
        "rows of equal precedence keep their input order"
    );
}
