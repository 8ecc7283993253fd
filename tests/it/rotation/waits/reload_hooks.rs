//! The activation and the removal of a root wait for the reload hooks of connected programs.

use std::time::Duration;

use carrack_tests::{
    cluster::Cluster,
    file_program::FileProgram,
    json::{elements, text},
    roots,
    rotation::{rotate, wait_until_over},
    stall::{self, Deadline, Stalled},
    wait,
};

use super::{handshake, is_in_bundle, issue_peer, open_waits, wait_until_renewed};

const AGENT: &str = "agent/host";
/// The prefix of the ID of the `leaf get --renew` process.
const RENEWAL: &str = "service/default/db/";
/// How long carrack waits for a program before it proceeds.
const ROUTINE_WAIT: Duration = Duration::from_secs(75);
const EMERGENCY_WAIT: Duration = Duration::from_secs(30);

/// Returns those of [`AGENT`] and [`RENEWAL`] that block a change, in this order.
fn blocking_parties(cluster: &Cluster) -> Vec<&'static str> {
    let waits = open_waits(cluster);
    let blocking = waits.iter().filter(|entry| entry["State"] == "blocking");
    let ids: Vec<&str> = blocking.flat_map(|entry| elements(&entry["Parties"])).map(text).collect();

    [AGENT, RENEWAL].into_iter().filter(|party| ids.iter().any(|id| id.starts_with(*party))).collect()
}

/// Waits until exactly `parties` block a change that is still pending.
#[track_caller]
fn expect_blocked_by(
    cluster: &Cluster,
    parties: &[&str],
    deadline: Deadline,
    is_pending: impl Fn() -> bool,
) -> Result<(), Stalled> {
    let is_blocked = wait::until(&format!("{parties:?} to block the change"), || {
        let blocking = blocking_parties(cluster);
        if !is_pending() {
            return Ok(false);
        }

        wait::holds(blocking == parties, || format!("{:?}", open_waits(cluster)))?;
        Ok(true)
    });

    deadline.check(wait::holds(is_blocked, || format!("the change did not wait for {parties:?}")))
}

/// Starts a rotation without cross-signing, and returns its ID when the hooks that load the new root are blocked.
fn rotate_with_blocked_hooks(cluster: &Cluster, programs: [&FileProgram; 2]) -> u64 {
    for program in programs {
        wait_until_renewed(cluster, program);
        program.block_on_new_roots();
    }

    // The pause lets a program that has just started report its first load. Until then, it blocks nothing.
    let rotation = rotate(cluster, &["--without-cross-signing", "--pause-before", "activate"]);
    for program in programs {
        program.wait_until_blocked();
    }

    cluster.carrack(&["ca", "resume"]).expect_output();
    rotation
}

#[test]
fn a_root_without_cross_signing_is_activated_after_the_reload_hooks_unless_it_is_forced() {
    stall::repeat(activate_with_blocked_hooks);
}

fn activate_with_blocked_hooks() -> Result<(), Stalled> {
    let cluster = Cluster::form(1);
    let web = FileProgram::new("web");
    let db = FileProgram::new("db");
    let _agent = web.start_agent(&cluster, "host");
    let _renewal = db.start_renewal(&cluster);

    let first_root = roots::active_id(&cluster);
    let deadline = Deadline::after(ROUTINE_WAIT);
    let rotation = rotate_with_blocked_hooks(&cluster, [&web, &db]);
    expect_blocked_by(&cluster, &[AGENT, RENEWAL], deadline, || roots::active_id(&cluster) == first_root)?;

    web.unblock();
    expect_blocked_by(&cluster, &[RENEWAL], deadline, || roots::active_id(&cluster) == first_root)?;

    db.unblock();
    assert_eq!(wait_until_over(&cluster, rotation), "finished");
    let client = issue_peer(&cluster, "after-reload");
    for program in [&web, &db] {
        deadline.check(handshake(&client, program))?;
    }

    // In the second rotation, the agent's hook is the one that stays blocked.
    let second_root = roots::active_id(&cluster);
    let deadline = Deadline::after(ROUTINE_WAIT);
    let rotation = rotate_with_blocked_hooks(&cluster, [&web, &db]);
    db.unblock();
    expect_blocked_by(&cluster, &[AGENT], deadline, || roots::active_id(&cluster) == second_root)?;

    deadline.check(cluster.carrack(&["ca", "rotate", "--force-activate"]).output_or_reason())?;
    wait::until("the forced activation", || {
        let blocking = blocking_parties(&cluster);
        if roots::active_id(&cluster) != second_root {
            return Ok(());
        }

        assert!(blocking.is_empty(), "the forced activation waits for {blocking:?}");
        Err(format!("rotation {rotation} has not activated its root"))
    });
    assert!(handshake(&issue_peer(&cluster, "after-force"), &web).is_err());

    Ok(())
}

#[test]
fn a_compromised_root_stays_until_the_program_has_loaded_its_new_certificate() {
    stall::repeat(revoke_with_a_blocked_hook);
}

fn revoke_with_a_blocked_hook() -> Result<(), Stalled> {
    let mut cluster = Cluster::form(1);
    let program = FileProgram::new("web");
    let _agent = program.start_agent(&cluster, "host");

    // This server joins last, so it has not signed the program's certificate.
    cluster.add("b");
    let old_root = roots::active_id(&cluster);
    program.block_on_new_issuer();

    // On a slow machine, the command can time out before the server is removed. It is idempotent.
    let deadline = Deadline::after(EMERGENCY_WAIT);
    wait::until("the revocation", || cluster.carrack(&["ca", "revoke", "--server", "b"]).output_or_reason());

    program.wait_until_blocked();
    expect_blocked_by(&cluster, &[AGENT], deadline, || is_in_bundle(&cluster, &old_root))?;
    deadline.check(handshake(&issue_peer(&cluster, "during-reload"), &program))?;

    program.unblock();
    wait_until_renewed(&cluster, &program);
    wait::until("the removal of the compromised root", || {
        wait::holds(!is_in_bundle(&cluster, &old_root), || format!("{:?}", open_waits(&cluster)))
    });
    assert_eq!(handshake(&issue_peer(&cluster, "after-reload"), &program), Ok(()));

    Ok(())
}
