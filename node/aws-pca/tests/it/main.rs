//! The client against a double of AWS Private CA on loopback. Each test runs in a process whose environment leads
//! nowhere else.

mod alone;
mod certificates;
mod credentials;
mod errors;
mod lifecycle;
#[cfg(feature = "moto")]
mod moto;
mod roots;
mod service;
