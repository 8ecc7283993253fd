//! Slower Raft timing for unoptimized servers.
//!
//! With the default heartbeat interval, three idle unoptimized servers use a fifth of a slow core. Eight concurrent
//! tests then starve each other until heartbeats time out, and their datacenters lose their leaders.

use crate::binary;

/// Returns the environment variables that select the slower timing. The benchmarks and the tests of the packaged binary
/// get none, so they cover the default timing.
pub fn variables() -> Vec<(&'static str, &'static str)> {
    if binary::is_test_build() { SLOW.to_vec() } else { Vec::new() }
}

pub(crate) const SLOW: [(&str, &str); 3] = [
    ("CARRACK_RAFT_HEARTBEAT_INTERVAL", "300ms"),
    ("CARRACK_RAFT_ELECTION_TIMEOUT_MIN", "1s"),
    ("CARRACK_RAFT_ELECTION_TIMEOUT_MAX", "2s"),
];
