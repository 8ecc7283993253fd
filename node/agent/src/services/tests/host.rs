//! A disk and a network in memory, so that no test sends a packet.

use std::{
    collections::BTreeMap,
    io::{self, Cursor, ErrorKind, Read},
    net::SocketAddr,
};

use carrack_base::network::{Listen, Network};
use carrack_ports::{BoxedStream, Files, NewFile};
use futures::future::{BoxFuture, ready};
use parking_lot::{Mutex, MutexGuard};

#[derive(Default)]
pub(super) struct Host(Mutex<HostState>);

#[derive(Default)]
pub(super) struct HostState {
    pub(super) files: BTreeMap<String, Vec<u8>>,
    pub(super) writes: usize,
    pub(super) is_disk_full: bool,
    /// The addresses of every host name.
    pub(super) resolved: Vec<&'static str>,
    pub(super) connections: Vec<String>,
}

impl Host {
    pub(super) fn state(&self) -> MutexGuard<'_, HostState> {
        self.0.lock()
    }
}

impl Files for Host {
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.state().files.get(name).cloned())
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        if state.is_disk_full {
            return Err(ErrorKind::StorageFull.into());
        }

        state.writes += 1;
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
        self.state().files.remove(name);
        Ok(())
    }
}

impl Network for Host {
    fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        Box::pin(ready(Err(ErrorKind::Unsupported.into())))
    }

    fn connect_with_local_address(&self, address: &str) -> BoxFuture<'static, io::Result<(BoxedStream, SocketAddr)>> {
        self.state().connections.push(address.into());

        let stream: BoxedStream = Box::new(tokio::io::empty());
        Box::pin(ready(Ok((stream, ([127, 0, 0, 1], 1).into()))))
    }

    fn resolve(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let addresses = self.state().resolved.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 80)).collect();
        Box::pin(ready(Ok(addresses)))
    }
}
