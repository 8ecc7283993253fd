//! Protobuf conversions for the HTTP rules that an agent sends to `carrack proxy`.

use carrack_authority::access::intention::{ClientId, RequestRules, ServicePort};

use super::{
    agent::{default_policy_from_wire, default_policy_to_wire, intentions_from_wire, intentions_to_wire},
    wan::{MalformedMessage, malformed_field},
};
use crate::{agent, socket::authorize_response::HttpRules};

pub fn rules_to_wire(rules: &RequestRules) -> HttpRules {
    HttpRules {
        intentions: intentions_to_wire(rules.intentions().iter()).intentions,
        default_policy: default_policy_to_wire(rules.default_policy()).into(),
    }
}

/// Decodes the rules for the requests of `client` to `destination`.
pub fn rules_from_wire(
    rules: HttpRules,
    client: &ClientId,
    destination: &ServicePort,
) -> Result<RequestRules, MalformedMessage> {
    let default = agent::DefaultPolicy::try_from(rules.default_policy);
    let default = default.map_err(|error| malformed_field("default policy", error))?;
    let intentions = intentions_from_wire(&agent::Intentions { intentions: rules.intentions })?;

    RequestRules::new(&intentions, client, destination, default_policy_from_wire(default))
        .ok_or_else(|| malformed_field("HTTP rules", "no intention matches the client and the service"))
}
