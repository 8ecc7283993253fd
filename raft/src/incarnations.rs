//! Which start of each server this one knows. A copy of a data directory does not know what its server did after the copy was made: it
//! shows a start that the others know to be over, or a log that is shorter than it was, and takes no part. Its vote and what it
//! acknowledges would undo what it has forgotten.

mod announce;
mod file;
mod metadata;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use carrack_authority::id::NodeId;
use carrack_proto::stored::v1::{self, KnownStart, ServerStart};
use tokio::sync::Notify;

pub use self::file::StartsError;
use self::file::{next, on_worker, read, write};
pub(crate) use self::{
    announce::introduce,
    metadata::{Shown, known_from_text, known_to_text},
};
use crate::{
    applied::Published,
    disk_reserve::Room,
    high_water::rejoin,
    log_store::LogStore,
    ports::{Entropy, Files, Workers},
    state_digests::{Differing, Digests},
};

/// Why a call of another server is not answered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unmet {
    /// This server runs from an old copy.
    #[error("{0}")]
    CopyHere(String),
    /// The caller does; this is what was known of it.
    #[error("{text}")]
    CopyThere { text: String, known: KnownStart },
    /// The caller's start could not be written down.
    #[error("this server cannot write down whom it has heard of")]
    NotNoted(#[from] StartsError),
}

/// What of other servers changes while this one runs.
struct Seen {
    /// As it is in the file, or will be soon: `has` may be ahead.
    content: v1::Starts,
    /// Whom this server refuses, and why.
    refused: BTreeMap<NodeId, String>,
    /// Who has said that it takes no part, and why.
    withdrawn: BTreeMap<NodeId, String>,
    /// What is wrong although nobody can tell with whom.
    differing: Option<String>,
}

/// The starts that this server knows, its own among them.
pub(crate) struct Starts {
    me: NodeId,
    start: ServerStart,
    began_at: u64,
    log: LogStore,
    published: Arc<Published>,
    digests: Arc<Digests>,
    pub(crate) room: Room,
    files: Arc<dyn Files>,
    workers: Arc<dyn Workers>,
    seen: Mutex<Seen>,
    /// The content of the file. Who holds the lock writes it.
    written: tokio::sync::Mutex<v1::Starts>,
    /// Somebody is there whom this server did not know, or not at this start.
    is_new: Notify,
}

impl Starts {
    /// Begins a start: with the next number, if another server has heard of the last one. `forgets_others`: every server was restored.
    pub(crate) async fn open(
        (me, forgets_others): (NodeId, bool),
        (files, workers): (Arc<dyn Files>, Arc<dyn Workers>),
        entropy: &dyn Entropy,
        (log, published, digests): (LogStore, Arc<Published>, Arc<Digests>),
    ) -> Result<Arc<Self>, StartsError> {
        let mut id = [0; 8];
        entropy.fill(&mut id);
        let id = u64::from_le_bytes(id);
        let opened = files.clone();
        let content = on_worker(&*workers, move || {
            let mut content = next(read(&*opened, me)?, id);
            if forgets_others {
                (content.refusal, content.others) = (None, BTreeMap::new());
            }
            write(&*opened, &content)?;
            Ok(content)
        });
        let content = content.await?;
        if let Some(refusal) = &content.refusal {
            tracing::error!("{refusal}");
        }
        if forgets_others {
            tracing::warn!(
                "started with --all-restored: this server has forgotten which starts of the others it knew and whom it refused. Leave the \
                 flag away from the next start on, or old copies are taken for what they are not"
            );
        }
        // After a snapshot was installed, the log may still end before it.
        let (start, began_at) = (content.own, log.durable().max(published.current().index));
        let seen =
            Seen { content: content.clone(), refused: BTreeMap::new(), withdrawn: BTreeMap::new(), differing: None };
        let (seen, written) = (Mutex::new(seen), tokio::sync::Mutex::new(content));
        Ok(Arc::new(Self {
            me,
            start,
            began_at,
            log,
            published,
            digests,
            room: Room::default(),
            files,
            workers,
            seen,
            written,
            is_new: Notify::new(),
        }))
    }

