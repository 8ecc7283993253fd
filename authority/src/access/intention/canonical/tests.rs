//! Tests of path canonicalization.

use proptest::prelude::*;

use super::*;

#[test]
fn cve_2024_10005_equivalent_paths_share_a_canonical_form() {
    for (spelling, canonical) in [
        ("/", "/"),
        ("/admin", "/admin"),
        ("/%61dmin", "/admin"),
        ("//admin", "/admin"),
        ("/./admin", "/admin"),
        ("/x/../admin", "/admin"),
        ("/x/%2e%2E/admin", "/admin"),
        ("/x//..///admin", "/admin"),
        ("/admin/", "/admin/"),
        ("/admin/.", "/admin/"),
        ("/admin/x/..", "/admin/"),
        ("/admin%20x", "/admin%20x"),
        ("/admin x", "/admin%20x"),
        ("/a%c3%a9", "/a%C3%A9"),
        ("/aé", "/a%C3%A9"),
        ("/a%3ab", "/a:b"),
        ("/a%253ab", "/a%253ab"),
        ("/...", "/..."),
        ("/a%3Fb", "/a%3Fb"),
    ] {
        assert_eq!(canonical_path(spelling).as_deref(), Ok(canonical), "{spelling}");
    }
}

#[test]
fn cve_2024_10005_ambiguous_paths_are_rejected() {
    let long = "/".repeat(PATH_BYTES_MAX + 1);
    for path in [
        "",
        "*",
        "admin",
        "http://x/admin",
        "/a%2fb",
        "/a%2Fb",
        "/a\\b",
        "/a%5cb",
        "/a%00b",
        "/a\0b",
        "/a%0d%0ab",
        "/a%7f",
        "/a%",
        "/a%2",
        "/a%zz",
        "/a%+1",
        "/..",
        "/a/../../b",
        "/%2e%2e/b",
        "/a/..;/b",
        "/a/..;x=y/b",
        "/a/.;/b",
        "/a#b",
        &long,
    ] {
        let error = canonical_path(path).unwrap_err();
        assert!(!error.to_string().contains('\0'), "{error}");
    }
}

proptest! {
    #[test]
    fn canonicalization_is_idempotent(path in "(/|\\.|\\.\\.|%2e|%2[fF]|%41|%c3|;|:|a|B| |%){0,12}|\\PC{0,20}") {
        if let Ok(canonical) = canonical_path(&format!("/{path}")) {
            prop_assert_eq!(canonical_path(&canonical).unwrap(), canonical.clone());
            let has_dots = canonical.split('/').any(|segment| matches!(segment, "." | ".."));
            prop_assert!(canonical.starts_with('/') && !canonical.contains("//") && !has_dots, "{}", canonical);
            prop_assert!(canonical.bytes().all(|byte| byte == b'/' || byte == b'%' || is_pchar(byte)), "{}", canonical);
        } else {
            prop_assert!(!path.chars().all(|letter| letter == '/' || letter.is_ascii_alphanumeric()), "{} was rejected", path);
        }
    }

    #[test]
    fn unnecessary_percent_encoding_does_not_change_the_canonical_path(
        path in "(/[a-z.~:@;=]{0,4}){1,5}", escaped in any::<u32>(),
    ) {
        let spelling: String = path.chars().enumerate().map(|(index, letter)| match escaped >> (index % 32) & 1 {
            1 if letter != '/' => format!("%{:02x}", letter as u32),
            _ => letter.to_string(),
        }).collect();

        prop_assert_eq!(canonical_path(&spelling).ok(), canonical_path(&path).ok());
    }
}
