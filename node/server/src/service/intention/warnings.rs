//! The warnings about a write of intentions. HTTP rules and JWT requirements deny everything behind a proxy that
//! cannot evaluate them, and the servers do not know which proxies a service uses.

use carrack_authority::access::intention::{Action, Effect, Intention};
use carrack_client::warning::{Warning, WarningCode};

use crate::service::pattern_warnings;

const HTTP_RULES: &str = "HTTP rules deny every connection unless the destination's proxy parses HTTP. `carrack proxy` \
    needs --http-port, or the annotation carrack.internal/http-ports. Envoy needs its HTTP mode.";
const JWT: &str = "`carrack proxy` verifies no JWTs, so it denies every request that an intention with a JWT \
    requirement decides. Use Envoy with a JWT filter for this destination.";

pub fn for_write(intentions: &[Intention]) -> Vec<Warning> {
    let mut warnings = pattern_warnings::for_intentions(intentions);

    // A plain denial applies without a JWT.
    let needs_jwt =
        |intention: &Intention| intention.mentions_jwt() && intention.effect != Effect::Action(Action::Deny);
    if intentions.iter().any(needs_jwt) {
        warnings.push(Warning::new(WarningCode::ProxyRequirement, JWT));
    }
    if intentions.iter().any(|intention| !intention.permissions().is_empty() && !intention.mentions_jwt()) {
        warnings.push(Warning::new(WarningCode::ProxyRequirement, HTTP_RULES));
    }

    warnings
}
