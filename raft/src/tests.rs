//! Tests of the whole crate that need its private items.

mod released_data;
