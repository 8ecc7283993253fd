//! IO-free entry points to the parsers of a provider's responses, for fuzz targets.

use carrack_authority::time::Timestamp;
use carrack_base::jwt::token::VerifiedClaims;
use serde_json::Value;

use super::{
    DeviceAuthorization, Endpoint, OidcError, Person, ProviderError, Settings, claims::PersonClaims,
    discovery::ProviderMetadata, responses::parse_object,
};
use crate::auth::provider_client::ProviderResponse;

/// Returns the URL of each endpoint in a discovery document.
pub fn endpoint_urls(issuer: &str, document: &Value) -> [Result<String, ProviderError>; 4] {
    let metadata = ProviderMetadata::new(issuer, document);
    Endpoint::ALL.map(|endpoint| metadata.url(endpoint).map(String::from))
}

/// Parses a response of the device authorization endpoint.
pub fn device_authorization(issuer: &str, response: &ProviderResponse) -> Result<DeviceAuthorization, ProviderError> {
    let object = parse_object(Endpoint::DeviceAuthorization, response)?;
    DeviceAuthorization::parse(&object, &ProviderMetadata::new(issuer, &Value::Null), String::new())
}

/// Validates the claims of an ID token, and completes them from a UserInfo response.
pub fn person(
    settings: &Settings,
    id_token: VerifiedClaims,
    user_info: &ProviderResponse,
    nonce: &str,
    now: Timestamp,
) -> Result<Person, OidcError> {
    let metadata = ProviderMetadata::new(&settings.provider.url, &Value::Null);
    let mut claims = PersonClaims::from_id_token(id_token, settings, &metadata, Some(nonce), now)?;

    if claims.requires_user_info() || claims.name_needs_user_info() {
        claims.add_user_info(parse_object(Endpoint::UserInfo, user_info)?)?;
    }
    Ok(claims.into_person()?)
}