    /// What this server says of itself.
    pub(crate) fn own(&self) -> Shown {
        let has = self.log.durable().min(self.published.current().index);
        Shown { start: self.start, began_at: self.began_at, has }
    }

    /// What is known of another server.
    pub(crate) fn known(&self, node: u64) -> Option<KnownStart> {
        self.seen().content.others.get(&node).copied()
    }

    /// What is known of all others.
    fn all_known(&self) -> BTreeMap<u64, KnownStart> {
        self.seen().content.others.clone()
    }

    /// Why this server takes no part; `None`: it does.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.seen().content.refusal.clone()
    }

    /// This server goes on alone: nobody is left who knows better.
    pub(crate) async fn forget_refusal(&self) -> Result<(), StartsError> {
        // First here: a change keeps a refusal that it finds.
        if self.seen().content.refusal.take().is_some() {
            tracing::warn!(
                "this server goes on alone, so its refusal is void: its state is the datacenter's from now on"
            );
        }
        self.change(|content| content.refusal = None).await
    }

    /// Fails once this server takes no part.
    pub(crate) fn check_own(&self) -> Result<(), Unmet> {
        self.refusal().map_or(Ok(()), |refusal| Err(Unmet::CopyHere(refusal)))
    }

    /// Who takes no part, and why: this server refuses it, or it has said so.
    pub(crate) fn refused(&self) -> BTreeMap<NodeId, String> {
        let seen = self.seen();
        seen.withdrawn.iter().chain(&seen.refused).map(|(node, why)| (*node, why.clone())).collect()
    }

    /// What is wrong with the states of the servers, where no majority says which of them is right.
    pub(crate) fn differing(&self) -> Option<String> {
        self.seen().differing.clone()
    }

    /// There is something to tell the others.
    pub(crate) fn has_news(&self) {
        self.is_new.notify_one();
    }

    /// Another server has acknowledged entries up to `index` to this one, which leads, at the start that it has shown there.
    pub(crate) fn acknowledged(&self, node: u64, start: ServerStart, index: u64) {
        // What is not committed may be cut off by the next leader.
        let has = index.min(self.published.current().index);
        // An earlier start had less, and a later one shows for itself with what it began.
        if let Some(known) = self.seen().content.others.get_mut(&node).filter(|known| known.start == start) {
            known.has = known.has.max(has);
        }
    }

    /// Looks at what another server shows, and at what it knows of this one, before its call or its answer counts. A start that is new here is durable then.
    pub(crate) async fn meet(
        &self,
        peer: NodeId,
        shown: Option<Shown>,
        knows: Option<KnownStart>,
    ) -> Result<(), Unmet> {
        if let Some(known) = knows {
            self.hear(peer, known).await?;
        }
        self.check_own()?;
        // Releases of the first feature level show nothing.
        let Some(shown) = shown else { return Ok(()) };
        if self.is_known(peer, &shown)? {
            return Ok(());
        }
        self.change(|content| note(content, peer.0, &shown)).await?;
        self.is_new.notify_one();
        // Another one may have come first under the same id.
        self.is_known(peer, &shown).map(drop)
    }

    /// Takes over what `from` knows of this server: it may have forgotten its own last start.
    pub(crate) async fn hear(&self, from: NodeId, known: KnownStart) -> Result<(), StartsError> {
        if known.start == self.start {
            return self.is_told().await;
        }
        if !self.own().forgets(&known) {
            return Ok(());
        }
        self.refuse_itself(format!(
            "this server runs from an old copy of its data directory, or twice: server {from} knows it by start {} with entry {}, this is \
             {} with entry {}. It has forgotten what it acknowledged, and the others refuse it: {}. Where every server of the \
             datacenter was restored from a copy, docs/operations/recovery.md says how they begin again",
            known.start.number,
            known.has,
            beside(self.start, known.start),
            self.began_at,
            rejoin(self.me)
        ))
        .await;
        Ok(())
    }

    /// The leader has another entry in the place of one that is committed here.
    pub(crate) async fn contradict(&self, leader: NodeId, index: u64) {
        self.refuse_itself(format!(
            "this server and the leader, server {leader}, have committed different entries {index}: one of the servers went on from an old \
             copy of its data directory. This server takes no part from here on. {}",
            compare_and_rejoin(self.me)
        ))
        .await;
    }

    /// Takes over what the digests of all states say. The voters are those of the newest membership that is known here.
    async fn judge(&self, voters: &BTreeSet<NodeId>) {
        let differing = self.digests.differing(voters);
        let compared = |differing: &Differing| {
            let nodes: Vec<String> = differing.compared.iter().map(ToString::to_string).collect();
            format!("the states of the servers {} differ at entry {}", nodes.join(", "), differing.index)
        };
        let is_undecided = |differing: &&Differing| differing.odd.is_empty();
        let undecided = differing.as_ref().filter(is_undecided).map(|differing| {
            format!(
                "{}, and no majority has the same. Issuing goes on: `carrack ca halt` stops it. Start the servers that are off: they \
                 may make a majority. Keep every data directory and every server running, and compare {COMPARED} of each. Then \
                 `carrack members remove` each server that is wrong, before any joins anew (docs/operations/recovery.md)",
                compared(differing)
            )
        });
        // The text names another entry at each comparison: only the first one is logged.
        let before = std::mem::replace(&mut self.seen().differing, undecided.clone());
        if let (None, Some(text)) = (before, undecided) {
            tracing::error!("{text}");
        }
        let Some(differing) = differing else { return };
        for node in &differing.odd {
            let (compared, next) = (compared(&differing), compare_and_rejoin(*node));
            let text = format!(
                "{compared}, and server {node} is not one of the majority. It takes no part from here on. {next}"
            );
            if *node == self.me {
                self.refuse_itself(text).await;
            } else if self.seen().withdrawn.insert(*node, text.clone()).is_none() {
                tracing::error!("{text}");
            }
        }
    }

    async fn refuse_itself(&self, text: String) {
        if self.refusal().is_some() {
            return;
        }
        tracing::error!("{text}");
        self.seen().content.refusal = Some(text.clone());
        // The others hear of it.
        self.is_new.notify_one();
        if let Err(error) = self.change(|content| content.refusal = Some(text)).await {
            tracing::warn!(%error, "the refusal is not written down");
        }
    }

    /// Another server has said whether it takes part.
    fn hear_refusal(&self, from: NodeId, refusal: String) {
        let mut seen = self.seen();
        if refusal.is_empty() {
            seen.withdrawn.remove(&from);
        } else if seen.withdrawn.insert(from, refusal.clone()).is_none() {
            tracing::error!("server {from} takes no part: {refusal}");
        }
    }

    /// Takes over what another server knows of third ones, durably.
    pub(crate) async fn learn(&self, others: &BTreeMap<u64, KnownStart>) -> Result<(), StartsError> {
        let me = self.me.0;
        self.change(|content| {
            for (node, known) in others.iter().filter(|(node, _)| **node != me) {
                let is_newer = |found: &KnownStart| known.start.number > found.start.number;
                match content.others.get_mut(node) {
                    Some(found) if found.start == known.start => found.has = found.has.max(known.has),
                    Some(found) if is_newer(found) => *found = *known,
                    Some(_) => {}
                    None => drop(content.others.insert(*node, *known)),
                }
            }
        })
        .await
    }

    /// Another server has written down this start.
    async fn is_told(&self) -> Result<(), StartsError> {
        if self.refusal().is_some() || self.seen().content.is_told {
            return Ok(());
        }
        self.change(|content| content.is_told = true).await
    }

    /// Forgets servers that are no members, and writes down what is new.
    async fn keep(&self, is_member: impl Fn(u64) -> bool) -> Result<(), StartsError> {
        {
            let mut seen = self.seen();
            seen.refused.retain(|node, _| is_member(node.0));
            seen.withdrawn.retain(|node, _| is_member(node.0));
        }
        self.room.keep(|node| is_member(node.0));
        self.change(|content| content.others.retain(|node, _| is_member(*node))).await
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        // Each change is one operation on a map or a field.
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a server is known by this very start; an error if it has forgotten something.
    fn is_known(&self, peer: NodeId, shown: &Shown) -> Result<bool, Unmet> {
        let mut seen = self.seen();
        let Some(known) = seen.content.others.get_mut(&peer.0) else { return Ok(false) };
        if shown.forgets(known) {
            let known = *known;
            let text = format!(
                "server {peer} runs from an old copy of its data directory, or twice: it shows start {} with entry {}, but {} with \
                 entry {} was here. It has forgotten what it acknowledged, and is refused: {}",
                shown.start.number,
                shown.began_at,
                beside(known.start, shown.start),
                known.has,
                rejoin(peer)
            );
            if seen.refused.insert(peer, text.clone()).is_none() {
                tracing::error!("{text}");
            }
            return Err(Unmet::CopyThere { text, known });
        }
        let is_same = known.start == shown.start;
        if is_same {
            known.has = known.has.max(shown.has);
            seen.refused.remove(&peer);
        }
        Ok(is_same)
    }

    async fn change(&self, change: impl FnOnce(&mut v1::Starts)) -> Result<(), StartsError> {
        let mut written = self.written.lock().await;
        let mut content = self.seen().content.clone();
        change(&mut content);
        if content != *written {
            let (files, new) = (self.files.clone(), content.clone());
            on_worker(&*self.workers, move || write(&*files, &new)).await?;
            *written = content.clone();
        }
        let mut seen = self.seen();
        // It may have been refused meanwhile.
        content.refusal = content.refusal.or(seen.content.refusal.take());
        // And servers have acknowledged more.
        for (node, known) in &mut content.others {
            if let Some(meanwhile) = seen.content.others.get(node).filter(|meanwhile| meanwhile.start == known.start) {
                known.has = known.has.max(meanwhile.has);
            }
        }
        seen.content = content;
        Ok(())
    }
}

