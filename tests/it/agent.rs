//! The agent: its cache, its API, its socket and the certificate files that it writes.

mod certificate_files;
mod failover;
mod faults;
mod forwards;
mod https;
mod lifecycle;
mod old_agents;
mod pod_agents;
mod reads;
mod responses;
mod serving;
mod socket;
mod socket_workloads;
mod traffic_reports;
