//! The roles and problems that the datacenters of a composed run report in `carrack status`.

use std::fmt;

use carrack_client::status::{ProblemEntry, StatusResponse};

use crate::world::datacenter_name;

/// The status of one datacenter's leader.
pub(crate) struct DatacenterStatus {
    pub(crate) datacenter: usize,
    pub(crate) response: StatusResponse,
}

impl DatacenterStatus {
    pub(crate) fn problem(&self, code: &str) -> Option<&ProblemEntry> {
        self.response.problem_details.iter().find(|problem| problem.code == code)
    }

    pub(crate) fn reports(&self, code: &str) -> bool {
        self.problem(code).is_some()
    }

    pub(crate) fn reports_any(&self, codes: &[&str]) -> bool {
        codes.iter().any(|code| self.reports(code))
    }

    /// Returns whether a problem with this code names another datacenter.
    pub(crate) fn reports_about(&self, code: &str, other: usize) -> bool {
        let name = format!("`{}`", datacenter_name(other));
        self.response.problem_details.iter().any(|problem| problem.code == code && problem.message.contains(&name))
    }

    pub(crate) const fn is_secondary(&self) -> bool {
        self.response.secondary.is_some()
    }

    /// Returns whether the datacenter is a primary that is not fenced.
    pub(crate) fn is_primary(&self) -> bool {
        !self.is_secondary() && !self.reports("primary_superseded")
    }

    pub(crate) fn follows(&self, primary: usize) -> bool {
        self.response.secondary.as_ref().is_some_and(|secondary| secondary.primary == datacenter_name(primary))
    }
}

impl fmt::Display for DatacenterStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = datacenter_name(self.datacenter);
        let codes: Vec<_> = self.response.problem_details.iter().map(|problem| problem.code.as_str()).collect();

        match &self.response.secondary {
            Some(secondary) => write!(f, "{name} follows {} [{}]", secondary.primary, codes.join(" ")),
            None => write!(f, "{name} is a primary [{}]", codes.join(" ")),
        }
    }
}

/// Returns the datacenters that are primaries and are not fenced.
pub(crate) fn primaries(statuses: &[DatacenterStatus]) -> Vec<usize> {
    statuses.iter().filter(|status| status.is_primary()).map(|status| status.datacenter).collect()
}

/// Lists each datacenter's role and problem codes.
pub(crate) fn describe(statuses: &[DatacenterStatus]) -> String {
    let descriptions: Vec<_> = statuses.iter().map(ToString::to_string).collect();
    descriptions.join(", ")
}
