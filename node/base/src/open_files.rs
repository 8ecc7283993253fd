//! How many files and connections may be open at once, and who has them. The store and the way to other servers come first, then the ports:
//! who fills one of them shuts out others there, and nothing else fails for want of a file descriptor.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{
    log::{info, warn},
    os,
};

/// What is kept from the ports: the store, snapshots, keys and listeners take about 40, connections to the other servers two for each of at
/// most ten, those to other datacenters one for each of at most 64, and the search for servers that have moved as many again.
const RESERVED: usize = 256;
/// The part of all that the reserve takes at most, and another one the port of the other servers.
const RESERVED_PART: usize = 4;
/// With fewer, a port may have to refuse connections before its own limit is reached: more than all limits of a server together.
const ENOUGH: usize = 131_072;

/// How many files and connections may be open at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFiles(Option<usize>);

/// What one port may take: its own part always, and more while the common part has some.
#[derive(Clone, Debug)]
pub struct Share {
    own: usize,
    common: Arc<AtomicUsize>,
}

/// What the ports of a server may take.
pub struct Shares {
    /// The port of the other servers of this datacenter.
    pub raft: Share,
    /// Each other port.
    pub other: Share,
}

impl OpenFiles {
    /// No limit of the system.
    pub const UNLIMITED: Self = Self(None);

    /// Takes as many for this process as the system allows at most: what most systems give at first is fewer than the connections of a busy
    /// port.
    pub fn raise() {
        let limit @ Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let highest = os::highest_open_file_limit(limit);
        // `None` is no limit at all.
        if current != highest
            && current.is_some()
            && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: highest, maximum })
        {
            warn!(current, maximum, %error, "the system refused more open files than it gave this process at first");
        }
        if let Self(Some(most)) = Self::of_process()
            && most < ENOUGH
        {
            info!(
                most,
                "the system limits open files and connections, and the ports share what files and other servers leave: for more clients raise \
                 that limit (LimitNOFILE= of a systemd unit, `ulimit -n` of a shell)"
            );
        }
    }

    /// What this process may have open.
    pub fn of_process() -> Self {
        let most = getrlimit(Resource::Nofile).current;
        Self(most.map(|most| usize::try_from(most).unwrap_or(usize::MAX)))
    }

    /// The part of each of several that run in one process.
    pub fn part_of(self, count: usize) -> Self {
        Self(self.0.map(|most| most / count.max(1)))
    }

    /// What a single port may take.
    pub fn for_one_port(self) -> Share {
        let own = self.0.map_or(usize::MAX, |most| most - reserved(most));
        Share { own, common: Arc::default() }
    }

    /// What the ports of a server may take: the one of the other servers, and `others` beside it.
    pub fn for_ports(self, others: usize) -> Shares {
        let Some(most) = self.0 else { return Shares { raft: Share::unlimited(), other: Share::unlimited() } };
        let raft = reserved(most);
        let left = most - reserved(most) - raft;
        let own = left / 2 / others.max(1);
        let common = Arc::new(AtomicUsize::new(left - own * others));
        Shares { raft: Share { own: raft, common: Arc::default() }, other: Share { own, common } }
    }
}

impl Share {
    /// As many as come.
    pub fn unlimited() -> Self {
        Self { own: usize::MAX, common: Arc::default() }
    }

    /// Whether a port that has `open` connections may have one more.
    pub fn take(&self, open: usize) -> bool {
        let one_less = |left: usize| left.checked_sub(1);
        open < self.own || self.common.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok()
    }

    /// One of the `open` connections of a port has ended.
    pub fn give_back(&self, open: usize) {
        if open > self.own {
            self.common.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn reserved(most: usize) -> usize {
    RESERVED.min(most / RESERVED_PART)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn as_many_files_may_be_open_as_the_system_allows() {
        OpenFiles::raise();
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum);
    }

    #[test]
    fn no_port_takes_what_is_kept_for_files_and_for_the_other_ports() {
        for most in [0, 7, 64, 1024, 4096, 1_000_000] {
            let Shares { raft, other } = OpenFiles(Some(most)).for_ports(5);
            let ports: Vec<Share> = std::iter::once(raft).chain(std::iter::repeat_n(other, 5)).collect();
            // The first ones come before the others and take what they can.
            let open: Vec<usize> = ports.iter().map(|port| (0..).take_while(|open| port.take(*open)).count()).collect();
            let all: usize = open.iter().sum();
            assert_eq!(all, most - reserved(most), "{open:?} of {most}");
            assert!(open.iter().skip(2).all(|taken| *taken >= most / 25), "{open:?} of {most}");
        }
    }

    #[test]
    fn what_a_port_had_of_the_common_part_comes_back() {
        let Shares { other, .. } = OpenFiles(Some(64)).for_ports(2);
        let fill = || (0..).take_while(|open| other.take(*open)).count();
        let first = fill();
        (1..=first).rev().for_each(|open| other.give_back(open));
        assert_eq!(fill(), first);
        assert!(Share::unlimited().take(usize::MAX - 1));
    }
}
