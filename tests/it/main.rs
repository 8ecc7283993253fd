//! Integration tests, with one folder per area and one module per topic. Most run the built binary; a few run servers
//! inside the test process.

mod access;
mod agent;
mod cli;
mod cluster;
mod federation;
mod issuance;
mod mesh;
mod recovery;
mod revocation;
mod rotation;
