//! Checks the failures that a side's proxies have reported.
//!
//! An agent lists a failure until the pair works again. A pair without further traffic would keep failing after a repair,
//! so a failure also ends when the state contradicts it, or when something has changed on either side since.

use std::{num::NonZeroU16, time::Duration};

use carrack_authority::access::intention::Decider;
use carrack_base::live_traffic::{Cause, FAILURE_REFRESH_INTERVAL, Role, cause_name};
use carrack_client::diagnosis::{
    FindingStatus::{self, Failed, Note, Passed, Unknown},
    SideSummary, Step,
};
use carrack_proto::traffic::Failure;

use super::{
    Diagnoser, Side,
    authorization::{decide_port, matching_intentions},
    report::Findings,
    side::{Holder, format_age},
};

/// A failure that continues is never reported as older than this.
const CONTINUING_AGE_MAX: Duration = FAILURE_REFRESH_INTERVAL.saturating_add(Duration::from_secs(3));

pub(super) fn check(diagnoser: &Diagnoser<'_>, side: &Side<'_>, peer: &SideSummary, findings: &mut Findings) {
    if side.report_if_unreadable(Step::Observation, findings) {
        return;
    }

    let mut worst = check_current_state(side, findings);
    for holder in &side.holders {
        let Ok(report) = &holder.report else { continue };

        for failure in report.failures.iter().filter_map(|listed| listed.failure.as_ref()) {
            let observed = ObservedFailure { diagnoser, side, holder, peer, failure };
            worst = worst.min(observed.report(findings));
        }
    }
    worst = worst.min(check_coverage(diagnoser, side, findings));

    if worst >= Passed {
        let message = format!("the proxies of {} report no current failure of this pair", side.service);
        findings.add(Step::Observation, Passed, "no_failures", message);
    }
}

/// Reports what the proxies know without a new connection, and returns the worst status.
fn check_current_state(side: &Side<'_>, findings: &mut Findings) -> FindingStatus {
    let service = side.service;
    let mut worst = Passed;

    if side.role == Role::Source {
        for (holder, upstream) in
            side.upstreams().filter(|(_, upstream)| !upstream.service.is_empty() && !upstream.problem.is_empty())
        {
            let message = format!("{service} {} has no address to connect to: {}", holder.location, upstream.problem);
            findings.add(Step::Observation, Failed, cause_name(Cause::NoInstance), message);
            worst = Failed;
        }
        return worst;
    }

    // Clients try another instance, so one that is down fails nothing.
    let mut inbound = side.proxies().filter(|(_, proxy)| proxy.is_transparent || !proxy.ports.is_empty());
    let status = if inbound.any(|(_, proxy)| proxy.down_application.is_empty()) { Note } else { Failed };

    for (holder, proxy) in side.proxies().filter(|(_, proxy)| !proxy.down_application.is_empty()) {
        let message = format!(
            "the application of {service} {} does not accept connections at {}",
            holder.location, proxy.down_application
        );
        findings
            .add(Step::Observation, status, cause_name(Cause::ApplicationDown), message)
            .advise(advice(Cause::ApplicationDown));
        worst = worst.min(status);
    }
    worst
}

/// Reports the holders whose failures are unknown, and returns the worst status.
fn check_coverage(diagnoser: &Diagnoser<'_>, side: &Side<'_>, findings: &mut Findings) -> FindingStatus {
    let service = side.service;
    let has_proxy = side.proxies().next().is_some();
    let mut worst = Passed;

    for holder in side.holders.iter().filter(|holder| !holder.has_exited()) {
        // Operators also fetch a service's certificate for a test.
        let status = if has_proxy && holder.agent.is_none() { Note } else { Unknown };

        if holder.report_if_silent(diagnoser, service, Step::Observation, status, findings) {
            worst = worst.min(status);
        }
    }

    if !has_proxy && worst >= Passed {
        findings.add(Step::Observation, Unknown, "not_reported", format!("no proxy of {service} is running"));
        worst = Unknown;
    }
    worst
}

struct ObservedFailure<'o, 'a> {
    diagnoser: &'o Diagnoser<'a>,
    side: &'o Side<'o>,
    holder: &'o Holder<'o>,
    peer: &'o SideSummary,
    failure: &'o Failure,
}

impl ObservedFailure<'_, '_> {
    fn report(&self, findings: &mut Findings) -> FindingStatus {
        if self.is_covered_by_state(findings) {
            return Note;
        }

        let cause = self.failure.cause();
        let age = Duration::from_millis(self.failure.age_ms);
        let service = self.side.service;
        let location = &self.holder.location;
        let message = format!(
            "{} ago, {service} {location} {}: {}",
            format_age(age),
            describe(cause, self.side.role),
            self.failure.detail
        );

        let has_changed = self.last_change_age().is_some_and(|change_age| change_age < age);
        if self.is_allowed_now(findings) {
            // The destination can disagree with the servers, for example if its agent has outdated intentions.
            if has_changed || age >= CONTINUING_AGE_MAX {
                return Note;
            }

            let message = format!("{message}; the intentions allow it now, so check again in a few seconds");
            findings.add(Step::Observation, Unknown, "failure_before_change", message);
            return Unknown;
        }

        if has_changed {
            // Instances that change all the time must not hide a failure that continues.
            let (status, outlook) = if age < CONTINUING_AGE_MAX {
                (Unknown, "a proxy, a certificate or an intention has just changed, so check again in a few seconds")
            } else {
                (Note, "a proxy, a certificate or an intention has changed since, and no failure has followed")
            };
            findings.add(Step::Observation, status, "failure_before_change", format!("{message}; {outlook}"));
            return status;
        }

        // A proxy without its agent resets each client before the handshake.
        if self.peer.is_disconnected && matches!(cause, Cause::Unreachable | Cause::Reset) {
            let message = format!(
                "every agent of {} is disconnected from the servers, and {message}",
                self.diagnoser.connection.destination
            );
            findings
                .add(Step::Observation, Failed, "agent_disconnected", message)
                .advise("start the destination's agent, because its proxy cannot authorize clients without it")
                .run("carrack status".into());
            return Failed;
        }

        findings.add(Step::Observation, Failed, cause_name(cause), message).advise(advice(cause));
        Failed
    }

