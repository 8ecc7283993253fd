//! An agent receives only the changes to its revocation lists.

use carrack_tests::{
    cluster::Cluster,
    revocation::{EnforcingAgent, revoke_new_leaf},
};

#[test]
fn an_agent_rebuilds_both_revocation_lists_from_deltas() {
    let cluster = Cluster::form(1);
    let first = revoke_new_leaf(&cluster, "first");
    let agent = EnforcingAgent::start(&cluster, "host", None);
    agent.wait_until_revoked(&first);

    let second = revoke_new_leaf(&cluster, "second");
    agent.wait_until_revoked(&second);
    agent.wait_until_revoked(&first);

    let counts = agent.delta_counts();
    assert!(matches!(counts, [(1..), (1..), 0]), "expected deltas of both lists and no fallback: {counts:?}");
}
