//! Limits the sign-in requests of each client address, because they need no token and cause requests to the provider.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use carrack_base::limits::client_key;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(1);
const REQUESTS_PER_WINDOW_MAX: u32 = 20;
/// Maximum number of clients that are counted in one window. Further clients are admitted, so that filling the table
/// does not block other people. The limit on concurrent provider calls still applies to them.
const CLIENTS_MAX: usize = 16_384;

/// The number of requests from each client in the current window.
#[derive(Default)]
pub(super) struct AddressRateLimit {
    window_end: Option<Instant>,
    requests: BTreeMap<Option<IpAddr>, u32>,
}

impl AddressRateLimit {
    /// Counts a request, and returns whether it is allowed. Clients with an unknown address share one limit.
    pub(super) fn try_admit(&mut self, address: Option<IpAddr>, now: Instant) -> bool {
        if self.window_end.is_none_or(|end| now >= end) {
            self.window_end = Some(now + WINDOW);
            self.requests.clear();
        }

        let client = address.map(client_key);
        if self.requests.len() >= CLIENTS_MAX && !self.requests.contains_key(&client) {
            return true;
        }

        let count = self.requests.entry(client).or_default();
        *count = count.saturating_add(1);
        *count <= REQUESTS_PER_WINDOW_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_client_network_has_its_own_limit_per_second() {
        let mut limit = AddressRateLimit::default();
        let start = Instant::now();
        let mut count_admitted =
            |address: &str, now| (0..30).filter(|_| limit.try_admit(address.parse().ok(), now)).count();

        assert_eq!(count_admitted("2001:db8::1", start), 20);
        assert_eq!(count_admitted("2001:db8::2", start), 0);
        assert_eq!(count_admitted("::ffff:192.0.2.1", start), 20);
        assert_eq!(count_admitted("::ffff:192.0.2.2", start), 20);
        assert_eq!(count_admitted("2001:db8::1", start + WINDOW), 20);
    }
}
