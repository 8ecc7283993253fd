//! Invariant: once a proxy has received a change, it starts no request that the change denies, and stops forwarding a
//! denied response.

use super::model::last_version_allowing;
use crate::world::shared::RunContext;

const NAME: &str = "rule_change_ends_requests";

/// Checks a request that an application has received, or a part of a response that a client has received.
pub(crate) fn check(shared: &RunContext, oldest_version: u64, what: &str, path: &str) {
    if last_version_allowing(path).is_some_and(|version| version < oldest_version) {
        shared.violate(
            NAME,
            format!("a proxy forwarded {what} {path} after it had received version {oldest_version} of the rules"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_stream_that_outlives_its_rule() {
        let fixture = InvariantFixture::new();
        check(&fixture.shared, 2, "a response to", "/stream/1");
        fixture.assert_holds();

        check(&fixture.shared, 3, "a response to", "/stream/1");
        fixture.assert_violated(NAME);
    }
}
