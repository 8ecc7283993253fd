//! Path canonicalization is idempotent and leaves nothing that two servers could interpret differently.

#![no_main]

use carrack_authority::access::intention::canonical_path;
use carrack_fuzz::accepted;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|path: &str| {
    let Some(canonical) = accepted(canonical_path(path)) else { return };
    assert!(canonical.starts_with('/') && canonical.bytes().all(|byte| byte.is_ascii_graphic()));
    for forbidden in ["//", "\\", "#", "?", "%2F", "%5C", "%2E", "%00"] {
        assert!(!canonical.contains(forbidden), "the canonical path {canonical} still contains {forbidden}");
    }
    assert!(canonical.split('/').all(|segment| !matches!(segment.split(';').next(), Some("." | ".."))));

    match canonical_path(&canonical) {
        Ok(again) => assert_eq!(again, canonical),
        // Percent-encoding can make the canonical path exceed the length limit for input paths.
        Err(error) => assert!(canonical.len() > path.len() && error.reason == "is too long", "{error}"),
    }
});
