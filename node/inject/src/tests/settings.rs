//! The validation of settings.

use super::*;

fn invalid_setting(change: impl FnOnce(&mut SettingsInput)) -> Option<&'static str> {
    Settings::try_from(pod().with_settings(change).settings).err().map(|error| error.setting)
}

#[test]
fn an_image_is_a_complete_reference() {
    for image in ["carrack", "registry.test:5000/a/carrack:1.0@sha256:ab", "[::1]:5000/carrack"] {
        assert_eq!(invalid_setting(|input| input.image = image.into()), None, "{image}");
    }
    for image in ["", "a b", "carrack:", ":1.0", "/carrack", "https://registry.test/carrack", "$IMAGE"] {
        assert_eq!(invalid_setting(|input| input.image = image.into()), Some("image"), "{image}");
    }
}

#[test]
fn the_server_url_is_an_https_origin() {
    for url in ["", "https://a.test", "https://a.test:8501/", "https://[fd00::1]", "https://[fd00::1]:8501"] {
        assert_eq!(invalid_setting(|input| input.server_url = Some(url.into())), None, "{url}");
    }
    for url in ["a:8501", "http://a", "https://", "https://a:0", "https://a/v1", "https://u@a", "https://$(A)"] {
        assert_eq!(invalid_setting(|input| input.server_url = Some(url.into())), Some("server_url"), "{url}");
    }
}

#[test]
fn an_error_names_the_setting() {
    for template in ["web", "{namespace}", "{name}.{ns}", "a/b/{name}", "{name}.$(A)"] {
        assert_eq!(invalid_setting(|input| input.service_name = Some(template.into())), Some("service_name"));
    }

    assert_eq!(invalid_setting(|input| input.image_pull_policy = Some("never".into())), Some("image_pull_policy"));
    assert_eq!(invalid_setting(|input| input.auth_method = Some("$(A)".into())), Some("auth_method"));
    assert_eq!(invalid_setting(|input| input.memory_limit = Some("1GB".into())), Some("memory_limit"));

    let exceed_limit = |input: &mut SettingsInput| {
        input.cpu_request = Some("2".into());
        input.cpu_limit = Some("1".into());
    };
    assert_eq!(invalid_setting(exceed_limit), Some("cpu_request"));
}

#[test]
fn a_ca_file_that_is_empty_oversized_or_has_a_key_is_refused() {
    let with_key = format!("{CA_PEM}{}", CA_PEM.replace("CERTIFICATE", "PRIVATE KEY"));
    let oversized = format!("{CA_PEM}{}", " ".repeat(64 * 1024));

    for text in [String::new(), with_key, oversized] {
        assert_eq!(invalid_setting(|input| input.ca_pem = Some(text)), Some("ca_pem"));
    }
}
