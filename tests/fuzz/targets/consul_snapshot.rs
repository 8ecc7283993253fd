//! Checks that the server can parse all data that the CLI extracts from a Consul snapshot.

#![no_main]

use carrack_server::consul::{ConsulExport, snapshot};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    // The snapshot archive's checksums would reject almost every mutated input, so the input is also parsed as the
    // archive's `state.bin` file.
    for export in [snapshot::read(bytes), snapshot::read_state(bytes)].into_iter().flatten() {
        let sent = serde_json::to_vec(&export).unwrap();
        assert_eq!(serde_json::from_slice::<ConsulExport>(&sent).unwrap().tokens.len(), export.tokens.len());
    }
});
