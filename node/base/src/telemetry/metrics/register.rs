//! The metric registry. A Prometheus registry exports a metric only once it has a value, so test builds also record
//! every registered metric for the manual's metrics reference.

use prometheus_client::registry::{Metric, Registry};

/// A Prometheus registry that adds the prefix `carrack` to each metric name.
pub(super) struct MetricRegistry {
    registry: Registry,
    #[cfg(test)]
    described: Vec<MetricDescription>,
}

/// The description of a metric in the manual.
#[cfg(test)]
pub(super) struct MetricDescription {
    /// The metric name, without a type suffix such as `_total`.
    pub(super) name: String,
    /// `counter`, `gauge`, `histogram` or `info`.
    pub(super) kind: String,
    pub(super) help: String,
}

impl Default for MetricRegistry {
    fn default() -> Self {
        Self {
            registry: Registry::with_prefix("carrack"),
            #[cfg(test)]
            described: Vec::new(),
        }
    }
}

impl MetricRegistry {
    pub(super) fn register(&mut self, name: &str, help: &str, metric: impl Metric) {
        #[cfg(test)]
        self.described.push(MetricDescription {
            name: format!("carrack_{name}"),
            kind: metric.metric_type().as_str().into(),
            help: help.into(),
        });
        self.registry.register(name, help, metric);
    }

    pub(super) fn registry(&self) -> &Registry {
        &self.registry
    }

    #[cfg(test)]
    pub(super) fn described(&self) -> &[MetricDescription] {
        &self.described
    }
}
