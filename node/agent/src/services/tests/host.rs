//! A disk, a network and a clock in memory, so that no test sends a packet.

use std::{
    collections::BTreeMap,
    io::{self, Cursor, ErrorKind, Read},
    net::SocketAddr,
    sync::OnceLock,
};

use carrack_authority::time::Timestamp;
use carrack_base::network::{Listen, Network};
use carrack_ports::{BoxedStream, Files, NewFile, WallClock};
use futures::future::{BoxFuture, pending, ready};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Host {
    state: Mutex<HostState>,
    started_at: OnceLock<Instant>,
}

#[derive(Default)]
pub(super) struct HostState {
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// The name of each file that was written.
    pub(super) writes: Vec<String>,
    pub(super) is_disk_full: bool,
    pub(super) is_read_only: bool,
    /// The addresses of every host name.
    pub(super) resolved: Vec<&'static str>,
    /// The lookups of the names with this prefix never return.
    pub(super) hung_names: Option<&'static str>,
    pub(super) connections: Vec<String>,
    /// The prefixes of the addresses that refuse connections.
    pub(super) refusing: Vec<&'static str>,
    /// The prefixes of the addresses that drop packets.
    pub(super) dropping: Vec<&'static str>,
}

impl Host {
    pub(super) fn state(&self) -> MutexGuard<'_, HostState> {
        self.state.lock()
    }
}

/// Follows the paused time of the test.
impl WallClock for Host {
    fn now(&self) -> Timestamp {
        Timestamp::from_seconds(1_800_000_000).plus(self.started_at.get_or_init(Instant::now).elapsed())
    }
}

impl Files for Host {
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.state().files.get(name).cloned())
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        if state.is_disk_full || state.is_read_only {
            return Err(ErrorKind::StorageFull.into());
        }

        state.writes.push(name.into());
        state.files.insert(name.into(), bytes.into());
        Ok(())
    }

    fn create(&self, _: &str) -> io::Result<Box<dyn NewFile>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(self.read(name)?.ok_or(ErrorKind::NotFound)?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state().files.keys().cloned().collect())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if self.state().is_read_only {
            return Err(ErrorKind::ReadOnlyFilesystem.into());
        }

        self.state().files.remove(name);
        Ok(())
    }
}

impl Network for Host {
    fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        Box::pin(ready(Err(ErrorKind::Unsupported.into())))
    }

    fn connect_with_local_address(&self, address: &str) -> BoxFuture<'static, io::Result<(BoxedStream, SocketAddr)>> {
        let mut state = self.state();
        state.connections.push(address.into());

        if state.refusing.iter().any(|prefix| address.starts_with(prefix)) {
            return Box::pin(ready(Err(ErrorKind::ConnectionRefused.into())));
        }
        if state.dropping.iter().any(|prefix| address.starts_with(prefix)) {
            return Box::pin(pending());
        }

        let stream: BoxedStream = Box::new(tokio::io::empty());
        Box::pin(ready(Ok((stream, ([127, 0, 0, 1], 1).into()))))
    }

    fn resolve(&self, name: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        if self.state().hung_names.is_some_and(|prefix| name.starts_with(prefix)) {
            return Box::pin(pending());
        }

        let addresses = self.state().resolved.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 80)).collect();
        Box::pin(ready(Ok(addresses)))
    }
}
