//! The state of one EDS stream.
//!
//! A client keeps the resources that a response omits. Each response therefore carries only the list that changed, and
//! the agent preserves a client's addresses by sending nothing.

use std::{collections::BTreeMap, future::poll_fn, task::Poll};

use carrack_authority::catalog::{Endpoint, PublishedEndpoints};
use carrack_http::rpcs::RpcStream;
use carrack_proto::{
    convert::envoy::pack_any,
    envoy_secrets::{DiscoveryRequest, DiscoveryResponse},
};
use futures::StreamExt;
use tonic::Status;

use super::resources::{EndpointResource, load_assignment};
use crate::socket::xds::ResourceType;

const LOAD_ASSIGNMENT: ResourceType =
    ResourceType { url: "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment", plural: "services" };
const NAME_ADVICE: &str = "set the cluster's eds_cluster_config.service_name to SERVICE or SERVICE@DATACENTER";

/// The successive lists of one resource. The stream continues after an error.
pub(super) type EndpointLists = RpcStream<PublishedEndpoints>;

struct ResourceWatch {
    lists: EndpointLists,
    client_list: ClientList,
    is_failing: bool,
}

/// The origin of the addresses that the client has for a resource.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientList {
    Missing,
    /// The client has received every change.
    Current,
    /// The list predates a reconnection or a failure. As in [`carrack_authority::catalog::next_endpoints`], only a
    /// withdrawal or a list with an instance replaces it, because an outage may have emptied the catalog.
    Retained,
}

impl ResourceWatch {
    /// Returns whether the client must receive the list.
    fn record_list(&mut self, list: &PublishedEndpoints) -> bool {
        self.is_failing = false;
        if list.endpoints.is_empty() && !list.is_withdrawn && self.client_list == ClientList::Retained {
            return false;
        }

        self.client_list = ClientList::Current;
        true
    }

    fn record_failure(&mut self) {
        self.is_failing = true;
        if self.client_list == ClientList::Current {
            self.client_list = ClientList::Retained;
        }
    }
}

pub(super) struct Subscription {
    /// The keys keep the client's spelling, which a response must repeat.
    watches: BTreeMap<String, ResourceWatch>,
    /// The version of the latest response. It continues from the version of a reconnecting client.
    version: u64,
}

impl Subscription {
    pub(super) fn new(
        first: &DiscoveryRequest,
        open_watch: impl FnMut(EndpointResource) -> EndpointLists,
    ) -> Result<Self, Status> {
        if first.resource_names.is_empty() {
            return Err(Status::invalid_argument(format!("the EDS request names no resource; {NAME_ADVICE}")));
        }

        let mut subscription = Self { watches: BTreeMap::new(), version: first.version_info.parse().unwrap_or(0) };
        subscription.update(first, open_watch)?;

        if !first.version_info.is_empty() {
            for watch in subscription.watches.values_mut() {
                watch.client_list = ClientList::Retained;
            }
        }
        Ok(subscription)
    }

    /// Watches exactly the resources that the request names. An ACK or a NACK repeats the names, so it gets no response.
    /// The nonce is ignored, because frequent changes could make every request's nonce stale.
    pub(super) fn update(
        &mut self,
        request: &DiscoveryRequest,
        mut open_watch: impl FnMut(EndpointResource) -> EndpointLists,
    ) -> Result<(), Status> {
        LOAD_ASSIGNMENT.check(request)?;
        self.watches.retain(|name, _| request.resource_names.contains(name));

        for name in &request.resource_names {
            if !self.watches.contains_key(name) {
                let lists = open_watch(parse_resource(name)?);
                let watch = ResourceWatch { lists, client_list: ClientList::Missing, is_failing: false };
                self.watches.insert(name.clone(), watch);
            }
        }
        Ok(())
    }

    /// Waits for a list that the client must receive. Fails only if every resource is failing, so that one refusal
    /// blocks no other resource. This method is cancel safe.
    pub(super) async fn next_response(&mut self) -> Result<DiscoveryResponse, Status> {
        loop {
            let (name, list) = self.next_list().await;
            let watch = self.watches.get_mut(&name).expect("a list has no watch");

            match list {
                Ok(list) => {
                    if watch.record_list(&list) {
                        return Ok(self.respond(&name, &list.endpoints));
                    }
                }
                Err(error) => {
                    watch.record_failure();
                    if self.watches.values().all(|watch| watch.is_failing) {
                        return Err(error);
                    }
                }
            }
        }
    }

    async fn next_list(&mut self) -> (String, Result<PublishedEndpoints, Status>) {
        poll_fn(|context| {
            for (name, watch) in &mut self.watches {
                if let Poll::Ready(Some(list)) = watch.lists.poll_next_unpin(context) {
                    return Poll::Ready((name.clone(), list));
                }
            }
            Poll::Pending
        })
        .await
    }

