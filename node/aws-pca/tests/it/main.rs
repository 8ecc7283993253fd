//! Tests of the client against a fake AWS Private CA on loopback. Each test runs in an isolated child process.

mod alone;
mod certificates;
mod credentials;
mod errors;
mod lifecycle;
#[cfg(feature = "moto")]
mod moto;
mod roots;
mod service;
