//! Simulates pod certificate issuance during planned and forced root rotations, while Kubernetes stores each new trust
//! bundle late. The rotations alternate between classical and ML-DSA roots.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    access::login::{AuthMethod, KUBERNETES, PodBundle},
    cluster::agent::LaggingAgents,
    id::Revision,
    issuance::{Grant, HolderId, ServiceAccount},
    plan::{
        rotate::{RotationStep, rotate},
        waits::{Presence, Waits},
    },
    roots::root::Root,
};
use rand::RngExt;

use super::{
    START,
    datacenter::{Datacenter, name},
    ensure,
    operator::Operator,
};
use crate::{random::Seed, world::shared::Violation};

const STEPS: u32 = 80;

pub(super) fn run(seed: Seed) -> Result<(), Violation> {
    let random = &mut seed.stream("pods");
    let primary = &mut Datacenter::new(random, START)?;
    let method = AuthMethod {
        name: name("k8s"),
        kind: KUBERNETES.into(),
        display_name: String::new(),
        description: String::new(),
        max_token_ttl: None,
        is_global: false,
        namespace_rules: Vec::new(),
        config: String::new(),
        created: Revision::default(),
        modified: Revision::default(),
    };
    primary.apply(START, Command::PutAuthMethod { expected: Revision::default(), method: method.into() })?;

    let expected = primary.revision();
    let node = primary.node;
    let mut stored = BTreeSet::new();
    let grant = Grant::ServiceAccount(ServiceAccount { method: name("k8s"), name: "shop/web".into() }.into());

    for step in 0..STEPS {
        let now = START.plus(Duration::from_secs(step.into()));
        let roots = primary.state.roots().mesh().clone();
        match if step == 0 { 0 } else { random.random_range(0..8) } {
            0 => {
                stored = roots.bundle().iter().map(|root| root.material.id).collect();
                let bundle = PodBundle { method: name("k8s"), expected, roots: Some(stored.clone()) };
                primary.apply(now, Command::RecordPodBundle(bundle))?;
            }
            1 => primary.state = State::from_records(primary.state.to_records()).expect("the snapshot is invalid"),
            // Like a forced rotation, this activates the new root without asking the rotation planner whether it is
            // ready.
            2..=4 => Operator { primary, random, now }.rotate()?,
            _ => {
                let active = roots.active().expect("the primary has no active root").material.id;
                let issuer = primary.add_issuer(random, now, active)?;
                let result =
                    primary.record_leaf(random, now, issuer, (grant.clone(), HolderId::Pod("shop/web-1".into())));
                ensure(result.is_ok() == stored.contains(&active), "pod_certificate_needs_bundle", || {
                    format!("step {step}: expected issuance exactly when the bundle has the root; got {result:?}")
                })?;
            }
        }

        let is_consistent = |root: &Arc<Root>| {
            primary.state.roots().issuer_key_kind(&root.material.id).is_post_quantum()
                == root.material.key_kind.is_post_quantum()
        };
        ensure(roots.bundle().iter().all(is_consistent), "issuer_key_matches_root", || {
            format!("step {step}: only one of a root and its issuer key is post-quantum")
        })?;

        let pending = primary.state.roots().rotation().filter(|rotation| rotation.activated_at.is_none());
        let Some(next) = pending.and_then(|rotation| rotation.root) else { continue };
        if !primary.state.issuance().has_issuer(primary.state.cluster(), node, &next) {
            let bundle = primary.revision();
            primary.apply(now, Command::AcknowledgeBundle { node, bundle, lagging: LaggingAgents::default() })?;
            primary.add_issuer(random, now, next)?;
        }

        let plan = rotate(&primary.state, now, &Presence::default());
        let activates = matches!(plan.step, Some(RotationStep::Activate { .. }));
        // A secondary would send this value to the primary, to report that it is ready for the new root.
        let report = Waits::new(&primary.state, now, &Presence::default()).progress_report();
        let reports_ready = report.for_root(&next).is_some_and(|progress| progress.is_acknowledged);
        ensure([activates, reports_ready] == [stored.contains(&next); 2], "rotation_waits_for_pod_bundle", || {
            format!("step {step}: expected the new root to be ready exactly when the pod bundle has it; {plan:?}")
        })?;
    }

    Ok(())
}