/// What shows on each server what it alone has.
const COMPARED: &str = "`carrack acl token list --stale` and `carrack issuance export --stale`";

/// What an operator does with a server that may be the only one that is right: the others may have forgotten a deletion.
fn compare_and_rejoin(node: NodeId) -> String {
    format!(
        "Keep its data directory: it may have what the others have forgotten, such as a deletion. Compare {COMPARED} of both sides \
         (docs/operations/recovery.md), and do again on the others what server {node} alone has. To go on with the others then, {}",
        rejoin(node)
    )
}

/// A start beside another one, which may have the same number.
fn beside(start: ServerStart, other: ServerStart) -> String {
    let another = if start.number == other.number { "another " } else { "" };
    format!("{another}start {}", start.number)
}

/// Writes down a start, unless the server is known by a later one.
fn note(content: &mut v1::Starts, node: u64, shown: &Shown) {
    let known = content.others.get(&node);
    if known.is_none_or(|known| !shown.forgets(known)) {
        let has = known.map_or(0, |known| known.has).max(shown.has);
        content.others.insert(node, KnownStart { start: shown.start, has });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_starts_with_one_number_are_told_apart() {
        let start = |number, id| ServerStart { number, id };
        assert_eq!(beside(start(2, 7), start(2, 8)), "another start 2");
        assert_eq!(beside(start(3, 7), start(2, 8)), "start 3");
    }
}
