//! Handlers that operate a datacenter: members, agents, federation, upgrades, health and status.

pub(crate) mod activity;
pub(crate) mod agents;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod clock;
pub(crate) mod federation;
pub(crate) mod health;
pub(crate) mod members;
pub(crate) mod one_time_tokens;
pub(crate) mod raft;
pub(crate) mod status;
pub(crate) mod takeover;
pub(crate) mod ui_sign_in;
pub(crate) mod upgrade;
