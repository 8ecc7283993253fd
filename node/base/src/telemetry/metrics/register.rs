//! Where the metrics of one process are registered. A registry shows a metric only once it has a value; for the manual, tests have all.

use prometheus_client::registry::{Metric, Registry};

/// The registry, under the names that the manual lists.
pub(super) struct Register {
    registry: Registry,
    #[cfg(test)]
    described: Vec<Described>,
}

/// A metric as the manual describes it.
#[cfg(test)]
pub(super) struct Described {
    /// Its name, without what the format adds for its kind.
    pub(super) name: String,
    /// `counter`, `gauge`, `histogram` or `info`.
    pub(super) kind: String,
    /// What it shows.
    pub(super) help: String,
}

impl Default for Register {
    fn default() -> Self {
        Self {
            registry: Registry::with_prefix("carrack"),
            #[cfg(test)]
            described: Vec::new(),
        }
    }
}

impl Register {
    pub(super) fn register(&mut self, name: &str, help: &str, metric: impl Metric) {
        #[cfg(test)]
        self.described.push(Described {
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
    pub(super) fn described(&self) -> &[Described] {
        &self.described
    }
}
