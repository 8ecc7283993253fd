//! No agent, service or namespace can fill the catalog.

use super::*;

/// Returns the reason for a refusal, which must be the same before and after proposing.
fn refusal(state: &mut State, node: &str, instance: Instance) -> String {
    let predicted = state.check_instance(&name(node), &instance.definition).unwrap_err().to_string();
    assert_eq!(report(state, node, [put(instance)]), [predicted.as_str()]);
    predicted
}

#[test]
fn a_full_node_can_still_replace_its_instances() {
    let (mut state, _) = with_teams();
    register(&mut state, "n1", (1..=512).map(|port| native("web", port)));

    assert!(refusal(&mut state, "n1", native("db", 513)).contains("on the node `n1`"));
    register(&mut state, "n1", [native("db", 512)]);
}

#[test]
fn the_limit_of_a_service_applies_to_its_name_and_to_its_mesh_instances() {
    let (mut state, _) = with_teams();
    for node in ["n1", "n2", "n3", "n4"] {
        register(&mut state, node, (1..=500).map(|port| sidecar("web", port)));
    }

    let mut state = State::from_records(state.to_records()).unwrap();
    register(&mut state, "n5", [plain("web", 1)]);
    assert!(refusal(&mut state, "n5", plain("web-sidecar-proxy", 1)).contains("instances of the service"));
    assert!(refusal(&mut state, "n5", native("web", 1)).contains("accept mTLS"));

    register(&mut state, "n1", [native("web", 1)]);
}

#[test]
fn a_namespace_uses_only_its_share_of_the_instances() {
    let (mut state, _) = with_teams();
    for number in 0..50 {
        let service = format!("team-a/job-{number}");
        register(&mut state, &format!("n{number}"), (1..=500).map(|port| plain(&service, port)));
    }

    assert!(refusal(&mut state, "n0", plain("team-a/web", 501)).contains("its share"));
    register(&mut state, "n0", [plain("team-b/web", 501), plain("web", 501)]);
}
