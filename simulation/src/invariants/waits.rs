//! Invariants of the waits for parties that are slow or absent. They compare what programs have loaded with the
//! responses of the HTTP API. They never call `plan::waits`, so a fault in that planner cannot excuse itself.

pub(crate) mod emergency;
pub(crate) mod harm_is_reported;
pub(crate) mod healthy_programs_connect;
pub(crate) mod issuance_survives_absence;
pub(crate) mod program_model;
pub(crate) mod status_clears;
pub(crate) mod waits_end;
