//! Allocates loopback ports that stay free until a server binds them, and while that server is stopped.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU16, Ordering},
    },
};

use tokio::net::TcpSocket;

/// The first port of the range. The range is below the kernel's ephemeral ports, so an outgoing connection cannot take
/// a stopped server's port.
const FIRST: u16 = 12_000;
/// How many ports there are to choose from.
const COUNT: u16 = 20_000;

/// Returns a loopback address with a free port that no other call in this process returns. The next port is reserved
/// too, because Vault in dev mode also listens on it.
///
/// # Panics
/// Panics if every port of the range is taken.
pub fn free_address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Concurrent test processes start their search at different ports, to avoid collisions.
    let start = std::process::id().wrapping_mul(331) % u32::from(COUNT);

    for _ in 0..COUNT {
        let step = u32::from(NEXT.fetch_add(1, Ordering::Relaxed));
        let offset = u16::try_from((start + step) * 2 % u32::from(COUNT)).expect("the offset exceeds `u16`");
        if is_free(FIRST + offset) {
            return on_loopback(FIRST + offset);
        }
    }

    panic!("no port from {FIRST} to {} is free", FIRST + COUNT)
}

/// Returns an offset to add to each of `ports`. The shifted ports are free, below `FIRST`, and not returned by any
/// other call in this process.
///
/// # Panics
/// Panics if there is no such offset.
pub fn free_offset(ports: &[u16]) -> u16 {
    static ALLOCATED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut allocated = ALLOCATED.lock().unwrap_or_else(PoisonError::into_inner);

    let offset_count = FIRST - ports.iter().max().expect("`ports` is empty");
    // Concurrent test processes start their search at different port offsets, to avoid collisions.
    let start = std::process::id().wrapping_mul(331) % u32::from(offset_count);
    let offsets = (0..offset_count).map(|step| u16::try_from((start + u32::from(step)) % u32::from(offset_count)));
    let is_available = |port: u16| !allocated.contains(&port) && is_free(port);
    let mut offsets = offsets.map(|offset| offset.expect("the offset exceeds `u16`"));
    let found = offsets.find(|offset| ports.iter().all(|port| is_available(port + offset)));
    let found = found.expect("no port offset is free");

    allocated.extend(ports.iter().map(|port| port + found));
    found
}

/// Tests a port by binding it without listening. A child process of another test inherits this socket until it calls
/// `exec`, and a listening socket would block the port for that long.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("failed to create a socket");
    socket.set_reuseaddr(true).expect("failed to set SO_REUSEADDR");
    socket.bind(on_loopback(port)).is_ok()
}

fn on_loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, process::Command, thread};

    use super::*;

    #[test]
    fn an_address_can_be_bound_while_other_threads_spawn_processes() {
        let start =
            || (0..100).for_each(|_| assert!(Command::new("true").status().expect("failed to run `true`").success()));

        thread::scope(|threads| {
            let starting = [(); 4].map(|()| threads.spawn(start));
            // Use each port only once, because the child processes also inherit this test's listeners.
            for _ in (0..1000).take_while(|_| starting.iter().any(|thread| !thread.is_finished())) {
                TcpListener::bind(free_address()).expect("failed to bind a port that was reported as free");
            }
        });
    }

    #[test]
    fn a_port_with_a_listener_is_not_free() {
        let listener = TcpListener::bind(free_address()).expect("failed to bind a port that was reported as free");
        assert!(!is_free(listener.local_addr().expect("the listener has no address").port()));
    }

    #[test]
    fn no_address_is_allocated_twice() {
        let mut addresses: Vec<SocketAddr> = (0..50).map(|_| free_address()).collect();
        addresses.sort();
        addresses.dedup();
        assert_eq!(addresses.len(), 50);
    }

    #[test]
    fn offsets_never_allocate_a_port_twice() {
        let allocated = |_| {
            let offset = free_offset(&[8300, 8310]);
            [8300 + offset, 8310 + offset]
        };
        let ports: BTreeSet<u16> = (0..20).flat_map(allocated).collect();
        assert_eq!(ports.len(), 40);
    }
}
