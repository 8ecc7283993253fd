//! Kubernetes manifests and admission reviews. Injection is idempotent, and its output is safe for a terminal.

#![no_main]

use std::sync::LazyLock;

use carrack_base::{input_file, terminal_text::multi_line};
use carrack_fuzz::accepted;
use carrack_inject::{Settings, SettingsInput, admission, manifest};
use libfuzzer_sys::fuzz_target;

static SETTINGS: LazyLock<Settings> = LazyLock::new(|| {
    SettingsInput { image: "carrack:1".into(), ..SettingsInput::default() }.try_into().expect("invalid settings")
});

fuzz_target!(|bytes: &[u8]| {
    if let Some(review) = accepted(admission::review(bytes, &SETTINGS)) {
        let response = &review["response"];
        assert!(response["allowed"] == true || response["patch"].is_null(), "a refused pod has a patch");
    }

    let Some(text) = accepted(input_file::decode(bytes)) else { return };
    let Some(first) = accepted(manifest::inject(&text, &SETTINGS)) else { return };
    assert_eq!(multi_line(&first.yaml), first.yaml);

    let second = manifest::inject(&first.yaml, &SETTINGS).expect("the output is not a valid manifest");
    assert_eq!(second.yaml, first.yaml);
});
