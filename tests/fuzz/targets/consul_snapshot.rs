//! The server can parse every export that the CLI reads from a Consul snapshot.

#![no_main]

use carrack_daemon::consul::{ConsulExport, snapshot};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    // The archive's checksums would reject almost every mutation, so the input is also read as `state.bin`.
    for export in [snapshot::read(bytes), snapshot::read_state(bytes)].into_iter().flatten() {
        let sent = serde_json::to_vec(&export).unwrap();
        assert_eq!(serde_json::from_slice::<ConsulExport>(&sent).unwrap().tokens.len(), export.tokens.len());
    }
});
