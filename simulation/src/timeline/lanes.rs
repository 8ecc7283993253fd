//! Converts trace events into the lanes (labeled horizontal sections) of the HTML timeline. Each box, line or bar in a
//! lane links to its trace event.

use std::collections::BTreeMap;

use carrack_raft::Role;

use crate::trace::{Event, EventDetail, Kind, ProcessLifecycle};

const SECOND: u64 = 1_000_000;

/// A labeled horizontal section of the timeline, with one or more rows of shapes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Lane {
    pub(super) name: String,
    pub(super) description: &'static str,
    pub(super) rows: usize,
    pub(super) shapes: Vec<Shape>,
}

/// A box, line or bar that represents one trace event on the HTML timeline.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) row: usize,
    pub(super) form: ShapeGeometry,
    /// The CSS class that determines this timeline element's color.
    pub(super) class: &'static str,
    /// The text that is drawn inside this timeline element.
    pub(super) label: String,
    /// The index of the trace event that this timeline element represents.
    pub(super) event: usize,
}

/// The geometry of a timeline element: its kind, and its time range in simulated microseconds.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ShapeGeometry {
    /// A full-height box that covers a time range.
    Span { from: u64, to: u64 },
    /// A thin strip at the bottom of the row that covers a time range.
    Strip { from: u64, to: u64 },
    /// A vertical line at one instant.
    Tick { at: u64 },
    /// A histogram bar for one second, with its height as a percentage of the row.
    Bar { from: u64, percent: u64 },
}

/// Builds all lanes (labeled horizontal sections) of the timeline, from top to bottom.
pub(super) fn lanes(events: &[&Event], ends_at: u64) -> Vec<Lane> {
    let faults = faults(events, ends_at);
    let mut lanes = vec![coverage_lane(events), fault_lane(&faults), link_lane(&faults)];
    lanes.extend(servers(events).into_iter().map(|host| server_lane(&host, events, &faults, ends_at)));

    lanes.push(bars("committed", "log entries committed per second", &committed(events)));
    let issued = events.iter().enumerate().filter(|(_, event)| event.kind == Kind::Issued);
    lanes.push(bars("leaves", "leaf certificates received per second", &issued.map(pair).collect::<Vec<_>>()));

    lanes.push(ticks("handshakes", "TLS handshakes between workloads", events, |event| {
        let class = if event.detail == EventDetail::Failed { "bad" } else { "good" };
        (event.kind == Kind::Handshake).then_some(class)
    }));
    lanes.push(ticks("clients", "rejected requests and unknown outcomes", events, |event| {
        (event.kind == Kind::Client && event.detail == EventDetail::Failed).then_some("warn")
    }));

    lanes
}

/// A fault on the timeline, with its start and end times.
struct FaultSpan<'a> {
    event: usize,
    number: usize,
    class: &'static str,
    hosts: &'a [String],
    links: &'a [(String, String)],
    from: u64,
    to: u64,
}

fn faults<'a>(events: &[&'a Event], ends_at: u64) -> Vec<FaultSpan<'a>> {
    let mut faults: Vec<FaultSpan<'a>> = Vec::new();
    let mut open: BTreeMap<usize, usize> = BTreeMap::new();

    for (index, event) in events.iter().enumerate() {
        match &event.detail {
            EventDetail::Began { number, class, hosts, links, lasts } => {
                if *lasts {
                    open.insert(*number, faults.len());
                }
                let to = if *lasts { ends_at } else { event.at };
                faults.push(FaultSpan { event: index, number: *number, class, hosts, links, from: event.at, to });
            }
            EventDetail::Ended(number) => {
                if let Some(fault) = open.remove(number) {
                    faults[fault].to = event.at;
                }
            }
            EventDetail::AllEnded => {
                std::mem::take(&mut open).into_values().for_each(|fault| faults[fault].to = event.at)
            }
            _ => {}
        }
    }

    faults
}

fn coverage_lane(events: &[&Event]) -> Lane {
    let mut lane = ticks("coverage", "coverage points and violations", events, |event| match event.kind {
        Kind::Mark => Some("mark"),
        Kind::Violation => Some("violation"),
        _ => None,
    });
    for shape in &mut lane.shapes {
        if shape.class == "violation" {
            shape.label = events[shape.event].text.split(':').next().unwrap_or_default().to_owned();
        }
    }
    lane
}

