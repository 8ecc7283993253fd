//! The decisions of a takeover, in which a recovered or promoted datacenter continues the work of lost servers. Each
//! module declares the port through which it reaches other datacenters. docs/internals/takeover.md has the protocol.

pub mod fencing;
pub mod handback;
pub mod promotion;
pub mod reattachment;
pub mod rivals;
pub mod succession;
