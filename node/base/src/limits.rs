//! The mechanisms with which a feature keeps one tenant from exhausting a shared resource. The feature supplies the
//! keys, the limits and the error.

mod fair_counter;
mod keyed_counter;
mod keyed_semaphore;
mod rate_limiter;

use std::net::{IpAddr, Ipv6Addr};

pub use self::{
    fair_counter::{FairCounter, FairPermit},
    keyed_counter::{CounterPermit, KeyedCounter, LimitReached},
    keyed_semaphore::{KeyedSemaphore, KeyedSemaphorePermit},
    rate_limiter::RateLimiter,
};

/// Maps an address to the key for per-client limits: an IPv4 address, or an IPv6 /64 network, which is the usual
/// allocation for one host.
pub fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
        address => address,
    }
}
