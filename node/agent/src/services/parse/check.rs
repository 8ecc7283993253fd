//! Validates the definitions of checks.

use std::time::Duration;

use carrack_authority::catalog::{CHECKS_PER_INSTANCE_MAX, CheckStatus, Definition};
use carrack_base::{
    config::{HostPort, duration},
    http_probe::{HttpProbe, HttpProbeError},
};

use super::{check_size, require};
use crate::services::{
    ServiceError,
    record::{CheckMethod, CheckRecord, MAINTENANCE_PREFIX, Probe},
    request::CheckRequest,
};

pub(crate) const NOTES_BYTES_MAX: usize = 1024;
/// A check's output is truncated to this size, as in Consul.
pub(crate) const OUTPUT_BYTES_MAX: usize = 4 * 1024;
const URL_BYTES_MAX: usize = 2 * 1024;
const HEADER_BYTES_MAX: usize = 2 * 1024;
const HEADERS_MAX: usize = 32;

/// Minimum `Interval` and `TTL`.
const PERIOD_MIN: Duration = Duration::from_secs(1);
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Consul raises a shorter `DeregisterCriticalServiceAfter` to this value, and services that start slowly rely on that.
const DEREGISTER_AFTER_MIN: Duration = Duration::from_secs(60);
/// The ID of the check that the catalog adds to every node.
const NODE_CHECK_ID: &str = "serfHealth";

/// Parses the checks in an instance's definition. `parent_id` is the ID of a sidecar's service.
pub(super) fn parse_checks(
    requests: impl Iterator<Item = CheckRequest>,
    instance: &Definition,
    parent_id: Option<&str>,
) -> Result<Vec<CheckRecord>, ServiceError> {
    let requests: Vec<_> = requests.filter(|request| !is_empty(request)).collect();
    let count = requests.len();
    let limit = format!("an instance can have at most {CHECKS_PER_INSTANCE_MAX} checks");
    require(count <= CHECKS_PER_INSTANCE_MAX, "Checks", &limit)?;

    let checks = requests.into_iter().zip(1..).map(|(mut request, number)| {
        let suffix = if count == 1 { String::new() } else { format!(":{number}") };
        let name = request.name.take().unwrap_or_else(|| format!("Service '{}' check", instance.service.local()));
        parse_check(request, format!("service:{}{suffix}", instance.id), name, parent_id)
    });
    checks.collect()
}

/// Parses a check that is added to an existing instance.
pub(in crate::services) fn parse_separate_check(mut request: CheckRequest) -> Result<CheckRecord, ServiceError> {
    let name = request.name.take().ok_or_else(|| ServiceError::invalid("Name", "a check needs a name"))?;
    Ok(CheckRecord { is_separate: true, ..parse_check(request, name.clone(), name, None)? })
}

pub(crate) fn parse_status(text: &str) -> Result<CheckStatus, ServiceError> {
    let statuses = [CheckStatus::Passing, CheckStatus::Warning, CheckStatus::Critical];
    let status = statuses.into_iter().find(|status| status.as_str() == text);
    status.ok_or_else(|| ServiceError::invalid("Status", "use passing, warning or critical"))
}

/// Consul's CLI sends an empty object for an absent check.
fn is_empty(request: &CheckRequest) -> bool {
    let CheckRequest { id, check_id, name, status, tcp, http, alias_service, .. } = request;
    let durations = [&request.ttl, &request.interval, &request.timeout, &request.deregister_critical_service_after];

    [id, check_id, name, status, tcp, http, alias_service].iter().all(|text| text.is_none())
        && durations.iter().all(|duration| duration.non_zero().is_none())
}

fn parse_check(
    request: CheckRequest,
    default_id: String,
    name: String,
    parent_id: Option<&str>,
) -> Result<CheckRecord, ServiceError> {
    require_defaults(&request)?;
    check_size("Notes", request.notes.len(), NOTES_BYTES_MAX)?;
    let method = parse_method(&request, parent_id)?;

    let id = request.id.or(request.check_id).unwrap_or(default_id);
    require(id != NODE_CHECK_ID && !id.starts_with(MAINTENANCE_PREFIX), "CheckID", "this ID is reserved")?;

    let deregister_after = request.deregister_critical_service_after.non_zero();
    let is_applicable = deregister_after.is_none() || method != CheckMethod::Alias;
    require(is_applicable, "DeregisterCriticalServiceAfter", "set it on a check of the aliased service")?;

    Ok(CheckRecord {
        notes: request.notes,
        deregister_after: deregister_after.map(|delay| delay.max(DEREGISTER_AFTER_MIN)),
        status: request.status.as_deref().map_or(Ok(CheckStatus::Critical), parse_status)?,
        ..CheckRecord::new(id, name, method)
    })
}

