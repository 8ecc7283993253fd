//! Translates the names in a request to Vault's `issue` and `sign` routes. The issuance service authorizes them.

use std::collections::BTreeSet;

use carrack_authority::{
    State,
    spiffe::{Identity, SpiffeId},
    x509::leaf_name::LeafName,
};
use carrack_client::vault::VaultSignRequest;
use carrack_http::error::HttpError;
use serde_json::Value;

/// The names in the request's body, as opposed to those in a CSR.
pub(super) struct RequestedNames {
    pub(super) common_names: Vec<String>,
    hosts: Vec<String>,
    others: Vec<String>,
    excludes_common_name_from_sans: bool,
}

impl RequestedNames {
    pub(super) fn take_from(body: &mut VaultSignRequest) -> Result<Self, HttpError> {
        Ok(Self {
            common_names: parse_names("common_name", body.common_name.take())?,
            hosts: [parse_names("alt_names", body.alt_names.take())?, parse_names("ip_sans", body.ip_sans.take())?]
                .concat(),
            others: [
                parse_names("uri_sans", body.uri_sans.take())?,
                parse_names("other_sans", body.other_sans.take())?,
            ]
            .concat(),
            // The Vault CLI and templates send every value as a string.
            excludes_common_name_from_sans: body.exclude_cn_from_sans == true || body.exclude_cn_from_sans == "true",
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &String> {
        self.common_names.iter().chain(&self.hosts).chain(&self.others)
    }

    /// Returns the names for the certificate. Only the service's own common name goes into the subject, because a
    /// subject can grant a database login. Any other requested common name becomes a SAN.
    pub(super) fn resolve(&self, state: &State, id: &SpiffeId) -> Result<BTreeSet<LeafName>, HttpError> {
        if self.others.iter().any(|name| *name != id.to_string()) {
            return Err(HttpError::BadRequest(format!("`uri_sans` can only be {id}, and `other_sans` must be empty")));
        }

        let parse =
            |text: &String| LeafName::parse_host(text).map_err(|error| HttpError::BadRequest(error.to_string()));
        let mut names = self.hosts.iter().map(parse).collect::<Result<BTreeSet<_>, _>>()?;

        let record = state.issuance().named_services().for_identity(&Identity::Spiffe(id.clone()));
        for text in &self.common_names {
            let Some(own) = record.and_then(|record| record.common_name()).filter(|own| own.host() == text) else {
                names.insert(parse_common_name_as_host(text)?);
                continue;
            };

            names.insert(own.clone());
            if !self.excludes_common_name_from_sans {
                names.extend(parse(text).ok().filter(|name| record.is_some_and(|record| record.permits(name))));
            }
        }
        Ok(names)
    }
}

fn parse_common_name_as_host(text: &str) -> Result<LeafName, HttpError> {
    LeafName::parse_host(text).map_err(|error| {
        HttpError::BadRequest(format!(
            "the common name must be absent, the service's own common name, or one of its DNS names or addresses: {error}"
        ))
    })
}

/// Parses a list of names from a JSON array or a comma-separated string.
fn parse_names(name: &str, value: Value) -> Result<Vec<String>, HttpError> {
    let invalid =
        || HttpError::BadBody(format!("the field `{name}` of the request must be a comma-separated list of names"));
    let list = match value {
        Value::Null => Vec::new(),
        Value::String(text) => text.split(',').map(|name| name.trim().to_owned()).collect(),
        Value::Array(list) => {
            let texts = list.iter().map(|value| value.as_str().map(str::to_owned));
            texts.collect::<Option<Vec<_>>>().ok_or_else(invalid)?
        }
        _ => return Err(invalid()),
    };
    Ok(list.into_iter().filter(|name| !name.is_empty()).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_are_parsed_from_a_comma_separated_string_or_an_array() {
        assert_eq!(parse_names("alt_names", json!("a, b,")), Ok(vec!["a".into(), "b".into()]));
        assert_eq!(parse_names("alt_names", json!(["a"])), Ok(vec!["a".into()]));
        assert!(parse_names("alt_names", json!([1])).is_err() && parse_names("alt_names", json!(1)).is_err());
    }
}
