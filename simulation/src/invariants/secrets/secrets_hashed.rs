//! Invariant: the secrets of ACL tokens and join tokens never appear in plaintext on a disk, in a log entry or in a
//! snapshot. Consul stores ACL token secrets in plaintext, but carrack stores digests, as OWASP's session guidance
//! recommends. A client only receives a secret after its entry is written, so writes are searched after a delay, and
//! the remaining writes are searched at the end of the run.

use std::collections::{BTreeSet, VecDeque};

use crate::{
    crypto::registry::{KeyRegistry, Secret, SecretOwner},
    disk::DiskEvent,
    invariants::{
        Invariant, InvariantContext,
        observations::ClientEvent,
        written_bytes::{WrittenBytes, written},
    },
    world::shared::RunContext,
};

const NAME: &str = "secrets_hashed";
/// The delay before a disk write is searched for token secrets. The invariant learns a secret when a client receives
/// it, so the delay exceeds the longest time that a client waits for a response.
const SEARCHED_AFTER_MICROS: u64 = 30 * 1_000_000;

#[derive(Default)]
pub(crate) struct SecretsHashed {
    secrets: KeyRegistry,
    waiting: VecDeque<(u64, WrittenBytes)>,
    known: BTreeSet<(u32, usize)>,
}

impl Invariant for SecretsHashed {
    fn on_disk_event(&mut self, context: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        let Some(written) = written(host, event) else { return };
        if self.known.insert((crc32c::crc32c(&written.bytes), written.bytes.len())) {
            self.waiting.push_back((context.shared.clock.micros(), written));
        }
    }

    fn on_client_event(&mut self, _context: &InvariantContext<'_>, event: &ClientEvent) {
        if let ClientEvent::SecretReceived { what, bytes, text } = event {
            let secret = Secret::new("secret", bytes).with_text(text);
            self.secrets.note(&SecretOwner::Host("a client".into()), what, [secret]);
        }
    }

    fn on_step_end(&mut self, context: &InvariantContext<'_>) {
        let now = context.shared.clock.micros();
        while let Some((_, written)) = self.waiting.pop_front_if(|(at, _)| *at + SEARCHED_AFTER_MICROS < now) {
            self.search(context.shared, &written);
        }
    }

    fn on_run_end(&mut self, context: &InvariantContext<'_>) {
        for (_, written) in std::mem::take(&mut self.waiting) {
            self.search(context.shared, &written);
        }
    }
}

impl SecretsHashed {
    fn search(&self, shared: &RunContext, written: &WrittenBytes) {
        for finding in self.secrets.search(&written.bytes) {
            shared.violate(NAME, format!("{} contains a plaintext secret: {finding}", written.what));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, append, leader_term};

    const TEXT: &str = "8f246b77-f3e1-ff88-5b48-8ec93abf3e05";

    fn log(text: &str) -> InvariantFixture {
        let mut fixture = InvariantFixture::new();
        let mut invariant = SecretsHashed::default();

        let event = DiskEvent::Appended { index: 1, bytes: format!("an entry with {text}").into_bytes().into() };
        fixture.send_disk_event(&mut invariant, "a", &event);
        fixture.send_disk_event(&mut invariant, "a", &append(2, leader_term(1, 1), 5));

        let bytes = uuid::Uuid::parse_str(TEXT).unwrap().as_bytes().to_vec();
        invariant.on_client_event(
            &fixture.context(),
            &ClientEvent::SecretReceived { what: "token".into(), bytes, text: TEXT.into() },
        );
        invariant.on_step_end(&fixture.context());
        fixture.assert_holds();

        invariant.on_run_end(&fixture.context());
        fixture
    }

    #[test]
    fn detects_a_secret_that_was_logged_before_the_client_received_it() {
        log(TEXT).assert_violated(NAME);
        log("8f246b77-0000-ff88-5b48-8ec93abf3e05").assert_holds();
    }
}
