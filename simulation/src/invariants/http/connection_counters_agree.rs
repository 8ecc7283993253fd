//! Invariant: the client's proxy counts each connection at most once, and both proxies count as allowed every
//! connection on which a client has received a response.

use super::model::{ObservedConnections, sum};
use crate::world::shared::RunContext;

const NAME: &str = "connection_counters_agree";
const METRIC: &str = "carrack_proxy_connections_total";

/// Checks the concatenated metrics of all proxies, once no request is open.
pub(crate) fn check(shared: &RunContext, observed: ObservedConnections, metrics: &str) {
    let count =
        |direction: &str, outcome: &str| sum(metrics, METRIC, &[("direction", direction), ("outcome", outcome)]);

    // `ended` counts the end of an allowed connection.
    let results = sum(metrics, METRIC, &[("direction", "out")]) - count("out", "ended");
    if results > observed.opened {
        shared.violate(NAME, format!("the client's proxy counts {results} results, but there were {observed:?}"));
    }

    for direction in ["out", "in"] {
        let allowed = count(direction, "allowed");
        if allowed < observed.answered {
            shared.violate(
                NAME,
                format!("the proxies allow {allowed} connections ({direction}), but there were {observed:?}"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    const METRICS: &str = "carrack_proxy_connections_total{direction=\"out\",outcome=\"allowed\"} 3\n\
        carrack_proxy_connections_total{direction=\"out\",outcome=\"ended\"} 1\n\
        carrack_proxy_connections_total{direction=\"in\",outcome=\"allowed\"} 2\n";

    #[test]
    fn detects_a_connection_that_is_counted_twice_or_not_at_all() {
        for (opened, answered) in [(2, 2), (3, 3)] {
            let fixture = InvariantFixture::new();
            check(&fixture.shared, ObservedConnections { opened: 3, answered: 2 }, METRICS);
            fixture.assert_holds();

            check(&fixture.shared, ObservedConnections { opened, answered }, METRICS);
            fixture.assert_violated(NAME);
        }
    }
}
