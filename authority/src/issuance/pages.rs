//! Stores issuance records in pages of consecutive sequence numbers. The issuer and expiry indexes point to pages
//! rather than records, so one entry covers every matching record in a page.

use std::sync::Arc;

use imbl::OrdMap;

use super::record::IssuanceRecord;
use crate::time::Timestamp;

/// The number of consecutive sequence numbers per page. Changing a page that a snapshot still holds copies it, which
/// costs at most 8 KiB.
const PAGE_RECORDS: u64 = 32;

/// The issuance records, in ascending order of sequence number. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    pages: OrdMap<u64, Arc<Page>>,
    count: usize,
}

/// Up to [`PAGE_RECORDS`] records in ascending order of sequence number. A stored page is never empty.
#[derive(Clone, Debug, Default)]
struct Page(Vec<IssuanceRecord>);

/// Returns the number of the page that holds `sequence`.
pub(super) const fn page_of(sequence: u64) -> u64 {
    sequence / PAGE_RECORDS
}

impl Pages {
    /// Appends a record.
    pub(super) fn push(&mut self, record: IssuanceRecord) {
        let number = page_of(record.sequence);
        self.count += 1;

        if let Some(page) = self.pages.get_mut(&number) {
            Arc::make_mut(page).push(record);
            return;
        }

        self.shrink_last();
        let mut page = Page::default();
        page.push(record);
        self.pages.insert(number, Arc::new(page));
    }

    /// Releases the spare capacity of the last page, which will receive no more records.
    fn shrink_last(&mut self) {
        let last = self.pages.get_max().filter(|(_, page)| page.0.len() < page.0.capacity());
        if let Some(number) = last.map(|(number, _)| *number)
            && let Some(page) = self.pages.get_mut(&number)
        {
            Arc::make_mut(page).0.shrink_to_fit();
        }
    }

    pub(super) fn remove(&mut self, sequence: u64) -> Option<IssuanceRecord> {
        let number = page_of(sequence);
        let page = self.pages.get_mut(&number)?;
        let position = page.position(sequence)?;

        let records = &mut Arc::make_mut(page).0;
        let record = records.remove(position);
        if records.is_empty() {
            self.pages.remove(&number);
        } else if records.len() * 2 <= records.capacity() {
            records.shrink_to_fit();
        }

        self.count -= 1;
        Some(record)
    }

    pub(super) fn find_mut(&mut self, sequence: u64) -> Option<&mut IssuanceRecord> {
        let page = self.pages.get_mut(&page_of(sequence))?;
        let position = page.position(sequence)?;
        Arc::make_mut(page).0.get_mut(position)
    }

    pub(super) fn find(&self, sequence: u64) -> Option<&IssuanceRecord> {
        let page = self.pages.get(&page_of(sequence))?;
        page.0.get(page.position(sequence)?)
    }

    /// Returns the records in one page.
    pub(super) fn page(&self, number: u64) -> &[IssuanceRecord] {
        self.pages.get(&number).map(|page| page.0.as_slice()).unwrap_or_default()
    }

    /// Returns the earliest expiry time in one page.
    pub(super) fn earliest_expiry(&self, number: u64) -> Option<Timestamp> {
        self.page(number).iter().map(|record| record.issuance.not_after).min()
    }

    /// Returns the records after `sequence`, in order.
    pub(super) fn after(&self, sequence: u64) -> impl Iterator<Item = &IssuanceRecord> {
        let pages = self.pages.range(page_of(sequence)..);
        pages.flat_map(|(_, page)| &page.0).skip_while(move |record| record.sequence <= sequence)
    }

    /// Returns the records before `sequence`, newest first.
    pub(super) fn before(&self, sequence: u64) -> impl Iterator<Item = &IssuanceRecord> {
        let pages = self.pages.range(..=page_of(sequence)).rev();
        pages.flat_map(|(_, page)| page.0.iter().rev()).skip_while(move |record| record.sequence >= sequence)
    }

    /// Returns the record with the highest sequence number.
    pub(super) fn last(&self) -> Option<&IssuanceRecord> {
        self.pages.get_max().and_then(|(_, page)| page.0.last())
    }

    pub(super) const fn count(&self) -> usize {
        self.count
    }
}

impl Page {
    fn push(&mut self, record: IssuanceRecord) {
        let free = PAGE_RECORDS.saturating_sub(self.0.len() as u64);
        self.0.reserve_exact(usize::try_from(free).expect("the page size fits in usize"));
        self.0.push(record);
    }

    fn position(&self, sequence: u64) -> Option<usize> {
        // Most pages have no gaps, and each step of a search would be a cache miss.
        let without_gaps = (sequence % PAGE_RECORDS) as usize;
        if self.0.get(without_gaps).is_some_and(|record| record.sequence == sequence) {
            return Some(without_gaps);
        }

        self.0.binary_search_by_key(&sequence, |record| record.sequence).ok()
    }
}
