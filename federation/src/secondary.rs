//! The secondary datacenter's side of federation. Its leader replicates the primary's tables, requests issuers and
//! reports the datacenter's status.

mod lost_withdrawals;
mod machine;
mod status;
mod task;

pub use self::{
    machine::{Action, CommitError, Input, MachineOutput, SecondaryMachine},
    status::{SecondaryStatus, StreamError, StreamStatus},
    task::run,
};
