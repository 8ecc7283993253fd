//! The changed endpoint lists and prepared queries that wait on one stream. They have their own queue, so that catalog
//! churn never delays a revocation or a token's deletion.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use super::{TopicValue, subscription::Notifier};

/// Receives the changes to the catalog subscriptions of one stream.
pub struct CatalogUpdates {
    catalog_topics: Arc<Notifier>,
    other_topics: Arc<Notifier>,
    /// The subscription that was taken last. Subscriptions take turns, so a slow stream still receives every topic.
    last_number: u32,
}

impl CatalogUpdates {
    pub(super) const fn new(catalog_topics: Arc<Notifier>, other_topics: Arc<Notifier>) -> Self {
        Self { catalog_topics, other_topics, last_number: 0 }
    }

    /// Waits until a topic has changed, and returns its encoded size. This method is cancel safe.
    pub async fn next_size(&self) -> usize {
        loop {
            let size = self.next_in(&self.catalog_topics.pending.lock()).map(|(_, value)| value.update.encoded_len());
            if let Some(size) = size {
                return size;
            }
            self.catalog_topics.notified().await;
        }
    }

    /// Takes the next value with its subscription number, unless an update of another kind must be sent first.
    pub fn take(&mut self) -> Option<(u32, Arc<TopicValue>)> {
        if !self.other_topics.pending.lock().is_empty() {
            return None;
        }

        let mut pending = self.catalog_topics.pending.lock();
        self.last_number = *self.next_in(&pending)?.0;
        pending.remove_entry(&self.last_number)
    }

    fn next_in<'a>(&self, pending: &'a BTreeMap<u32, Arc<TopicValue>>) -> Option<(&'a u32, &'a Arc<TopicValue>)> {
        pending.range((Excluded(self.last_number), Unbounded)).chain(pending).next()
    }
}

#[cfg(test)]
mod tests {
    use carrack_proto::agent::follow_response::Update;

    use super::*;

    #[test]
    fn lists_take_turns_after_all_other_topics() {
        let value = Arc::new(TopicValue::new(1, Update::Endpoints(Vec::new().into()), None));
        let mut updates = CatalogUpdates::new(Arc::default(), Arc::default());

        updates.catalog_topics.notify(2, value.clone());
        updates.other_topics.notify(3, value.clone());
        assert_eq!(updates.take(), None);

        updates.other_topics.pending.lock().clear();
        for expected in [1, 2, 1] {
            updates.catalog_topics.notify(1, value.clone());
            assert_eq!(updates.take().unwrap().0, expected);
        }
    }
}
