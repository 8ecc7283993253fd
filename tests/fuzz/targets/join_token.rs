//! Join, agent and federation tokens survive a round trip. The input is tried as a token and as its JSON payload.

#![no_main]

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_agent::enroll::agent_token::AgentTokenText;
use carrack_fuzz::accepted;
use carrack_server::enroll::{federation_token::FederationTokenText, join_token::JoinTokenText};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    check(&String::from_utf8_lossy(input));
    let payload = URL_SAFE_NO_PAD.encode(input);
    for kind in ["join", "agent", "federation"] {
        check(&format!("carrack-{kind}-1.{payload}"));
    }
});

fn check(text: &str) {
    if let Some(token) = accepted(text.parse::<JoinTokenText>()) {
        assert_eq!(token.expose_text().parse(), Ok(token));
    }
    if let Some(token) = accepted(text.parse::<AgentTokenText>()) {
        assert_eq!(token.expose_text().parse(), Ok(token));
    }
    if let Some(token) = accepted(text.parse::<FederationTokenText>()) {
        assert_eq!(token.expose_text().parse(), Ok(token));
    }
}
