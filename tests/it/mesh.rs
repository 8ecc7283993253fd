//! Service discovery, carrack's proxy and gateway, and the proxies of Linkerd and Istio.

mod discovery;
mod gateway;
mod proxies;
mod proxy_failures;
