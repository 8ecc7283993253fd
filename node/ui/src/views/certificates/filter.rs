//! Translates the text in the form's fields into the exact filters that the API takes.

use axum::http::StatusCode;
use carrack_authority::spiffe::{Name, SpiffeId};
use carrack_client::{ca::LeavesResponse, endpoints::LIST_LEAVES};
use serde::Serialize;

use crate::{
    api::{Failure, Query},
    views::{
        PAGE_ROWS,
        search::{
            certificates::{confirms, id_filters},
            services,
            term::{SearchTerm, SerialTerm, unquote},
        },
        services::Scope,
    },
    visit::Visit,
};

/// The number of services that the page offers for an ambiguous name.
const CANDIDATES_MAX: usize = 20;

#[derive(Default, Serialize)]
pub(super) struct FilterResult {
    found: LeavesResponse,
    /// The services that an inexact name matches. If there is exactly one, `found` has its certificates.
    candidates: Vec<String>,
    candidate_count: usize,
}

pub(super) struct CertificateFilter<'a> {
    visit: &'a Visit<'a>,
    service: SearchTerm,
    /// Empty for the local datacenter.
    pub(super) datacenter: &'a str,
}

impl<'a> CertificateFilter<'a> {
    /// A pasted SPIFFE ID also selects its datacenter, if that is one of `datacenters`.
    pub(super) fn new(visit: &'a Visit<'a>, datacenters: &'a [String]) -> Self {
        let service = SearchTerm::parse(visit.field("service"));
        let identified = service.spiffe_id.as_ref().and_then(SpiffeId::datacenter).map(Name::as_str);
        let known = datacenters.iter().map(String::as_str).find(|name| Some(*name) == identified);

        Self { visit, datacenter: known.unwrap_or(visit.field("dc")), service }
    }

    pub(super) async fn search(&self) -> Result<FilterResult, Failure> {
        let literal = ("service", self.service.text.clone());
        for (parameter, value) in [literal].into_iter().chain(id_filters(&self.service)) {
            let mut found = self.list(&[(parameter, &value)]).await?;
            found.leaves.retain(|leaf| confirms(&self.service, parameter, leaf));

            if !found.leaves.is_empty() {
                return Ok(FilterResult { found, ..FilterResult::default() });
            }
        }

        if self.service.text.is_empty() || self.service.spiffe_id.is_some() {
            return Ok(FilterResult::default());
        }
        self.search_inexact_name().await
    }

    async fn search_inexact_name(&self) -> Result<FilterResult, Failure> {
        let matches = services::find(self.visit, Scope::Datacenter, &self.service).await?;
        let mut candidates = Vec::from_iter(matches.iter().map(|found| found.service.to_string()));

        // A service without certificates must not be replaced by another one with a similar name.
        let literal = Name::parse_service("service", &self.service.text).ok();
        if matches.iter().any(|found| Some(&found.service) == literal.as_ref()) {
            return Ok(FilterResult::default());
        }

        let differs_only_in_case = |name: &String| name.eq_ignore_ascii_case(&self.service.text);
        if candidates.iter().any(differs_only_in_case) {
            candidates.retain(differs_only_in_case);
        }

        let found = match candidates.as_slice() {
            [only] => self.list(&[("service", only)]).await?,
            _ => LeavesResponse::default(),
        };
        let candidate_count = candidates.len();
        candidates.truncate(CANDIDATES_MAX);
        Ok(FilterResult { found, candidates, candidate_count })
    }

    /// Lists the certificates that match `condition` and the form's other fields.
    async fn list(&self, condition: &Query<'_>) -> Result<LeavesResponse, Failure> {
        let visit = self.visit;
        let limit = PAGE_ROWS.to_string();
        let fields = ["node", "root", "usage", "before"].map(|name| (name, unquote(visit.field(name))));
        let query = [condition, &fields, &[("dc", self.datacenter), ("limit", &limit)]].concat();

        let pasted = unquote(visit.field("serial"));
        if pasted.is_empty() {
            return visit.api.get(&LIST_LEAVES, &query).await;
        }

        for (parameter, value) in SerialTerm::parse(pasted).ok_or_else(invalid_serial)?.leaf_filters() {
            let found = visit.api.get(&LIST_LEAVES, &[&query[..], &[(parameter, &value)]].concat()).await?;
            if !found.leaves.is_empty() {
                return Ok(found);
            }
        }
        Ok(LeavesResponse::default())
    }
}

fn invalid_serial() -> Failure {
    Failure::new(
        StatusCode::BAD_REQUEST,
        "the serial number is invalid: enter up to 40 hexadecimal digits, or paste the output of \
         `openssl x509 -noout -serial`",
    )
}
