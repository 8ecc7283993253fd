//! The steps that all reads of the catalog share: blocking, pacing, filtering and the response's headers.

use std::{marker::PhantomData, time::Duration};

use carrack_authority::WatchKey;
use carrack_http::{
    error::HttpError,
    response::{Freshness, Reply, ResponseBuilder, to_json},
};
use carrack_server::service::catalog::CatalogReader;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::{budget::ReadPermit, selection};
use crate::http::request::context::{RequestContext, StateView};

/// The minimum duration of a blocking query, unless its wait time is shorter. It combines the changes of a busy service
/// into one response, and does not delay a query that has already waited this long.
const BLOCKING_DURATION_MIN: Duration = Duration::from_millis(500);
/// Maximum size of a list response. Each check repeats its instance's tags, so a list can exceed the catalog's size.
const LIST_BYTES_MAX: usize = 64 << 20;

/// A read that has finished blocking, and may build its response.
pub(crate) struct CatalogRead<'a> {
    request: &'a RequestContext,
    permit: ReadPermit<'a>,
    index: u64,
    freshness: Freshness,
}

impl<'a> CatalogRead<'a> {
    /// Runs a possibly blocking query on `key`, and waits for the read budget. Also returns the state to respond from.
    pub(crate) async fn start(request: &'a RequestContext, key: WatchKey) -> Result<(Self, StateView), HttpError> {
        let started_at = Instant::now();
        selection::refuse_unsupported(request)?;
        request.catch_up().await?;

        let (view, _) = request.watched(key).await?;
        let accessor = view.token()?.accessor;
        let namespace = view.state().access().namespace_of(view.token()?);
        let freshness = view.freshness;
        drop(view);

        if request.parameters.index > 0 {
            sleep_until(started_at + BLOCKING_DURATION_MIN.min(request.parameters.wait_time())).await;
        }
        let permit = request.api_state.catalog_reads.acquire(namespace.as_str(), accessor).await?;

        // The catalog and the caller's permissions may have changed during those waits.
        let view = request.local_view()?;
        let index = view.state().modified(&key).0;
        Ok((Self { request, permit, index, freshness }, view))
    }

    /// Lets other work run if this read has used up its time slice. Call it for each row.
    pub(crate) async fn pace(&mut self) {
        self.permit.pace().await;
    }

    /// Responds with a body to which the handler has already applied `?filter=`.
    pub(crate) fn respond<T: Serialize>(self, body: &T, reader: &CatalogReader<'_>) -> Reply<T> {
        self.add_headers(ResponseBuilder::json(body, self.request.parameters.is_pretty)?, reader)
    }

    fn add_headers<T>(&self, response: ResponseBuilder<T>, reader: &CatalogReader<'_>) -> Reply<T> {
        let response = response.with_index(self.index).with_freshness(self.freshness);
        let response = response.with_omissions(reader.omissions()).with_warnings(&self.request.query_warnings())?;

        // Agents do not cache these responses.
        let allows_cache = self.request.parameters.texts("cached").next().is_some();
        Ok(if allows_cache { response.with_cache(None) } else { response })
    }
}

/// A JSON list that is filtered and encoded row by row, so that a long list does not block a runtime thread.
pub(super) struct ListResponse<'a, T> {
    read: CatalogRead<'a>,
    json: Vec<u8>,
    rows: PhantomData<T>,
}

impl<'a, T: Serialize> ListResponse<'a, T> {
    pub(super) fn new(read: CatalogRead<'a>) -> Self {
        Self { read, json: vec![b'['], rows: PhantomData }
    }

    /// Appends the rows that match `?filter=`.
    pub(super) async fn extend(&mut self, rows: impl IntoIterator<Item = T>) -> Result<(), HttpError> {
        for row in rows {
            if self.read.request.parameters.matches_filter(&row)? {
                self.push(&row)?;
            }
        }

        self.read.pace().await;
        Ok(())
    }

    fn push(&mut self, row: &T) -> Result<(), HttpError> {
        // Encoding the row inside a list gives it the right indentation for `?pretty`.
        let list = to_json(&[row], self.read.request.parameters.is_pretty)?;
        let list = list.trim_ascii_end();
        let element = list[1..list.len() - 1].trim_ascii_end();

        if self.json.len() + element.len() > LIST_BYTES_MAX {
            return Err(HttpError::BadRequest(format!(
                "the response would exceed {} MiB; select fewer entries with the `filter` parameter",
                LIST_BYTES_MAX >> 20
            )));
        }

        if self.has_rows() {
            self.json.push(b',');
        }
        self.json.extend_from_slice(element);
        Ok(())
    }

    const fn has_rows(&self) -> bool {
        self.json.len() > 1
    }

    pub(super) fn finish(mut self, reader: &CatalogReader<'_>) -> Reply<Vec<T>> {
        let end = match (self.read.request.parameters.is_pretty, self.has_rows()) {
            (true, true) => "\n]\n",
            (true, false) => "]\n",
            (false, _) => "]",
        };

        self.json.extend_from_slice(end.as_bytes());
        self.read.add_headers(ResponseBuilder::new("application/json", self.json), reader)
    }
}
