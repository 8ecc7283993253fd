//! Invariant: an OIDC sign-in yields a token only to the client that started it, and never for a bare ID token. The
//! state and the code are useless without the `ClientNonce`, and the code is useless in another sign-in (RFC 9700
//! section 4.5).

use crate::world::shared::RunContext;

const NAME: &str = "sign_in_is_bound_to_client";

/// Checks the status of a request that presented only `credential`. Returns whether the server refused the request,
/// as opposed to being unavailable.
pub(crate) fn check(shared: &RunContext, credential: &str, status: u16) -> bool {
    if (200..300).contains(&status) {
        shared.violate(NAME, format!("a client obtained a token with {credential}"));
    }
    matches!(status, 400 | 403)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_an_accepted_credential() {
        let fixture = InvariantFixture::new();
        assert!(check(&fixture.shared, "a bare ID token", 403));
        assert!(!check(&fixture.shared, "a bare ID token", 503));
        fixture.assert_holds();

        check(&fixture.shared, "a bare ID token", 200);
        fixture.assert_violated(NAME);
    }
}
