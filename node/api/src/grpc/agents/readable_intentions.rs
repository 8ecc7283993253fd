//! Whose intentions an agent may read: those of destinations that a token which it follows may read. So a host that fell into other hands
//! shows who may reach the services that it runs, and not who may reach all others.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{State, acl::AccessorId, id::Digest, intention::Party, spiffe::Name, time::Timestamp};
use carrack_daemon::server::agent_feed::topics::{Following, Topic};

/// What is told where no token of the agent's may read a destination.
pub(super) const NOT_READABLE: &str = "no token that this agent follows may read the intentions of this destination";

/// The destinations that one stream follows, each with what it is read by.
#[derive(Default)]
pub(super) struct Readable {
    destinations: BTreeMap<u32, (Name, Reader)>,
    by_reader: BTreeMap<Reader, BTreeSet<u32>>,
}

/// The number of the token that may read a destination; `None`: some are still looked for, and it may be one of them.
type Reader = Option<u32>;

/// What is asked for rights: the state, and the time there.
pub(super) struct Rights<'a> {
    pub(super) state: &'a State,
    pub(super) now: Timestamp,
    /// Whether tokens of the stream are still looked for at the leader.
    pub(super) is_any_looked_for: bool,
}

impl Rights<'_> {
    fn may_read(&self, secret: &Digest, destination: &Party) -> bool {
        let token = self.state.acl().token_of_secret(secret, self.now);
        token.is_some_and(|token| {
            token.accessor != AccessorId::ANONYMOUS && self.state.authorizer(token).intention_read(destination)
        })
    }

    /// The number of the token that may read it, the one that is `said` first: an agent says by which it asks, and older ones do not.
    fn reader(&self, following: &Following, said: u32, name: &Name) -> Reader {
        let destination = Party::Service(name.clone());
        let said = following.topic(said).map(|topic| (said, topic));
        // Whoever does not say it has asked for the token just before.
        let mut all = said.into_iter().chain(following.newest_first());
        all.find_map(|(number, topic)| match topic {
            Topic::Token(secret) => self.may_read(secret, &destination).then_some(number),
            _ => None,
        })
    }
}

impl Readable {
    /// Whether a destination may be followed under this number; it is kept if so.
    pub(super) fn enter(
        &mut self,
        number: u32,
        name: &Name,
        said: u32,
        following: &Following,
        rights: &Rights<'_>,
    ) -> bool {
        let by = rights.reader(following, said, name);
        let may = by.is_some() || rights.is_any_looked_for;
        if may {
            self.destinations.insert(number, (name.clone(), by));
            self.by_reader.entry(by).or_default().insert(number);
        }
        may
    }

    /// It is followed no more.
    pub(super) fn leave(&mut self, number: u32) {
        let Some((_, by)) = self.destinations.remove(&number) else { return };
        if let Some(read) = self.by_reader.get_mut(&by) {
            read.remove(&number);
            if read.is_empty() {
                self.by_reader.remove(&by);
            }
        }
    }

    /// After the rights of a token have changed, or the search for one has ended (`None`): the destinations that no token may read now. They
    /// are kept no more.
    pub(super) fn lost(&mut self, changed: Reader, following: &Following, rights: &Rights<'_>) -> Vec<u32> {
        let mut lost = Vec::new();
        for number in self.by_reader.remove(&changed).unwrap_or_default() {
            let Some((name, _)) = self.destinations.remove(&number) else { continue };
            if !self.enter(number, &name, changed.unwrap_or_default(), following, rights) {
                lost.push(number);
            }
        }
        lost
    }
}
