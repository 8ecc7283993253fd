//! Tests of query parameter and header parsing.

use axum::http::HeaderValue;

use super::*;

const A: &str = "11111111-2222-3333-4444-555555555555";
const B: &str = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee";
const C: &str = "01234567-89ab-cdef-0123-456789abcdef";

fn read(query: &str) -> Result<Parameters, HttpError> {
    let uri: Uri = format!("/v1/connect/ca/roots?{query}").parse().unwrap();
    Parameters::read(&uri, &HeaderMap::new(), "dc1")
}

fn secret(query: &str, headers: &[(&'static str, &str)]) -> Option<Uuid> {
    let uri: Uri = format!("/?{query}").parse().unwrap();
    let headers = headers
        .iter()
        .map(|(name, value)| (axum::http::HeaderName::from_static(name), HeaderValue::from_str(value).unwrap()));
    Parameters::read(&uri, &headers.collect(), "dc1").unwrap().secret.and_then(|secret| secret.as_uuid())
}

#[test]
fn blocking_and_consistency_are_read_as_consul_does() {
    let parameters = read("index=7&wait=10s&stale&pretty").unwrap();
    assert_eq!((parameters.index, parameters.wait), (7, Some(Duration::from_secs(10))));
    assert_eq!((parameters.consistency, parameters.is_pretty), (Consistency::Stale, true));
    assert_eq!(read("wait=24h").unwrap().wait, Some(WAIT_MAX));
    assert_eq!(read("consistent").unwrap().consistency, Consistency::Consistent);
    assert_eq!(read("dc=dc1&ns=default&near=_agent").unwrap().consistency, Consistency::Default);
    assert_eq!(read("max_stale=2s").unwrap().consistency, Consistency::Stale);
}

#[test]
fn conflicts_and_bad_values_are_refused_with_consuls_text() {
    for (query, text) in [
        ("index=x", "Invalid index"),
        ("index=-1", "Invalid index"),
        ("wait=5", "Invalid wait time"),
        ("wait=-5s", "Invalid wait time"),
        ("stale&consistent", "Cannot specify ?stale with ?consistent, conflicting semantics."),
    ] {
        assert_eq!(read(query).unwrap_err(), HttpError::BadRequest(text.into()), "{query}");
    }

    assert_eq!(read("dc=dc2").unwrap().other_datacenter.as_deref(), Some("dc2"));
    assert_eq!(read("dc=dc1").unwrap().other_datacenter, None);
    assert_eq!(read("ns=Team-A").unwrap().namespace.map(|name| name.to_string()).as_deref(), Some("team-a"));
    assert!(read("ns=*").unwrap().is_of_every_namespace && read("ns=*").unwrap().namespace.is_none());
    for bad in ["ns=a/b", "ns=a%20b", "partition=team"] {
        assert!(matches!(read(bad), Err(HttpError::BadRequest(_))), "{bad}");
    }

    let mut filter = read("filter=Name==a").unwrap();
    assert!(filter.compile_filter(&["Name"]).is_ok());
    for (fields, reason) in [
        (&["ID"][..], "Selector \"Name\" is not valid; the filterable fields are ID"),
        (&[], "does not support filtering"),
    ] {
        assert!(filter.compile_filter(fields).unwrap_err().to_string().contains(reason));
    }

    let rows = ["Policies", "Policies.Name", "Meta", "Meta.<any>"];
    for (text, is_known) in [
        ("Policies.Name==a", true),
        ("Meta.team==a", true),
        ("Meta%20is%20empty", true),
        ("Policies.Bogus==a", false),
        ("Policies.Name.More==a", false),
        ("Meta.a.b==a", false),
    ] {
        assert_eq!(read(&format!("filter={text}")).unwrap().compile_filter(&rows).is_ok(), is_known, "{text}");
    }
    assert!(
        read("filter=Name=a")
            .unwrap()
            .compile_filter(&rows)
            .unwrap_err()
            .to_string()
            .starts_with("Failed to create boolean expression evaluator")
    );

    assert!(matches!(read(&"a=1&".repeat(PARAMETERS_MAX + 1)), Err(HttpError::BadRequest(_))));
    assert!(matches!(read(&"a".repeat(QUERY_BYTES_MAX + 1)), Err(HttpError::BadRequest(_))));
}

#[test]
fn conflicting_values_of_a_single_valued_parameter_are_rejected() {
    for query in ["by=source&by=destination", "source=a&source=b", "index=1&wait=1s&index=2"] {
        assert!(read(query).unwrap_err().to_string().contains("is repeated with different values"), "{query}");
    }

    let secret = read(&format!("token={A}&token={B}")).unwrap_err().to_string();
    assert!(!secret.contains(A) && !secret.contains(B), "{secret}");

    for query in ["name=a&name=b", "header=a:b&header=c:d", "stale&stale", "dc=dc1&dc=dc1"] {
        assert!(read(query).is_ok(), "{query}");
    }
}

#[test]
fn query_token_takes_precedence_over_headers() {
    let bearer = format!("Bearer {C}");
    let all = [("x-consul-token", B), ("authorization", bearer.as_str())];
    assert_eq!(secret(&format!("token={A}"), &all), Uuid::try_parse(A).ok());
    assert_eq!(secret("", &all), Uuid::try_parse(B).ok());
    assert_eq!(secret("token=", &all[1..]), Uuid::try_parse(C).ok());
    assert_eq!(secret("", &[("authorization", "Basic abc")]), None);
}

#[test]
fn non_uuid_token_is_not_parsed_as_a_uuid_and_secrets_are_redacted() {
    let digest = "a".repeat(64);
    for text in
        ["%3Chidden%3E", "anonymous", &digest, "%7B11111111-2222-3333-4444-555555555555%7D", "111", &"9".repeat(5000)]
    {
        assert_eq!(secret(&format!("token={text}"), &[]), None, "{text}");
    }

    let debug = format!("{:?}", read(&format!("token={A}")).unwrap());
    assert!(!debug.contains("1111"), "{debug}");
}

#[test]
fn a_false_value_selects_no_consistency_mode() {
    for (query, expected) in [
        ("stale=false", Consistency::Default),
        ("stale=0&consistent=False", Consistency::Default),
        ("stale=false&consistent=true", Consistency::Consistent),
        ("stale=true&consistent=false&leader=false", Consistency::Stale),
        ("stale=", Consistency::Stale),
        ("stale=yes", Consistency::Stale),
    ] {
        assert_eq!(read(query).unwrap().consistency, expected, "{query}");
    }
}

#[test]
fn presence_flags_accept_any_value_and_honor_false() {
    for name in ["api", "expanded", "pretty"] {
        for (value, expected) in [("", true), ("=", true), ("=yes", true), ("=0", false), ("=False", false)] {
            assert_eq!(read(&format!("{name}{value}")).unwrap().flag(name), Ok(expected), "{name}{value}");
        }
    }
}

#[test]
fn other_flags_are_false_without_a_value_and_refuse_an_invalid_one() {
    for name in ["plan", "allow-post-quantum"] {
        assert_eq!(read(name).unwrap().flag(name), Ok(false));
        assert!(read(&format!("{name}=yes")).unwrap().flag(name).is_err());
    }
}

#[test]
fn flags_are_read_as_go_does() {
    assert_eq!(read("pem=1").unwrap().flag("pem"), Ok(true));
    assert_eq!(read("pem=0").unwrap().flag("pem"), Ok(false));
    assert_eq!(read("pem=").unwrap().flag("pem"), Ok(false));
    assert!(read("pem=yes").unwrap().flag("pem").is_err());
    assert_eq!(read("limit=5").unwrap().number("limit"), Ok(Some(5)));
    assert!(read("limit=five").unwrap().number("limit").is_err());
}

#[test]
fn blocking_query_waits_for_a_different_hash_or_a_higher_index() {
    let by_index = read("index=7").unwrap();
    assert_eq!([by_index.is_newer(7), by_index.is_newer(8), by_index.hash_differs("any")], [false, true, true]);

    let by_hash = read("index=7&hash=abc").unwrap();
    assert_eq!([by_hash.is_newer(7), by_hash.hash_differs("abc"), by_hash.hash_differs("abd")], [true, false, true]);

    let non_blocking = read("").unwrap();
    assert!(non_blocking.is_newer(0) && non_blocking.hash_differs(""));
}

#[test]
fn only_stale_if_error_is_read_from_cache_control() {
    let stale_if_error = |values: &[&'static str]| {
        let headers = values.iter().map(|value| (header::CACHE_CONTROL, HeaderValue::from_static(value))).collect();
        Parameters::read(&"/".parse().unwrap(), &headers, "dc1").map(|read| read.stale_if_error)
    };

    assert_eq!(stale_if_error(&[]), Ok(None));
    assert_eq!(stale_if_error(&["max-age=30 stale-if-error=259200"]), Ok(Some(Duration::from_secs(259_200))));
    assert_eq!(
        stale_if_error(&["must-revalidate", "max-age=0, Stale-If-Error=\"7\""]),
        Ok(Some(Duration::from_secs(7)))
    );
    assert_eq!(stale_if_error(&["max-age=soon"]), Ok(None));
    for wrong in ["stale-if-error=", "stale-if-error=-1", "stale-if-error=1h"] {
        assert!(
            stale_if_error(&[wrong]).is_err_and(|error| error.to_string().starts_with("Invalid stale-if-error")),
            "{wrong}"
        );
    }

    let parameters = Parameters { stale_if_error: Some(Duration::from_secs(5)), ..Parameters::default() };
    assert_eq!(parameters.check_staleness(Duration::from_secs(5), String::new), Ok(()));
    assert!(parameters.check_staleness(Duration::from_secs(6), || "none is heard".into()).is_err());
}
