//! Invariant: every server of a datacenter can finish an OIDC sign-in that another server started, including a server
//! that joined later. During a fault, a server may be unavailable, but it never refuses a valid callback.

use crate::world::shared::RunContext;

pub(crate) const NAME: &str = "any_server_finishes_sign_in";

/// Checks a server's response to a valid callback whose code is unused.
pub(crate) fn check(shared: &RunContext, host: &str, status: u16, text: &str) {
    if matches!(status, 400..=404) {
        shared.violate(NAME, format!("{host} refused a valid callback with status {status}: {text}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_refused_callback() {
        let fixture = InvariantFixture::new();
        for status in [200, 429, 503] {
            check(&fixture.shared, "a", status, "");
        }
        fixture.assert_holds();

        check(&fixture.shared, "a", 403, "");
        fixture.assert_violated(NAME);
    }
}
