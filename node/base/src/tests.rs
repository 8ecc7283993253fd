//! Test support that the `carrack` crate shares.

pub(crate) mod manual_tables;
mod waits_table;