/// Refuses the options of which carrack supports only the default value.
fn require_defaults(request: &CheckRequest) -> Result<(), ServiceError> {
    for (field, count) in [
        ("SuccessBeforePassing", request.success_before_passing),
        ("FailuresBeforeWarning", request.failures_before_warning),
        ("FailuresBeforeCritical", request.failures_before_critical),
    ] {
        require(count <= 1, field, "carrack applies every result immediately; remove the field")?;
    }

    let is_default_size = matches!(request.output_max_size, 0 | OUTPUT_BYTES_MAX);
    require(is_default_size, "OutputMaxSize", &format!("carrack supports only {OUTPUT_BYTES_MAX}"))?;

    let is_get = request.method.as_ref().is_none_or(|method| method.eq_ignore_ascii_case("GET"));
    require(is_get, "Method", "carrack supports only GET")
}

fn parse_method(request: &CheckRequest, parent_id: Option<&str>) -> Result<CheckMethod, ServiceError> {
    match (request.ttl.non_zero(), &request.tcp, &request.http, &request.alias_service) {
        (Some(ttl), None, None, None) => {
            require(request.interval.non_zero().is_none(), "Interval", "a TTL check has no interval")?;
            check_period("TTL", ttl)?;
            Ok(CheckMethod::Ttl(ttl))
        }
        (None, Some(address), None, None) => with_schedule(parse_tcp(address)?, request),
        (None, None, Some(url), None) => with_schedule(parse_http(url, request)?, request),
        (None, None, None, Some(id)) => {
            require(parent_id == Some(id), "AliasService", "only a SidecarService can alias the ID of its service")?;
            Ok(CheckMethod::Alias)
        }
        _ => Err(ServiceError::invalid("Check", "set exactly one of TTL, TCP and HTTP")),
    }
}

fn parse_tcp(address: &str) -> Result<Probe, ServiceError> {
    let HostPort { host, port } = address.parse().map_err(|error| ServiceError::invalid("TCP", error))?;
    require(port > 0, "TCP", "port 0 is not a valid port")?;
    Ok(Probe::Tcp { host, port })
}

fn parse_http(url: &str, request: &CheckRequest) -> Result<Probe, ServiceError> {
    let pairs = request.header.iter().flat_map(|(name, values)| values.iter().map(move |value| (name, value)));
    require(pairs.clone().count() <= HEADERS_MAX, "Header", &format!("at most {HEADERS_MAX} headers are allowed"))?;
    check_size("Header", pairs.clone().map(|(name, value)| name.len() + value.len()).sum(), HEADER_BYTES_MAX)?;
    check_size("HTTP", url.len(), URL_BYTES_MAX)?;

    let headers: Vec<_> = pairs.map(|(name, value)| (name.clone(), value.clone())).collect();
    match HttpProbe::new(url, &headers, request.tls_skip_verify) {
        Ok(_) => Ok(Probe::Http { url: url.into(), headers, skips_verification: request.tls_skip_verify }),
        Err(error @ HttpProbeError::Header) => Err(ServiceError::invalid("Header", error)),
        Err(error) => Err(ServiceError::invalid("HTTP", error)),
    }
}

fn with_schedule(probe: Probe, request: &CheckRequest) -> Result<CheckMethod, ServiceError> {
    let interval = request.interval.get().unwrap_or_default();
    check_period("Interval", interval)?;

    let timeout = request.timeout.non_zero().unwrap_or(TIMEOUT_DEFAULT);
    require(timeout <= TIMEOUT_MAX, "Timeout", &format!("set it to at most {}", duration::format(TIMEOUT_MAX)))?;

    Ok(CheckMethod::Probe { probe, interval, timeout })
}

fn check_period(field: &'static str, period: Duration) -> Result<(), ServiceError> {
    let minimum = duration::format(PERIOD_MIN);
    let reason = format!(r#"set it to at least {minimum}, as in "30s"; a number without a unit is in nanoseconds"#);
    require(period >= PERIOD_MIN, field, &reason)
}
