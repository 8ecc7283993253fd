//! Tests of the HTTP API against a single-server datacenter.

mod acl;
mod acl_annotations;
mod acl_roles;
mod address_warnings;
mod agent;
mod ca;
mod ca_rotation;
mod carrack_api;
mod consul_api;
mod datacenter;
mod expected_hash;
mod import;
mod intentions;
mod logins;
mod manual;
mod namespace_isolation;
mod namespace_routes;
mod namespaces;
mod nesting;
mod openapi;
mod pattern_warnings;
mod permissions;
mod revocation_reserve;
mod security;
mod selectors;
mod topics;
