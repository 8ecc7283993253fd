//! Invariant: the proxies' request counters equal the requests that the clients and applications have observed. Only a
//! request that got no response may be counted without being observed.

use super::model::{ObservedRequests, sum};
use crate::world::shared::RunContext;

const NAME: &str = "request_counters_are_exact";

/// Checks the concatenated metrics of all proxies, once no request is open.
pub(crate) fn check(shared: &RunContext, observed: ObservedRequests, metrics: &str) {
    for (outcome, seen) in [("allowed", observed.forwarded), ("denied", observed.denied)] {
        let counted = sum(metrics, "carrack_proxy_requests_total", &[("outcome", outcome)]);

        if !(seen..=seen + observed.lost).contains(&counted) {
            shared.violate(
                NAME,
                format!("the proxies count {counted} requests as {outcome}, but there were {observed:?}"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_an_uncounted_denial() {
        let fixture = InvariantFixture::new();
        let metrics = "carrack_proxy_requests_total{outcome=\"allowed\"} 3\n";
        check(&fixture.shared, ObservedRequests { forwarded: 2, denied: 0, lost: 1 }, metrics);
        fixture.assert_holds();

        check(&fixture.shared, ObservedRequests { forwarded: 3, denied: 1, lost: 0 }, metrics);
        fixture.assert_violated(NAME);
    }
}
