//! The servers of one datacenter: formation, membership, restarts, listeners, storage and status.

mod address_changes;
mod bootstrap_expect;
mod clocks;
mod deployment;
mod disk_space;
mod formation;
mod hosts;
mod https_certificate;
mod key_encryption;
mod members;
mod older_servers;
mod open_files;
mod restart;
mod slow_links;
mod startup;
mod status_problems;
mod tls_versions;
