//! The `ReportInstances` call. It assembles an agent's pages into one report, within bounds on size and time.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    time::Duration,
};

use carrack_authority::{
    access::acl::token::secret_digest,
    catalog::{CheckOutputs, INSTANCES_PER_AGENT_MAX, is_usable_address},
    cluster::agent::Agent,
    id::{Digest, Revision},
};
use carrack_proto::{
    agent::{InstancePage, RefusedInstance, ReportHeader, ReportResult},
    convert::catalog::{decode_instance, key_from_wire, key_to_wire},
};
use carrack_server::catalog::{
    CATCH_UP_TIMEOUT, InstanceReport, ReportError, ReportOutcome, ReportedInstance, ReportingProcess, STORE_TIMEOUT,
    compare_report, record_invalid_report, store_differences,
};
use futures::{Stream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};
use tonic::{Code, Request, Response, Status, Streaming};
use uuid::Uuid;

use super::{
    AgentsService, agent_process_id, authenticate_agent, peer_address,
    pod_restrictions::{pod_of, require_single_page},
    stream::wait_for_stop,
};
use crate::grpc::REQUEST_TIMEOUT;

/// Timeout for receiving all pages of a report.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of pages in a report. The largest valid report needs about half as many.
const PAGES_MAX: usize = 80;
/// Maximum number of removed instances that a report names.
const REMOVED_MAX: usize = 2 * INSTANCES_PER_AGENT_MAX;
/// Maximum number of reports with several pages that are in memory at once.
const LONG_REPORTS_MAX: usize = 32;

const _: () =
    assert!(READ_TIMEOUT.as_secs() + CATCH_UP_TIMEOUT.as_secs() + STORE_TIMEOUT.as_secs() < REQUEST_TIMEOUT.as_secs());

impl AgentsService {
    pub(super) async fn report_instances(
        &self,
        request: Request<Streaming<InstancePage>>,
    ) -> Result<Response<ReportResult>, Status> {
        let agent = authenticate_agent(&request, &self.context)?;

        let id = if pod_of(&agent, &self.context)?.is_some() { 0 } else { agent_process_id(request.metadata()) };
        let process = ReportingProcess { id, address: peer_address(&request)?.ip() };

        let mut stopped = self.context.stopped.clone();
        tokio::select! {
            outcome = self.store_report(&agent, process, request.into_inner()) => Ok(Response::new(outcome_to_wire(&outcome?))),
            () = wait_for_stop(&mut stopped) => Err(Status::unavailable("this server is shutting down")),
        }
    }

    async fn store_report(
        &self,
        agent: &Agent,
        process: ReportingProcess,
        pages: Streaming<InstancePage>,
    ) -> Result<ReportOutcome, Status> {
        let read = timeout(READ_TIMEOUT, self.read_report(agent, pages)).await;
        let read =
            read.map_err(|_| Status::deadline_exceeded("the server did not receive the whole report in time"))?;
        let (report, permit) = read.inspect_err(|status| {
            if status.code() == Code::InvalidArgument {
                record_invalid_report(&self.context.agent_feed, agent, status.message());
            }
        })?;

        let compared = compare_report(&self.context, agent, process, report).await.map_err(error_status)?;
        drop(permit);

        store_differences(&self.context, agent, compared).await.map_err(error_status)
    }

    async fn read_report(
        &self,
        agent: &Agent,
        pages: Streaming<InstancePage>,
    ) -> Result<(InstanceReport, Option<LongReportPermit<'_>>), Status> {
        if pod_of(agent, &self.context)?.is_none() {
            self.report_reader.read(agent.public_key, pages).await
        } else {
            self.report_reader.read(agent.public_key, pages.map(|page| page.and_then(require_single_page))).await
        }
    }
}

/// Bounds the memory of the reports that are being read. A report with one page costs no more than any other request,
/// so it never waits for the longer ones.
pub(super) struct ReportReader {
    long_reports: Semaphore,
    /// The keys of the agents that hold or await a permit.
    agents: Mutex<BTreeSet<Digest>>,
}

/// An agent's only claim on the memory for long reports.
struct LongReportPermit<'a> {
    reader: &'a ReportReader,
    agent_key: Digest,
    granted: Option<SemaphorePermit<'a>>,
}

impl ReportReader {
    pub(super) fn new() -> Self {
        Self { long_reports: Semaphore::new(LONG_REPORTS_MAX), agents: Mutex::default() }
    }

    async fn read(
        &self,
        agent_key: Digest,
        mut pages: impl Stream<Item = Result<InstancePage, Status>> + Unpin,
    ) -> Result<(InstanceReport, Option<LongReportPermit<'_>>), Status> {
        let truncated = || Status::aborted("the report ended before its last page");
        let mut page = pages.try_next().await?.ok_or_else(truncated)?;
        let mut report = empty_report(page.header.take())?;
        let permit = if page.is_last { None } else { Some(self.acquire(agent_key).await?) };

        for _ in 0..PAGES_MAX {
            let is_last = page.is_last;
            add_page(&mut report, page)?;
            if is_last {
                return Ok((report, permit));
            }
            page = pages.try_next().await?.ok_or_else(truncated)?;
        }

        Err(invalid(format!("a report may have at most {PAGES_MAX} pages")))
    }