    /// Returns whether another finding shows whether this failure continues.
    fn is_covered_by_state(&self, findings: &Findings) -> bool {
        let cause = self.failure.cause();
        let is_transparent = self.holder.proxies().iter().any(|proxy| proxy.is_transparent);

        if self.side.role == Role::Source {
            let is_refusal = matches!(cause, Cause::Reset | Cause::Denied | Cause::ApplicationDown);
            return (cause == Cause::NoInstance && !is_transparent) || (is_refusal && self.peer.has_failures);
        }

        // The caller has named another port or request, which the step Authorization checks.
        let has_request = self.diagnoser.connection.request.is_some();
        if let (Some(requested), Some(port)) = (self.diagnoser.connection.port, self.port())
            && port != requested
        {
            return true;
        }

        match cause {
            Cause::ApplicationDown => !is_transparent,
            Cause::Denied | Cause::DeniedRequest => {
                let is_permissive = self.decide_again(findings) == Some(false)
                    && findings.status_of(Step::Authorization) == Some(Passed);
                is_permissive || (cause == Cause::DeniedRequest && has_request)
            }
            _ => false,
        }
    }

    fn is_allowed_now(&self, findings: &Findings) -> bool {
        let is_denial = matches!(self.failure.cause(), Cause::Denied | Cause::DeniedRequest);
        is_denial && self.side.role == Role::Destination && self.decide_again(findings) == Some(true)
    }

    /// Returns whether the intentions now allow the failed connection, or `None` if that depends on the request.
    fn decide_again(&self, findings: &Findings) -> Option<bool> {
        let decision = decide_port(self.diagnoser, &matching_intentions(self.diagnoser), self.port());
        if findings.status_of(Step::Authorization) == Some(Unknown) || matches!(decision.decider, Decider::L7(..)) {
            return None;
        }
        Some(decision.is_allowed)
    }

    fn port(&self) -> Option<NonZeroU16> {
        u16::try_from(self.failure.port).ok().and_then(NonZeroU16::new)
    }

    fn last_change_age(&self) -> Option<Duration> {
        let mut ages = Vec::from_iter(self.holder.proxies().iter().map(|proxy| proxy.change_age_ms));

        // Nothing at the source repairs the destination's application.
        let cause = self.failure.cause();
        let is_of_application = matches!(cause, Cause::ServerError | Cause::ApplicationDown);
        if self.side.role == Role::Source || !is_of_application {
            ages.extend(self.peer.change_age_ms);
        }

        let mut ages = Vec::from_iter(ages.into_iter().map(Duration::from_millis));
        if matches!(cause, Cause::Denied | Cause::DeniedRequest | Cause::Reset) {
            let now = self.diagnoser.context.now();
            ages.extend(matching_intentions(self.diagnoser).iter().map(|row| now.since(row.updated_at)));
        }
        ages.into_iter().min()
    }
}

/// Returns the words that follow the reporting side in a message.
const fn describe(cause: Cause, role: Role) -> &'static str {
    match (cause, role) {
        (Cause::Denied, Role::Destination) => "denied a connection",
        (Cause::Denied, Role::Source) => "was denied",
        (Cause::DeniedRequest, _) => "denied a request",
        (Cause::CertificateRejected, _) => "rejected its peer's certificate",
        (Cause::Undecided, _) => "got no authorization decision from its agent",
        (Cause::ApplicationDown, Role::Destination) => "could not connect to its application",
        (Cause::ApplicationDown, Role::Source) => "found the destination unavailable",
        (Cause::ServerError, _) => "had a request fail in its application",
        (Cause::InvalidRequest, _) => "received an invalid request",
        (Cause::NoInstance, _) => "had no address to connect to",
        (Cause::Unreachable, _) => "could not reach the destination",
        (Cause::NoRoute, _) => "was refused by a gateway",
        (Cause::Handshake, _) => "failed a TLS handshake",
        (Cause::Reset, _) => "had its connection reset before any response",
    }
}

const fn advice(cause: Cause) -> &'static str {
    match cause {
        Cause::Denied => "check the intentions of the destination",
        Cause::DeniedRequest => {
            "if the request is wanted, add a rule for it with `carrack intention create --permissions FILE`"
        }
        Cause::CertificateRejected => {
            "if the peer is another service, correct the address in the source's --upstream; otherwise, the peer needs a new certificate"
        }
        Cause::Undecided => "read that agent's log, and check its connection to the servers",
        Cause::ApplicationDown => "start the application, or correct the address to which its proxy forwards",
        Cause::ServerError => "the mesh delivers the requests, so read the application's log",
        Cause::InvalidRequest => "check that the client sends HTTP without TLS, or remove the port from --http-port",
        Cause::NoInstance => "check the Kubernetes watch with `carrack status`",
        Cause::Unreachable => {
            "check the address, the destination's proxy and agent, and any firewall, gateway or gateway route between them"
        }
        Cause::NoRoute => "add a route for that name to the gateway's route file, and send the gateway SIGHUP",
        Cause::Handshake => {
            "check that the address is the destination's proxy and not its application, and read that proxy's log"
        }
        Cause::Reset => "read the logs of the destination's proxy and application",
    }
}
