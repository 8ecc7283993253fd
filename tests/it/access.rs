//! Authentication, authorization, the audit log, and the handling of secrets and untrusted input.

mod acl;
mod advisories;
mod audit;
mod audit_integrity;
mod bad_input;
mod intentions;
mod kubernetes;
mod kubernetes_operations;
mod logins;
mod namespaces;
mod offboarding;
mod oidc;
mod port_intentions;
mod secrets;
mod token_secrets;
mod web_ui;
