//! The routes for the service catalog.

use super::BLOCKING;
use crate::{catalog::*, endpoint::endpoints};

endpoints! {
    tag: "catalog";

    /// Lists the registered services, and counts their instances by health. It counts only the instances for which the
    /// token has `service:read` and `node:read`.
    LIST_SERVICES: GET "/v1/carrack/services" () -> Vec<ServiceSummary>, BLOCKING;
    /// Lists the instances of a service. It omits those for which the token lacks `service:read` or `node:read`.
    LIST_SERVICE_INSTANCES: GET "/v1/carrack/services/{name}" () -> Vec<InstanceSummary>, BLOCKING;
}
