//! Invariant: without faults, a keep-alive client loses no request, and a draining proxy moves every busy client before
//! its timeout.

use std::time::Duration;

use crate::{coverage::CoveragePoint, world::shared::RunContext};

const NAME: &str = "drain_loses_no_request";

/// Long enough for two streams. An HTTP/1 client learns of the drain only from the headers of its next response.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks a request that got no response. `was_calm` tells whether it started after the faults.
pub(crate) fn check_lost_request(shared: &RunContext, was_calm: bool, description: &str) {
    if was_calm {
        shared.violate(NAME, format!("a keep-alive client lost a request: {description}"));
    }
}

/// Checks a drain that started after the faults.
pub(crate) fn check_drain(shared: &RunContext, duration: Duration) {
    if duration < DRAIN_TIMEOUT {
        return shared.mark(CoveragePoint::HttpClientsMoved);
    }
    shared.violate(NAME, "a draining proxy still had clients at its timeout");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_drain_that_times_out() {
        let fixture = InvariantFixture::new();
        check_lost_request(&fixture.shared, false, "reset");
        check_drain(&fixture.shared, DRAIN_TIMEOUT / 2);
        fixture.assert_holds();

        check_drain(&fixture.shared, DRAIN_TIMEOUT);
        fixture.assert_violated(NAME);
    }
}
