//! Resolves host names with the system's resolver, whose calls block and cannot be cancelled.
//!
//! Each name has at most one lookup in progress, on its own thread. During a DNS outage, the retries of callers that have
//! timed out therefore add no threads, and other names do not wait behind them in tokio's blocking pool.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    thread,
};

use parking_lot::Mutex;
use tokio::sync::watch;

/// Maximum number of names with a lookup in progress.
const PENDING_MAX: usize = 1024;

static SYSTEM_LOOKUPS: PendingLookups = PendingLookups::new();

type LookupResult = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// Returns every address of `host:port`.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }

    let lookup = SYSTEM_LOOKUPS.join_or_start(address, |responder| {
        let address = address.to_owned();
        let look_up = move || responder.send(address.to_socket_addrs().map(Iterator::collect));
        thread::Builder::new().name("carrack-dns".into()).spawn(look_up).map(drop)
    })?;
    lookup.addresses().await
}

/// The lookups in progress, by name.
#[derive(Default)]
pub struct PendingLookups(Mutex<BTreeMap<String, Lookup>>);

/// A lookup that any number of callers can wait for.
#[derive(Clone)]
pub struct Lookup(watch::Receiver<Option<LookupResult>>);

/// Completes a [`Lookup`].
pub struct Responder(watch::Sender<Option<LookupResult>>);

impl PendingLookups {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the lookup of `name` that is in progress.
    pub fn join(&self, name: &str) -> Option<Lookup> {
        self.0.lock().get(name).filter(|lookup| lookup.is_pending()).cloned()
    }

    /// Like [`Self::join`], but calls `start` if no lookup is in progress.
    pub fn join_or_start(&self, name: &str, start: impl FnOnce(Responder) -> io::Result<()>) -> io::Result<Lookup> {
        let mut lookups = self.0.lock();
        lookups.retain(|_, lookup| lookup.is_pending());

        if let Some(lookup) = lookups.get(name) {
            return Ok(lookup.clone());
        }
        if lookups.len() >= PENDING_MAX {
            return Err(io::Error::other(format!("the lookups of {PENDING_MAX} other names are still in progress")));
        }

        let (sender, receiver) = watch::channel(None);
        start(Responder(sender))?;
        lookups.insert(name.into(), Lookup(receiver.clone()));
        Ok(Lookup(receiver))
    }
}

impl Lookup {
    /// Waits for the result.
    pub async fn addresses(mut self) -> io::Result<Vec<SocketAddr>> {
        loop {
            let result = self.0.borrow_and_update().clone();
            if let Some(result) = result {
                return result.map_err(|error| io::Error::new(error.kind(), error));
            }

            self.0.changed().await.map_err(|_| io::Error::other("the lookup stopped without a result"))?;
        }
    }

    fn is_pending(&self) -> bool {
        self.0.borrow().is_none() && self.0.has_changed().is_ok()
    }
}

impl Responder {
    pub fn send(self, result: io::Result<Vec<SocketAddr>>) {
        self.0.send_replace(Some(result.map_err(Arc::new)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn retries_join_a_hung_lookup_and_a_finished_one_is_not_reused() {
        let lookups = PendingLookups::default();
        let mut responders = Vec::new();
        let mut look_up = |name| {
            let start = |responder| {
                responders.push(responder);
                Ok(())
            };
            lookups.join_or_start(name, start).unwrap()
        };

        drop(look_up("hung.test"));
        let retry = look_up("hung.test");
        let other = look_up("other.test");
        assert_eq!(responders.len(), 2);

        let address = SocketAddr::from(([192, 0, 2, 1], 80));
        responders.pop().unwrap().send(Ok(vec![address]));
        assert_eq!(other.addresses().await.unwrap(), [address]);
        assert!(lookups.join("other.test").is_none());

        responders.pop().unwrap().send(Err(io::ErrorKind::TimedOut.into()));
        assert_eq!(retry.addresses().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