    fn respond(&mut self, name: &str, endpoints: &[Endpoint]) -> DiscoveryResponse {
        self.version = self.version.wrapping_add(1);
        let resource = pack_any(LOAD_ASSIGNMENT.url, &load_assignment(name, endpoints));
        LOAD_ASSIGNMENT.response(vec![resource], self.version)
    }
}

fn parse_resource(name: &str) -> Result<EndpointResource, Status> {
    name.parse().map_err(|error| Status::invalid_argument(format!("invalid EDS resource name: {error}; {NAME_ADVICE}")))
}

#[cfg(test)]
mod tests {
    use carrack_authority::catalog::EndpointHealth;
    use futures::{FutureExt, stream};
    use tonic::Code;

    use super::*;
    use crate::socket::xds::NAMES_MAX;

    fn request(names: &[&str]) -> DiscoveryRequest {
        DiscoveryRequest { resource_names: names.iter().map(|name| (*name).into()).collect(), ..Default::default() }
    }

    fn list(length: u16) -> Vec<Endpoint> {
        let endpoint = |port| Endpoint { address: ([127, 0, 0, 1], port).into(), health: EndpointHealth::Passing };
        (1..=length).map(endpoint).collect()
    }

    /// Replays a fixed history of list lengths for each service. `None` is a refusal.
    fn open_watch(resource: EndpointResource) -> EndpointLists {
        let lengths = match resource.service.as_str() {
            "late" => vec![Some(0), Some(2), Some(0)],
            "interrupted" => vec![Some(1), None, Some(0), Some(2)],
            "refused" => vec![None],
            _ => vec![Some(1)],
        };
        let lists = lengths
            .into_iter()
            .map(|length| length.map(|length| list(length).into()).ok_or_else(|| Status::permission_denied("")));
        stream::iter(lists).boxed()
    }

    /// Checks the resource name and the list length of every pending response.
    #[track_caller]
    fn expect_responses(subscription: &mut Subscription, expected: &[(&str, u16)]) {
        for (name, length) in expected {
            let response = subscription.next_response().now_or_never().unwrap().unwrap();
            assert_eq!(response.resources, [pack_any(LOAD_ASSIGNMENT.url, &load_assignment(name, &list(*length)))]);
        }
        assert!(subscription.next_response().now_or_never().is_none());
    }

    #[test]
    fn only_a_new_client_receives_an_empty_first_list() {
        let mut new = Subscription::new(&request(&["late"]), open_watch).unwrap();
        expect_responses(&mut new, &[("late", 0), ("late", 2), ("late", 0)]);

        let first = DiscoveryRequest { version_info: "7".into(), ..request(&["late"]) };
        let mut reconnected = Subscription::new(&first, open_watch).unwrap();
        expect_responses(&mut reconnected, &[("late", 2), ("late", 0)]);
        assert_eq!(reconnected.version, 9);
    }

    #[test]
    fn a_withdrawal_empties_the_list_of_a_reconnected_client() {
        let withdrawn = |_| stream::iter([Ok(PublishedEndpoints { is_withdrawn: true, ..Default::default() })]).boxed();
        let first = DiscoveryRequest { version_info: "7".into(), ..request(&["web"]) };

        expect_responses(&mut Subscription::new(&first, withdrawn).unwrap(), &[("web", 0)]);
    }

    #[test]
    fn only_added_names_get_a_response() {
        let mut subscription = Subscription::new(&request(&["web", "web"]), open_watch).unwrap();
        expect_responses(&mut subscription, &[("web", 1)]);

        let ack = DiscoveryRequest { response_nonce: "1".into(), ..request(&["web"]) };
        let nack = DiscoveryRequest { error_detail: Some(Default::default()), ..ack.clone() };
        for (request, expected) in [
            (ack, &[][..]),
            (nack, &[]),
            (request(&["default/db", "web"]), &[("default/db", 1)]),
            (request(&[]), &[]),
            (request(&["web"]), &[("web", 1)]),
        ] {
            subscription.update(&request, open_watch).unwrap();
            expect_responses(&mut subscription, expected);
        }
    }

    #[test]
    fn a_refusal_empties_no_list_and_blocks_no_other_resource() {
        let mut mixed = Subscription::new(&request(&["interrupted", "refused", "web"]), open_watch).unwrap();
        expect_responses(&mut mixed, &[("interrupted", 1), ("interrupted", 2), ("web", 1)]);

        let mut refused = Subscription::new(&request(&["refused"]), open_watch).unwrap();
        assert_eq!(refused.next_response().now_or_never().unwrap().unwrap_err().code(), Code::PermissionDenied);
    }

    #[test]
    fn invalid_requests_are_refused() {
        let wrong_type = DiscoveryRequest { type_url: "other".into(), ..request(&["web"]) };
        for first in [wrong_type, request(&[]), request(&["web@"]), request(&["web"; NAMES_MAX + 1])] {
            assert_eq!(Subscription::new(&first, open_watch).err().unwrap().code(), Code::InvalidArgument);
        }
    }
}
