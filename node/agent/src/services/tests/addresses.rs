//! The checks of instances that have the node's address.

use super::*;
use crate::catalog::{LeaseState, ReportError};

/// Starts an agent whose node has the address 192.0.2.1, or the advertised one.
fn start_with_address(host: &Arc<Host>, advertise_address: Option<IpAddr>) -> Arc<Services> {
    let services = restore_with_address(host, advertise_address);
    tokio::spawn(services.clone().run());
    services
}

#[tokio::test(start_paused = true)]
async fn a_sidecar_that_listens_only_on_the_nodes_address_passes() {
    let host = Arc::<Host>::default();
    host.state().refusing = vec!["127.0.0.1", "[::1]"];
    let services = start_with_address(&host, None);

    register(&services, json!({ "Name": "web", "Connect": { "SidecarService": {} } })).await.unwrap();
    assert_eq!(statuses_after(&services, 3).await, [Passing; 2]);

    host.state().refusing = vec![""];
    assert_eq!(statuses_after(&services, 3).await, [Passing, Critical]);
}

#[tokio::test(start_paused = true)]
async fn an_address_is_unusable_only_if_it_is_local_and_refuses_what_loopback_accepts() {
    let behind_nat = Some([192, 0, 2, 2].into());
    for (advertise_address, refusing, is_unusable) in [
        (None, vec!["192.0.2."], true),
        (None, vec!["192.0.2.", "127.0.0.1"], true),
        (None, vec![""], false),
        (behind_nat, vec!["192.0.2."], false),
    ] {
        let host = Arc::<Host>::default();
        host.state().refusing.clone_from(&refusing);
        let services = start_with_address(&host, advertise_address);

        // The test needs the lease, so it registers the instance again through the registry.
        register(&services, json!({ "Name": "web", "Port": 1, "Connect": { "Native": true } })).await.unwrap();
        let lease = services.registry.lease();
        lease.set(services.registry.instances(), Uuid::nil(), |_| true).unwrap();

        sleep(Duration::from_secs(2)).await;
        let unusable = LeaseState::Retrying(ReportError::UnusableAddress(([192, 0, 2, 1], 1).into()));
        assert_eq!(lease.state() == unusable, is_unusable, "{refusing:?}");

        host.state().refusing.clear();
        sleep(Duration::from_secs(2)).await;
        assert_eq!(lease.state(), LeaseState::Pending);

        host.state().connections.clear();
        sleep(Duration::from_secs(60)).await;
        assert!(host.state().connections.is_empty(), "a usable listener must not be probed again");
    }
}
