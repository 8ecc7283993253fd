//! Divides the process's file descriptor limit among its users. The Raft store and connections to other servers get a
//! reserve first, and the listeners share the rest. A client that floods one listener therefore blocks only other
//! clients of that listener, and nothing else runs out of file descriptors.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{
    log::{info, warn},
    os,
};

/// Number of file descriptors that listeners cannot use for connections. The store, snapshots, keys and listening
/// sockets take about 40. Each of up to 10 peer servers takes two, and each of up to 64 remote datacenters takes one.
/// Rediscovery of servers whose address has changed takes as many again.
const RESERVED: usize = 256;
/// Caps the file descriptors reserved for the Raft store and server connections at a quarter of the process's limit.
/// The Raft listener's quota has the same size as this reserve.
const RESERVE_DIVISOR: usize = 4;
/// Recommended minimum file descriptor limit, which exceeds the sum of all connection limits of a server. With a lower
/// limit, a listener may reject connections before it reaches its own connection limit.
const RECOMMENDED_LIMIT: usize = 131_072;

/// The maximum number of open file descriptors. `None` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFileLimit(Option<usize>);

/// The file descriptor quota of one listener: a guaranteed number, plus any that are free in a shared pool.
#[derive(Clone, Debug)]
pub struct FdQuota {
    guaranteed: usize,
    shared_pool: Arc<AtomicUsize>,
}

/// The file descriptor quotas of a server's listeners.
#[derive(Clone)]
pub struct ListenerFdQuotas {
    /// The quota of the Raft listener, which serves the other servers in this datacenter.
    pub raft: FdQuota,
    /// The file descriptor quota of each listener other than the Raft listener.
    pub other: FdQuota,
}

impl OpenFileLimit {
    pub const UNLIMITED: Self = Self(None);

    /// Raises the soft limit on open files to the hard limit. On most systems the default soft limit is too low for a
    /// busy listener.
    pub fn raise() {
        let limit @ Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let highest = os::highest_open_file_limit(limit);
        // `None` means unlimited.
        if current != highest
            && current.is_some()
            && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: highest, maximum })
        {
            warn!(current, maximum, %error, "cannot raise the soft limit on open files");
        }

        if let Self(Some(limit)) = Self::for_process()
            && limit < RECOMMENDED_LIMIT
        {
            info!(
                most = limit,
                "the open file limit is low and may restrict the number of client connections; to serve more \
                 clients, raise it (LimitNOFILE= in a systemd unit, or `ulimit -n` in a shell)"
            );
        }
    }

    /// Returns this process's current soft limit on open files.
    pub fn for_process() -> Self {
        let limit = getrlimit(Resource::Nofile).current;
        Self(limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX)))
    }

    /// Divides the limit evenly among `count` nodes that run in the same process.
    pub fn divide_by(self, count: usize) -> Self {
        Self(self.0.map(|limit| limit / count.max(1)))
    }

    /// Returns `count`, or the limit if that is lower.
    pub fn cap(self, count: usize) -> usize {
        self.0.map_or(count, |limit| limit.min(count))
    }

    /// Returns the quota for a process that has only one listener.
    pub fn for_one_port(self) -> FdQuota {
        let guaranteed = self.0.map_or(usize::MAX, |limit| limit - reserved(limit));
        FdQuota { guaranteed, shared_pool: Arc::default() }
    }

    /// Returns the quotas for a server with a Raft listener and `others` additional listeners.
    pub fn for_ports(self, others: usize) -> ListenerFdQuotas {
        let Some(limit) = self.0 else {
            return ListenerFdQuotas { raft: FdQuota::unlimited(), other: FdQuota::unlimited() };
        };

        let raft = reserved(limit);
        let remaining = limit - reserved(limit) - raft;
        let guaranteed = remaining / 2 / others.max(1);
        let shared_pool = Arc::new(AtomicUsize::new(remaining - guaranteed * others));

        ListenerFdQuotas {
            raft: FdQuota { guaranteed: raft, shared_pool: Arc::default() },
            other: FdQuota { guaranteed, shared_pool },
        }
    }
}

impl FdQuota {
    pub fn unlimited() -> Self {
        Self { guaranteed: usize::MAX, shared_pool: Arc::default() }
    }

    /// Tries to acquire a descriptor for a listener that has `open` connections. Returns `false` if the quota is
    /// exhausted.
    pub fn try_acquire(&self, open: usize) -> bool {
        let decrement = |remaining: usize| remaining.checked_sub(1);
        open < self.guaranteed || self.shared_pool.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
    }

    /// Releases the descriptor of a closed connection. `open` is the listener's connection count, including that
    /// connection.
    pub fn release(&self, open: usize) {
        if open > self.guaranteed {
            self.shared_pool.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn reserved(limit: usize) -> usize {
    RESERVED.min(limit / RESERVE_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn soft_limit_is_raised_to_the_hard_limit() {
        OpenFileLimit::raise();

        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum);
    }

    #[test]
    fn listeners_cannot_use_the_reserve_or_starve_each_other() {
        for limit in [0, 7, 64, 1024, 4096, 1_000_000] {
            let ListenerFdQuotas { raft, other } = OpenFileLimit(Some(limit)).for_ports(5);
            let ports: Vec<FdQuota> = std::iter::once(raft).chain(std::iter::repeat_n(other, 5)).collect();

            // The first listeners to get connections take as much of the shared pool as they can.
            let open: Vec<usize> =
                ports.iter().map(|port| (0..).take_while(|open| port.try_acquire(*open)).count()).collect();

            let total: usize = open.iter().sum();
            assert_eq!(total, limit - reserved(limit), "{open:?} of {limit}");
            assert!(open.iter().skip(2).all(|taken| *taken >= limit / 25), "{open:?} of {limit}");
        }
    }

    #[test]
    fn released_descriptors_return_to_the_shared_pool() {
        let ListenerFdQuotas { other, .. } = OpenFileLimit(Some(64)).for_ports(2);
        let fill = || (0..).take_while(|open| other.try_acquire(*open)).count();
        let first = fill();

        (1..=first).rev().for_each(|open| other.release(open));

        assert_eq!(fill(), first);
        assert!(FdQuota::unlimited().try_acquire(usize::MAX - 1));
    }
}
