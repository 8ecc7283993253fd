//! The subscriptions of one agent stream, and the notifier that delivers their changes. The notifier holds only the
//! latest value of each topic, so the backlog of a slow stream is bounded.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::sync::Notify;

use super::{Found, Topic, Topics};

/// Maximum number of subscriptions per stream. It is slightly higher than an agent's own limit.
const FOLLOWED_BY_ONE_MAX: usize = 25_000;
/// Maximum number of subscriptions per server: 50 topics for each of 10,000 agents, at about 200 bytes each.
const FOLLOWED_MAX: usize = 500_000;

/// A subscription limit was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooMuchFollowed {
    /// The limit for one stream.
    #[error("an agent can subscribe to at most {FOLLOWED_BY_ONE_MAX} tokens and destinations")]
    ByOne,
    /// The limit for all streams of this server.
    #[error(
        "this server has reached its limit of {FOLLOWED_MAX} token and destination subscriptions from agents; either there are too few servers, or the agents are concentrated on a few of them"
    )]
    ByAll,
}

/// The pending updates of one stream: the latest value of each changed topic, keyed by subscription number.
#[derive(Default)]
pub(super) struct Bell {
    rung: Mutex<BTreeMap<u32, Arc<Found>>>,
    ringing: Notify,
}

/// The subscriptions of one stream. Dropping this value cancels them.
pub struct Following {
    topics: Arc<Topics>,
    stream: u64,
    bell: Arc<Bell>,
    items: BTreeMap<u32, Arc<Topic>>,
}

impl Topics {
    /// Registers a new stream without subscriptions.
    pub fn enter(self: &Arc<Self>) -> Following {
        let mut board = self.lock();
        board.streams += 1;
        Following { topics: self.clone(), stream: board.streams, bell: Arc::default(), items: BTreeMap::new() }
    }
}

impl Following {
    /// Subscribes to a topic under an unused number, and returns its current value. No subscription is created if that
    /// value is terminal.
    pub fn follow(&mut self, number: u32, topic: Topic) -> Result<Arc<Found>, TooMuchFollowed> {
        if self.items.len() >= FOLLOWED_BY_ONE_MAX {
            return Err(TooMuchFollowed::ByOne);
        }
        let mut board = self.topics.lock();
        if board.followed >= FOLLOWED_MAX {
            return Err(TooMuchFollowed::ByAll);
        }
        let topic = board.known(topic);
        let mut feed = match board.feeds.remove(&topic) {
            Some(mut feed) => {
                self.topics.look(&topic, &mut feed);
                feed
            }
            None => self.topics.first_look(&topic),
        };
        let found = feed.found.clone();
        if !found.is_end() {
            feed.followers.insert((self.stream, number), self.bell.clone());
            board.followed += 1;
            self.items.insert(number, topic.clone());
        }
        board.keep(topic, feed);
        Ok(found)
    }

    /// Cancels a subscription.
    pub fn leave(&mut self, number: u32) {
        let Some(topic) = self.items.remove(&number) else { return };
        self.topics.lock().leave(&topic, (self.stream, number));
        self.bell.lock().remove(&number);
    }

    /// Returns the number of subscriptions.
    pub fn count(&self) -> usize {
        self.items.len()
    }

    /// Returns the topic of a subscription.
    pub fn topic(&self, number: u32) -> Option<&Topic> {
        self.items.get(&number).map(|topic| &**topic)
    }

    /// Returns the subscriptions, highest number first.
    pub fn newest_first(&self) -> impl Iterator<Item = (u32, &Topic)> {
        self.items.iter().rev().map(|(number, topic)| (*number, &**topic))
    }

    /// Returns whether a subscription has this number.
    pub fn is_in_use(&self, number: u32) -> bool {
        self.items.contains_key(&number)
    }

    /// Waits for the next changed topic, and returns its subscription number and new value. A terminal value ends the
    /// subscription. This method is cancel safe.
    pub async fn changed(&mut self) -> (u32, Arc<Found>) {
        loop {
            let rung = self.bell.lock().pop_first();
            if let Some((number, found)) = rung {
                if found.is_end() {
                    self.leave(number);
                }
                return (number, found);
            }
            self.bell.ringing.notified().await;
        }
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let mut board = self.topics.lock();
        for (number, topic) in std::mem::take(&mut self.items) {
            board.leave(&topic, (self.stream, number));
        }
    }
}

impl Bell {
    pub(super) fn ring(&self, number: u32, found: Arc<Found>) {
        self.lock().insert(number, found);
        self.ringing.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<Found>>> {
        // Poisoning is harmless: each update is one map operation, so a panic leaves no partial state.
        self.rung.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
