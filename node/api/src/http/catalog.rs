//! Handlers that read the service catalog. Each of them starts a [`read::CatalogRead`].

pub(crate) mod budget;
pub(crate) mod health;
pub(crate) mod nodes;
pub(crate) mod read;
pub(crate) mod selection;
pub(crate) mod services;
pub(crate) mod summaries;
