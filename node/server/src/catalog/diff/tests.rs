//! Tests of the differences between reported and stored instances.

use carrack_authority::{
    catalog::{
        CheckStatus::{Critical, Passing, Warning},
        Definition, InstanceKind,
    },
    id::{Digest, Revision},
    spiffe::Name,
};

use super::*;

/// Authorizes only the instance with this ID.
struct Permits(&'static str);

impl RegistrationCheck for Permits {
    fn authorize(&self, _: Option<&Digest>, new: &Definition, _: Option<&Definition>) -> Result<(), InstanceRefusal> {
        if *new.id == *self.0 { Ok(()) } else { Err(InstanceRefusal::UnknownToken) }
    }

    fn admit(&self, instance: &Instance) -> Result<(), InstanceRefusal> {
        Ok(instance.validate()?)
    }
}

fn instance(id: &str, status: CheckStatus) -> Instance {
    let definition = Definition {
        id: id.into(),
        service: Name::parse_service("service", "web").unwrap(),
        kind: InstanceKind::Native,
        address: None,
        port: 8443,
        tags: Vec::new(),
        meta: Vec::new(),
    };

    Instance { definition, checks: vec![Check { id: "tcp".into(), name: "tcp".into(), kind: CheckKind::Tcp, status }] }
}

fn key(id: &str) -> InstanceKey {
    instance(id, Passing).definition.key()
}

fn outputs(instance: &Instance, text: &str) -> CheckOutputs {
    let text = text.to_owned();
    CheckOutputs::new(instance, |_, _| Some(&text))
}

fn report(instances: impl IntoIterator<Item = Instance>) -> InstanceReport {
    let entry = |instance: Instance| {
        let outputs = outputs(&instance, "refused");
        (instance.definition.key(), ReportedInstance { instance, secret: None, outputs, is_address_unusable: false })
    };

    InstanceReport {
        based_on: Revision(1),
        address: [192, 0, 2, 1].into(),
        instances: instances.into_iter().map(entry).collect(),
        keeps_unlisted: false,
        removed: [].into(),
    }
}

/// `stored` is in the order of the last write.
fn diff(stored: impl IntoIterator<Item = Instance>, report: &InstanceReport, bytes_max: usize) -> Diff {
    let node = Name::parse("node name", "host").unwrap();
    let record = |(instance, modified)| StoredInstance { node: node.clone(), instance, created: modified, modified };
    let stored: Vec<_> = stored.into_iter().zip((1..).map(Revision)).map(record).collect();

    Diff::new(stored.iter(), report, &Permits("permitted"), bytes_max)
}

#[test]
fn only_a_new_definition_needs_a_token_and_is_refused_alone() {
    let stored = ["same", "failing", "gone"].map(|id| instance(id, Passing));
    let passing = ["same", "permitted", "forbidden"].map(|id| instance(id, Passing));

    let diff = diff(stored, &report(passing.into_iter().chain([instance("failing", Critical)])), usize::MAX);

    let expected = [
        InstanceChange::Remove(key("gone")),
        InstanceChange::SetStatuses(key("failing"), vec![Critical]),
        InstanceChange::Put(instance("permitted", Passing).into()),
    ];
    assert_eq!(diff.changes, expected);
    assert!(matches!(&diff.refused[..], [(refused, _)] if *refused == key("forbidden")));
    assert!(diff.refused[0].1.to_string().contains("/v1/agent/service/deregister/"));
    assert!(!diff.is_incomplete);
}

#[test]
fn a_pod_at_its_limit_still_updates_and_replaces_its_instances() {
    let stored: Vec<_> = (0..POD_INSTANCES_MAX).map(|number| instance(&number.to_string(), Passing)).collect();
    let limited_diff = |kept: &[Instance]| {
        let changed = [instance("0", Critical), instance("permitted", Passing)];
        let mut diff = diff(stored.clone(), &report(kept.iter().cloned().chain(changed)), usize::MAX);
        diff.apply_pod_limit(stored.iter().map(|instance| instance.definition.key()).collect());
        diff
    };

    let addition = limited_diff(&stored[1..]);
    assert_eq!(addition.changes, [InstanceChange::SetStatuses(key("0"), vec![Critical])]);
    assert!(matches!(addition.refused[..], [(_, InstanceRefusal::PodLimit)]));

    let replacement = limited_diff(&stored[2..]);
    assert_eq!(replacement.changes.len(), 3);
    assert!(replacement.refused.is_empty());
}

#[test]
fn restarted_agent_removes_only_the_instances_that_it_names() {
    let report = InstanceReport { keeps_unlisted: true, removed: [key("b"), key("c")].into(), ..report([]) };

    let diff = diff(["a", "b"].map(|id| instance(id, Passing)), &report, usize::MAX);

    assert_eq!(diff.changes, [InstanceChange::Remove(key("b"))]);
}

#[test]
fn refused_redefinition_corrects_the_stored_health_once() {
    let changes = |stored, reported: &Instance| diff([stored], &report([reported.clone()]), usize::MAX).changes;

    let mut tagged = instance("a", Warning);
    tagged.definition.tags.push("v2".into());
    assert_eq!(changes(instance("a", Passing), &tagged), [InstanceChange::SetStatuses(key("a"), vec![Warning])]);

    let mut moved = instance("a", Passing);
    moved.definition.port += 1;
    assert_eq!(changes(instance("a", Passing), &moved), [InstanceChange::SetStatuses(key("a"), vec![Critical])]);

    let unchecked = Instance { checks: Vec::new(), ..instance("a", Passing) };
    let Some(InstanceChange::Put(corrected)) = changes(unchecked, &moved).pop() else { panic!("no check was added") };
    assert_eq!((corrected.status(), corrected.definition.port), (Critical, 8443));
    assert_eq!(changes(*corrected, &moved), []);
}

#[test]
fn short_turn_updates_the_least_recently_written_instance() {
    let report = report(["a", "b"].map(|id| instance(id, Critical)));

    let diff = diff(["b", "a"].map(|id| instance(id, Passing)), &report, 1);

    assert_eq!(diff.changes, [InstanceChange::SetStatuses(key("b"), vec![Critical])]);
    assert!(diff.is_incomplete);
}

#[test]
fn outputs_follow_the_other_changes_and_are_written_only_if_they_differ() {
    let stored = [instance("failed", Passing), instance("known", Critical), instance("warned", Warning)];
    let report = report(["failed", "known", "warned", "forbidden"].map(|id| instance(id, Critical)));
    let refused = outputs(&instance("known", Critical), "refused");
    let with_outputs = |bytes_max| {
        let mut diff = diff(stored.clone(), &report, usize::MAX);
        diff.add_outputs(&report, |stored_key| (*stored_key != key("failed")).then_some(&refused), bytes_max);
        diff
    };

    let statuses = ["failed", "warned"].map(|id| InstanceChange::SetStatuses(key(id), vec![Critical]));
    let outputs = ["failed", "warned"].map(|id| InstanceChange::SetOutputs(key(id), refused.clone()));
    assert_eq!(with_outputs(usize::MAX).changes, [statuses.clone(), outputs].concat());

    let full_turn = with_outputs(statuses.iter().map(InstanceChange::size).sum());
    assert_eq!((full_turn.changes, full_turn.is_incomplete), (statuses.into(), true));
}
