//! The channels for the reads that the agent forwards.
//!
//! Servers allow 256 streams on a connection. Blocking queries therefore get additional connections,
//! where they cannot delay a certificate request. So do reads from any server other than the current one. Such a
//! connection closes with its last request.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tonic::transport::Channel;

use super::ServerLink;

/// The number of blocking queries that may use the main connection. A server limits the connections of each address,
/// so a host with a few queries should not need a second one.
const MAIN_BLOCKING_MAX: usize = 32;
/// The requests on one additional connection. The margin covers cancelled streams that the server still counts.
const STREAMS_MAX: usize = 240;
/// How long requests skip a server after a failed attempt to connect, instead of each waiting for its own attempt.
const FAILURE_MEMORY: Duration = Duration::from_secs(1);

pub(super) struct ReadChannels {
    main_blocking: Arc<Semaphore>,
    /// One request at a time connects to a server, and holds that server's lock meanwhile.
    pools: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Pool>>>>,
    /// The server that most recently sent the trust bundle or served a read.
    preferred: Mutex<Option<String>>,
}

impl Default for ReadChannels {
    fn default() -> Self {
        let main_blocking = Arc::new(Semaphore::new(MAIN_BLOCKING_MAX));
        Self { main_blocking, pools: Mutex::default(), preferred: Mutex::default() }
    }
}

/// The additional connections to one server.
#[derive(Default)]
struct Pool {
    /// Each request holds one strong reference.
    channels: Vec<Weak<Channel>>,
    failed_at: Option<Instant>,
}

/// The permission to send one request on a channel. Keep it until the response has arrived.
pub struct ChannelLease {
    channel: Arc<Channel>,
    _main_blocking: Option<OwnedSemaphorePermit>,
}

impl ChannelLease {
    pub fn channel(&self) -> Channel {
        Channel::clone(&self.channel)
    }
}

impl ServerLink {
    /// Returns the address of the current server. Waits up to `within` for one.
    pub async fn current_server(&self, within: Duration) -> Option<String> {
        self.connection(within).await.map(|connection| connection.server)
    }

    /// Returns all servers in the order in which a read tries them. The last server in use precedes the others, whose
    /// state may be older than what the clients have already seen.
    pub fn servers_for_read(&self, current: Option<String>) -> Vec<String> {
        let preferred = self.reads.preferred.lock().clone();
        let mut servers = self.shuffled_servers();

        for first in [preferred, current].into_iter().flatten() {
            servers.retain(|server| *server != first);
            servers.insert(0, first);
        }
        servers
    }

    pub fn prefer_for_reads(&self, server: &str) {
        *self.reads.preferred.lock() = Some(server.to_owned());
    }

    /// Returns a channel to `server` that has a free stream, or `None` if the server is unreachable.
    pub async fn lease_channel(&self, server: &str, is_blocking: bool) -> Option<ChannelLease> {
        if let Some(lease) = self.lease_main_channel(server, is_blocking) {
            return Some(lease);
        }

        let pool = self.pool_for(server);
        let mut pool = pool.lock().await;
        pool.channels.retain(|channel| channel.strong_count() > 0);

        let mut with_room = pool.channels.iter().filter(|channel| channel.strong_count() < STREAMS_MAX);
        if let Some(channel) = with_room.find_map(Weak::upgrade) {
            return Some(ChannelLease { channel, _main_blocking: None });
        }
        if pool.failed_at.is_some_and(|failed_at| failed_at.elapsed() < FAILURE_MEMORY) {
            return None;
        }

        let Some(channel) = self.dial_briefly(server).await.map(Arc::new) else {
            pool.failed_at = Some(Instant::now());
            return None;
        };
        pool.channels.push(Arc::downgrade(&channel));
        Some(ChannelLease { channel, _main_blocking: None })
    }

    fn lease_main_channel(&self, server: &str, is_blocking: bool) -> Option<ChannelLease> {
        let main = self.current.borrow().clone().filter(|current| current.server == server)?;
        let permit = if is_blocking { Some(self.reads.main_blocking.clone().try_acquire_owned().ok()?) } else { None };

        Some(ChannelLease { channel: Arc::new(main.channel), _main_blocking: permit })
    }

    fn pool_for(&self, server: &str) -> Arc<tokio::sync::Mutex<Pool>> {
        let mut pools = self.reads.pools.lock();

        // Servers change their addresses, so the map would otherwise grow without a bound.
        if !pools.contains_key(server) {
            let known = self.contacts().servers;
            pools.retain(|address, _| known.contains(address) || self.configured.contains(address));
        }
        pools.entry(server.to_owned()).or_default().clone()
    }
}