    async fn acquire(&self, agent_key: Digest) -> Result<LongReportPermit<'_>, Status> {
        if !self.agents.lock().insert(agent_key) {
            return Err(Status::resource_exhausted("the server is still reading this agent's previous report"));
        }

        let mut permit = LongReportPermit { reader: self, agent_key, granted: None };
        permit.granted.replace(self.long_reports.acquire().await.expect("the semaphore is never closed"));
        Ok(permit)
    }
}

impl Drop for LongReportPermit<'_> {
    fn drop(&mut self) {
        self.reader.agents.lock().remove(&self.agent_key);
    }
}

fn empty_report(header: Option<ReportHeader>) -> Result<InstanceReport, Status> {
    let header = header.ok_or_else(|| invalid("the first page of the report has no header"))?;
    let address = header.address.parse().ok().filter(|address| is_usable_address(*address));
    let address = address.ok_or_else(|| invalid("the node has no routable IP address; set advertise.address"))?;

    Ok(InstanceReport {
        based_on: Revision(header.based_on),
        address,
        instances: BTreeMap::new(),
        keeps_unlisted: header.keeps_unlisted,
        removed: BTreeSet::new(),
    })
}

fn add_page(report: &mut InstanceReport, page: InstancePage) -> Result<(), Status> {
    if page.header.is_some() {
        return Err(invalid("only the first page of a report may have a header"));
    }
    if report.instances.len() + page.instances.len() > INSTANCES_PER_AGENT_MAX {
        return Err(invalid(format!("an agent may register at most {INSTANCES_PER_AGENT_MAX} instances")));
    }
    if report.removed.len() + page.removed.len() > REMOVED_MAX {
        return Err(invalid(format!("a report may name at most {REMOVED_MAX} removed instances")));
    }

    for reported in page.instances {
        let instance = decode_instance(&reported.instance).map_err(invalid)?;
        let secret = Uuid::from_slice(&reported.secret).ok().map(|secret| secret_digest(&secret));
        let outputs = CheckOutputs::new(&instance, |position, _| reported.outputs.get(position));

        let key = instance.definition.key();
        let decoded = ReportedInstance { instance, secret, outputs, is_address_unusable: reported.is_address_unusable };
        if report.instances.insert(key, decoded).is_some() {
            return Err(invalid("the report has two instances with the same namespace and ID"));
        }
    }

    for key in page.removed {
        report.removed.insert(key_from_wire(&key).map_err(invalid)?);
    }
    Ok(())
}

fn outcome_to_wire(outcome: &ReportOutcome) -> ReportResult {
    let refused = outcome.refused.iter();
    let refused =
        refused.map(|(key, refusal)| RefusedInstance { key: Some(key_to_wire(key)), reason: refusal.to_string() });

    ReportResult {
        catalog_revision: outcome.node_revision.0,
        revision: outcome.as_of.0,
        is_incomplete: outcome.is_incomplete,
        refused: refused.collect(),
    }
}

fn invalid(reason: impl Display) -> Status {
    Status::invalid_argument(reason.to_string())
}

fn error_status(error: ReportError) -> Status {
    let code = match error {
        ReportError::Read(_) | ReportError::Propose(_) => Code::Unavailable,
        ReportError::Rejected(_) | ReportError::HeldByOtherProcess(_) => Code::FailedPrecondition,
        ReportError::UnexpectedOutcome => Code::Internal,
        ReportError::QueueFull => Code::ResourceExhausted,
    };
    Status::new(code, error.to_string())
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    const AGENT: Digest = Digest([1; 32]);

    fn pages(count: usize) -> Vec<InstancePage> {
        let mut pages = vec![InstancePage::default(); count];
        pages[0].header = Some(ReportHeader { address: "192.0.2.1".into(), ..ReportHeader::default() });
        pages[count - 1].is_last = true;
        pages
    }

    async fn read(reader: &ReportReader, pages: &[InstancePage]) -> Code {
        let read = reader.read(AGENT, stream::iter(pages.iter().cloned().map(Ok))).await;
        read.map_or_else(|status| status.code(), |_| Code::Ok)
    }

    #[tokio::test]
    async fn truncated_and_oversized_reports_are_refused() {
        let reader = ReportReader::new();

        assert_eq!(read(&reader, &pages(2)[..1]).await, Code::Aborted);
        assert_eq!(read(&reader, &pages(2)[1..]).await, Code::InvalidArgument);
        assert_eq!(read(&reader, &pages(PAGES_MAX + 1)).await, Code::InvalidArgument);
        assert_eq!(read(&reader, &pages(PAGES_MAX)).await, Code::Ok);
    }

    #[tokio::test]
    async fn agent_sends_one_long_report_at_a_time() {
        let reader = ReportReader::new();
        let _permit = reader.acquire(AGENT).await.unwrap();

        assert_eq!(read(&reader, &pages(2)).await, Code::ResourceExhausted);
        assert_eq!(read(&reader, &pages(1)).await, Code::Ok);
    }
}