fn fault_lane(faults: &[FaultSpan<'_>]) -> Lane {
    let spans = faults.iter().map(|fault| (fault, format!("{} {}", fault.number, fault.class))).collect();
    stacked("faults", "injected faults, with their numbers in the plan", spans, |fault| match fault.links {
        [] => "fault",
        _ => "link",
    })
}

fn link_lane(faults: &[FaultSpan<'_>]) -> Lane {
    let spans = faults.iter().filter(|fault| !fault.links.is_empty());
    let spans = spans.map(|fault| (fault, directions(fault.links))).collect();
    stacked("links", "network links that are cut", spans, |_| "link")
}

/// Formats cut links: `a–b` if both directions are cut, and `a→b` if only messages from `a` to `b` are lost.
fn directions(links: &[(String, String)]) -> String {
    let short = |host: &String| host.rsplit('-').next().unwrap_or(host).to_owned();
    let texts = links.iter().filter_map(|(from, to)| {
        let is_both = links.iter().any(|(other_from, other_to)| other_from == to && other_to == from);
        match (is_both, from < to) {
            (true, true) => Some(format!("{}–{}", short(from), short(to))),
            (true, false) => None,
            (false, _) => Some(format!("{}→{}", short(from), short(to))),
        }
    });
    texts.collect::<Vec<_>>().join(" ")
}

/// Builds a timeline lane with enough rows that the boxes of concurrent faults do not overlap.
fn stacked(
    name: &str,
    description: &'static str,
    spans: Vec<(&FaultSpan<'_>, String)>,
    class: impl Fn(&FaultSpan<'_>) -> &'static str,
) -> Lane {
    let mut row_ends: Vec<u64> = Vec::new();
    let mut lane = Lane { name: name.into(), description, ..Lane::default() };

    for (fault, label) in spans {
        let row = row_ends.iter().position(|end| *end < fault.from).unwrap_or(row_ends.len());
        if row == row_ends.len() {
            row_ends.push(0);
        }
        // Leave room for the label of an instantaneous fault at the initial zoom level.
        row_ends[row] = fault.to.max(fault.from + 2 * SECOND);

        let form = if fault.to == fault.from {
            ShapeGeometry::Tick { at: fault.from }
        } else {
            ShapeGeometry::Span { from: fault.from, to: fault.to }
        };
        lane.shapes.push(Shape { row, form, class: class(fault), label, event: fault.event });
    }

    lane.rows = row_ends.len().max(1);
    lane
}

/// The hosts that have ever started a process.
fn servers(events: &[&Event]) -> Vec<String> {
    let hosts = events.iter().filter(|event| matches!(event.detail, EventDetail::Life(_) | EventDetail::Role(..)));
    let hosts: std::collections::BTreeSet<String> = hosts.map(|event| event.subject.to_string()).collect();
    hosts.into_iter().collect()
}

fn server_lane(host: &str, events: &[&Event], faults: &[FaultSpan<'_>], ends_at: u64) -> Lane {
    let mut lane = Lane {
        name: host.into(),
        description: "Raft role and term, with the host's faults below",
        rows: 1,
        shapes: Vec::new(),
    };

    let mut open_span: Option<(usize, u64, &'static str, String)> = None;
    let own = events.iter().enumerate().filter(|(_, event)| &*event.subject == host);
    for (number, event) in own {
        let next = match &event.detail {
            EventDetail::Life(ProcessLifecycle::Starting) => Some(("starting", String::new())),
            EventDetail::Life(ProcessLifecycle::Serving) => Some(("serving", String::new())),
            EventDetail::Role(role, term) => Some((role_class(*role), format!("{term}"))),
            EventDetail::Life(ProcessLifecycle::Gone | ProcessLifecycle::Refused) => None,
            _ => continue,
        };

        lane.close(&mut open_span, event.at);
        open_span = next.map(|(class, label)| (number, event.at, class, label));
        if open_span.is_none() {
            let class = if event.detail == EventDetail::Life(ProcessLifecycle::Refused) { "bad" } else { "gone" };
            lane.shapes.push(Shape {
                row: 0,
                form: ShapeGeometry::Tick { at: event.at },
                class,
                label: String::new(),
                event: number,
            });
        }
    }
    lane.close(&mut open_span, ends_at);

    for fault in faults.iter().filter(|fault| fault.hosts.iter().any(|hit| hit == host)) {
        let form = ShapeGeometry::Strip { from: fault.from, to: fault.to };
        let label = String::new();
        lane.shapes.push(Shape { row: 0, form, class: "fault", label, event: fault.event });
    }

    lane
}

impl Lane {
    fn close(&mut self, open_span: &mut Option<(usize, u64, &'static str, String)>, at: u64) {
        if let Some((event, from, class, label)) = open_span.take().filter(|(_, from, ..)| *from < at) {
            self.shapes.push(Shape { row: 0, form: ShapeGeometry::Span { from, to: at }, class, label, event });
        }
    }
}

const fn role_class(role: Role) -> &'static str {
    match role {
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "starting",
    }
}

/// Returns the events at which each log index was first applied in its datacenter.
fn committed<'a>(events: &[&'a Event]) -> Vec<(usize, &'a Event)> {
    let mut newest: BTreeMap<&str, u64> = BTreeMap::new();
    let mut first = Vec::new();
    for (number, event) in events.iter().enumerate() {
        let EventDetail::Index(index) = event.detail else { continue };
        let datacenter = event.subject.split('-').next().unwrap_or_default();
        let newest = newest.entry(datacenter).or_default();
        if index > *newest {
            *newest = index;
            first.push((number, *event));
        }
    }
    first
}

fn pair<'a>((number, event): (usize, &&'a Event)) -> (usize, &'a Event) {
    (number, *event)
}

/// Builds a histogram of events per second. Each bar links to the first event of its second.
fn bars(name: &str, description: &'static str, events: &[(usize, &Event)]) -> Lane {
    let mut seconds: BTreeMap<u64, (usize, u64)> = BTreeMap::new();
    for (number, event) in events {
        seconds.entry(event.at / SECOND).or_insert((*number, 0)).1 += 1;
    }

    let most = seconds.values().map(|(_, count)| *count).max().unwrap_or(1);
    let shapes = seconds.into_iter().map(|(second, (event, count))| {
        let form = ShapeGeometry::Bar { from: second * SECOND, percent: (count * 100).div_ceil(most) };
        Shape { row: 0, form, class: "bar", label: format!("{count}"), event }
    });
    Lane { name: name.into(), description, rows: 1, shapes: shapes.collect() }
}

fn ticks(
    name: &str,
    description: &'static str,
    events: &[&Event],
    class: impl Fn(&Event) -> Option<&'static str>,
) -> Lane {
    let shapes = events.iter().enumerate().filter_map(|(number, event)| {
        let class = class(event)?;
        let form = ShapeGeometry::Tick { at: event.at };
        Some(Shape { row: 0, form, class, label: String::new(), event: number })
    });
    Lane { name: name.into(), description, rows: 1, shapes: shapes.collect() }
}
