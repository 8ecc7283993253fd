//! Tests of parsing HTTP requests for intention checks.

use super::*;

fn request(method: &str, target: &str, headers: &[(&str, &str)]) -> Result<RequestParts, AmbiguousRequest> {
    RequestParts::parse(method, target, headers.iter().copied())
}

#[test]
fn query_is_stripped_and_method_is_normalized() {
    assert_eq!(request("GET", "/a?x=/../b%00", &[]).unwrap().paths, ["/a"]);
    assert_eq!(request("get", "/a?", &[]).unwrap().method, "GET");
    assert!(request("G ET", "/a", &[]).is_err());
}

#[test]
fn cve_2024_10006_header_lookup_is_case_insensitive() {
    let parts = request("GET", "/", &[("X-Role", " admin\t"), ("x-role", "user"), ("Host", "a")]).unwrap();
    assert_eq!(parts.header("x-ROLE"), ["admin", "user"]);
    assert!(parts.header("role").is_empty());

    for (name, value) in [("x role", "a"), ("x-role:", "a"), ("", "a"), ("x\0", "a"), ("x", "a\0"), ("x", "a\r\nb: c")]
    {
        assert!(request("GET", "/", &[(name, value)]).is_err(), "{name:?}: {value:?}");
    }
}
