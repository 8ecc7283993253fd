//! Selects the time series of `carrack_catalog_service_instances`, whose number is bounded.

use std::collections::BTreeMap;

use carrack_authority::spiffe::Name;
use carrack_base::telemetry::metrics::ServiceHealthCounts;
use carrack_client::catalog::ServiceSummary;

/// The maximum number of services with their own label. Each has four time series.
const SERVICES_MAX: usize = 1_000;
/// The label of all further services. It is not a valid service name.
const OTHER_SERVICES: &str = "(other)";

/// Namespaces take turns, so that one with many services cannot displace the services of another.
pub(super) fn count_by_label(summaries: &BTreeMap<&Name, ServiceSummary>) -> ServiceHealthCounts {
    let mut namespace_sizes = BTreeMap::<&str, usize>::new();
    let mut ranked = Vec::new();
    for (service, summary) in summaries {
        let rank = namespace_sizes.entry(service.namespace()).or_default();
        ranked.push((*rank, summary));
        *rank += 1;
    }
    ranked.sort_by_key(|(rank, _)| *rank);

    let mut counts = ServiceHealthCounts::new();
    for (position, (_, summary)) in ranked.into_iter().enumerate() {
        let label = if position < SERVICES_MAX { &summary.service } else { OTHER_SERVICES };
        let ServiceSummary { passing, warning, unconfirmed, critical, .. } = *summary;

        for (health, count) in
            [("passing", passing), ("warning", warning), ("unconfirmed", unconfirmed), ("critical", critical)]
        {
            *counts.entry((label.to_owned(), health)).or_default() += count;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_namespace_overflows_without_displacing_a_small_one() {
        let texts = (0..SERVICES_MAX + 4).map(|number| format!("large/s{number}")).chain(["small/web".into()]);
        let names = Vec::from_iter(texts.map(|text| Name::parse_service("service", &text).unwrap()));
        let summarize = |name: &Name| ServiceSummary { service: name.to_string(), critical: 2, ..Default::default() };

        let counts = count_by_label(&names.iter().map(|name| (name, summarize(name))).collect());

        assert_eq!(counts.len(), 4 * (SERVICES_MAX + 1));
        assert_eq!(counts[&("small/web".into(), "critical")], 2);
        assert_eq!(counts[&(OTHER_SERVICES.into(), "critical")], 10);
    }
}
