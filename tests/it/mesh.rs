//! Service discovery, carrack's proxy and gateway, and the proxies of Linkerd and Istio.

mod diagnosis;
mod discovery;
mod gateway;
mod proxies;
mod proxy_failures;
