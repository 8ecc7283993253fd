//! The fields that `?filter=` can select in the catalog. Constant fields, and those that stay on the agent, are left
//! out, so that a filter on them is an error instead of an empty list.

pub const NODE: &[&str] = &["ID", "Node", "Address", "Datacenter"];

pub const SERVICE: &[&str] = &[
    "Kind",
    "ID",
    "Service",
    "Tags",
    "Meta",
    "Meta.<any>",
    "Address",
    "Port",
    "Proxy.DestinationServiceName",
    "Proxy.DestinationServiceID",
    "Connect.Native",
];

pub const CHECK: &[&str] = &["Node", "CheckID", "Name", "Status", "ServiceID", "ServiceName", "ServiceTags", "Type"];

pub const CATALOG_ENTRY: &[&str] = &[
    "ID",
    "Node",
    "Address",
    "Datacenter",
    "ServiceKind",
    "ServiceID",
    "ServiceName",
    "ServiceTags",
    "ServiceMeta",
    "ServiceMeta.<any>",
    "ServiceAddress",
    "ServicePort",
    "ServiceProxy.DestinationServiceName",
    "ServiceProxy.DestinationServiceID",
    "ServiceConnect.Native",
];

pub const HEALTH_ENTRY: &[&str] = &[
    "Node.ID",
    "Node.Node",
    "Node.Address",
    "Node.Datacenter",
    "Service.Kind",
    "Service.ID",
    "Service.Service",
    "Service.Tags",
    "Service.Meta",
    "Service.Meta.<any>",
    "Service.Address",
    "Service.Port",
    "Service.Proxy.DestinationServiceName",
    "Service.Proxy.DestinationServiceID",
    "Service.Connect.Native",
    "Checks",
    "Checks.Node",
    "Checks.CheckID",
    "Checks.Name",
    "Checks.Status",
    "Checks.ServiceID",
    "Checks.ServiceName",
    "Checks.ServiceTags",
    "Checks.Type",
];
