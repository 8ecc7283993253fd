//! Parses probe targets of the form `SERVICE@AGENT_URL`.

use std::fmt;

use carrack_authority::spiffe::Name;
use carrack_cli::{client::connection::normalize_address, error::CliError, namespace::ServiceArg};

/// Maximum number of workloads. Every workload connects to every other, and this limit keeps a round under two seconds.
pub const WORKLOADS_MAX: usize = 16;
/// The usage hint for a malformed target.
const USAGE_HINT: &str = "use SERVICE@AGENT_URL, for example web@http://127.0.0.1:8500";

/// A service to probe, and the agent that supplies its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    service: ServiceArg,
    agent: String,
}

impl Target {
    /// Creates a target from a service and the address of its agent's HTTP API.
    pub fn new(service: Name, agent: String) -> Self {
        Self { service: service.into(), agent }
    }

    /// Parses one `SERVICE@AGENT_URL`.
    pub fn parse(text: &str) -> Result<Self, CliError> {
        let (service, agent) = text
            .split_once('@')
            .ok_or_else(|| CliError::usage(format!("the probe target `{text}` has no agent address"), USAGE_HINT))?;
        let service = service.parse::<ServiceArg>().map_err(|error| CliError::usage(error.to_string(), USAGE_HINT))?;
        Ok(Self { service, agent: normalize_address(agent, false)? })
    }

    /// Parses a list of targets, skipping empty entries. The result must be empty or have at least two targets.
    pub fn parse_all<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Vec<Self>, CliError> {
        let texts = texts.into_iter().map(str::trim).filter(|text| !text.is_empty());
        let targets: Vec<Self> = texts.map(Self::parse).collect::<Result<_, _>>()?;

        match targets.len() {
            1 => Err(CliError::usage(
                format!("probing needs at least two workloads, but only {} was given", targets[0]),
                "pass --probe a second time, or list two comma-separated workloads in CARRACK_PROBE",
            )),
            count if count > WORKLOADS_MAX => Err(CliError::usage(
                format!("too many probe targets: {count} were given, but the limit is {WORKLOADS_MAX}"),
                "remove some probe targets; one per datacenter is usually enough",
            )),
            _ => Ok(targets),
        }
    }

    pub const fn service(&self) -> &ServiceArg {
        &self.service
    }

    /// Returns whether a certificate for `service` belongs to this workload. A bare name matches any namespace, because
    /// the agent chooses it.
    pub fn matches(&self, service: &Name) -> bool {
        service.local() == self.service.unresolved().local()
            && self.service.namespace().is_none_or(|namespace| namespace == service.namespace())
    }

    /// Returns the address of the agent's HTTP API.
    pub fn agent(&self) -> &str {
        &self.agent
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.service, self.agent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_parsed_as_a_service_and_an_agent_address() {
        for (text, expected) in [
            ("web@http://127.0.0.1:8550", "web@http://127.0.0.1:8550"),
            ("web@localhost:8550/", "web@http://localhost:8550"),
            ("api@https://10.0.0.1:8501", "api@https://10.0.0.1:8501"),
        ] {
            assert_eq!(Target::parse(text).expect("the target is valid").to_string(), expected);
        }

        for (text, expected) in [
            ("web", "has no agent address"),
            ("@http://127.0.0.1:8550", "service"),
            ("we b@http://127.0.0.1:8550", "service"),
            ("web@", "is not a valid host and port"),
            ("web@http://10.0.0.1:8500", "would send the token in clear"),
            ("web@ftp://127.0.0.1", "has the unsupported scheme `ftp`"),
        ] {
            let error = Target::parse(text).expect_err("the target should be rejected");
            assert!(error.exit_code() == 2 && error.to_string().contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn target_count_must_be_zero_or_between_two_and_the_limit() {
        let count = |texts: &[&str]| Target::parse_all(texts.iter().copied()).map(|targets| targets.len()).ok();
        assert_eq!(count(&[]), Some(0));
        assert_eq!(count(&["", " "]), Some(0));
        assert_eq!(count(&["web@localhost:1"]), None);
        assert_eq!(count(&["web@localhost:1", " api@localhost:2", ""]), Some(2));
        assert_eq!(count(&["web@localhost:1"; WORKLOADS_MAX]), Some(WORKLOADS_MAX));
        assert_eq!(count(&["web@localhost:1"; WORKLOADS_MAX + 1]), None);
    }
}
