//! Warnings about the hosts, addresses and URLs in settings.

use super::{
    key::{ADDRESSES, Key, NAMES, SEPARATOR},
    key_encryption::{PREVIOUS_WRAPPING_KEY, WRAPPING_KEY, WrappingKey},
    layers::MergedSettings,
};
use crate::address::{Address, AddressWarning, url_warning};

/// Maximum number of warnings for one list, which has not been validated yet.
const WARNINGS_PER_SETTING_MAX: usize = 16;

pub(super) fn collect(merged: &MergedSettings) -> Vec<String> {
    let mut warnings = Vec::new();

    for key in merged.schema.keys {
        let Some(setting) = merged.settings.get(key.name) else { continue };
        let values =
            if key.is_list() { setting.value.split(SEPARATOR).collect() } else { vec![setting.value.as_str()] };
        let values = values.into_iter().map(str::trim).filter(|value| !value.is_empty());

        for warning in values.filter_map(|value| check(key, value)).take(WARNINGS_PER_SETTING_MAX) {
            warnings.push(format!("{} ({}): {warning}", key.name, setting.source));
        }
    }

    warnings
}

/// Selects the check by the setting's placeholder, so that it also applies to new settings.
fn check(key: &Key, value: &str) -> Option<AddressWarning> {
    if [WRAPPING_KEY, PREVIOUS_WRAPPING_KEY].contains(&key.name) {
        return url_warning(value.parse::<WrappingKey>().ok()?.attribute("Address")?);
    }

    match key.form {
        ADDRESSES => Address::split_optional_port(value).server_warning(),
        "HOST:PORT" => Address::split(value).server_warning(),
        "HOST" | NAMES => Address::from_host(value).warning(),
        "URL" => url_warning(value),
        _ => None,
    }
}
