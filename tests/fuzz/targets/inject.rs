//! Kubernetes manifests and admission reviews. Injection is idempotent, and its output is safe for a terminal.

#![no_main]

use std::sync::LazyLock;

use carrack_base::{input_file, terminal_text::multi_line};
use carrack_fuzz::accepted;
use carrack_inject::{
    ClusterNetworks, Settings, SettingsInput,
    admission::{self, Webhook},
    manifest,
};
use libfuzzer_sys::fuzz_target;

static SETTINGS: LazyLock<Settings> = LazyLock::new(|| {
    let input = SettingsInput { image: "carrack:1".into(), ..SettingsInput::default() };
    let settings = Settings::try_from(input).expect("invalid settings");

    // Without the cluster's networks, every transparent pod is refused before its patch is built.
    let pods = vec!["10.244.0.0/16".parse().expect("invalid pod network")];
    let services = vec!["10.96.0.0/12".parse().expect("invalid service network")];
    settings.with_networks(ClusterNetworks { pods, services })
});

fuzz_target!(|bytes: &[u8]| {
    let no_restricting_level = |_namespace: &str| None;
    for webhook in [Webhook::Annotated, Webhook::Transparent(&no_restricting_level)] {
        let Some(review) = accepted(admission::review(bytes, &SETTINGS, webhook)) else { continue };

        let response = &review["response"];
        assert!(response["allowed"] == true || response["patch"].is_null(), "a refused pod has a patch");
    }

    let Some(text) = accepted(input_file::decode(bytes)) else { return };
    let Some(first) = accepted(manifest::inject(&text, &SETTINGS)) else { return };
    assert_eq!(multi_line(&first.yaml), first.yaml);

    let second = manifest::inject(&first.yaml, &SETTINGS).expect("the output is not a valid manifest");
    assert_eq!(second.yaml, first.yaml);
});
