//! Warnings about the addresses and URLs in requests.

use carrack_authority::access::login::AuthMethod;
use carrack_base::{
    address::{Address, AddressWarning, url_warning},
    json_body::is_name,
};
use carrack_client::warning::{Warning, WarningCode};
use carrack_integrations::{auth::kubernetes::settings::base_url, provider::external::Settings};

use super::login::auth_methods::read_config;
use crate::enroll::federation_token::ExternalAddresses;

/// Checks the URL in the request's field `field`.
pub fn for_url(field: &str, url: &str) -> Option<Warning> {
    url_warning(url).map(|warning| in_field(field, &warning))
}

/// Checks the URL of an external CA provider.
pub(super) fn for_provider(settings: &Settings) -> Option<Warning> {
    match settings {
        Settings::Vault(vault) => for_url("Address", &vault.address),
        Settings::Aws(aws) => for_url("Endpoint", aws.endpoint.as_deref()?),
        Settings::Hsm(_) => None,
    }
}

/// Checks the URL that an auth method connects to. A method has at most one.
pub fn for_auth_method(method: &AuthMethod) -> Option<Warning> {
    let config = read_config(method).ok()?;

    config.as_object()?.iter().find_map(|(name, value)| {
        let text = value.as_str().filter(|text| !text.is_empty())?;
        if is_name(name, "Host") {
            return for_url("Host", &base_url(text).ok()?);
        }

        let field = ["JWKSURL", "OIDCDiscoveryURL"].into_iter().find(|field| is_name(name, field))?;
        for_url(field, text)
    })
}

/// Checks the external addresses of a federation token.
pub fn for_external_addresses(external: &ExternalAddresses) -> Vec<Warning> {
    let addresses = external.grpc.iter().chain(&external.wan);
    let warnings = addresses.filter_map(|text| Address::split_optional_port(text).server_warning());
    warnings.map(|warning| in_field("external address", &warning)).collect()
}

fn in_field(field: &str, warning: &AddressWarning) -> Warning {
    Warning::new(WarningCode::SuspiciousAddress, format!("{field}: {warning}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_lists_of_external_addresses_are_checked() {
        let grpc = ["nat.example", "fd00::10:7", "0x7f.1"].map(String::from).into();
        let wan = ["[fd00::10]:8302", "fd00::10:8302"].map(String::from).into();

        let warnings = for_external_addresses(&ExternalAddresses { grpc, wan });

        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].message.contains("read as 127.0.0.1"));
        assert!(warnings[1].message.contains("with the default port"));
    }
}
