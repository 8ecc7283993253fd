//! Cgroups that a workload creates below its own never give it the identity of another workload.

#![no_main]

use carrack_base::cgroup::{Inspection, PidNamespace, Workload, identify};
use libfuzzer_sys::fuzz_target;

const POD: &str = "pod2c48913c-b29f-11e7-9350-020968147796";

fuzz_target!(|input: &str| {
    let inspection = &Inspection { pods: true, units: true, allowed_cgroups: Vec::new() };
    if let Workload::Pod { uid, container } = identify(input, PidNamespace::Foreign, input, inspection) {
        assert!(uid.len() == 36 && container.len() == 64 && input.contains(&container));
    }

    // The kernel refuses a newline in the name of a cgroup.
    let below = input.replace('\n', "");
    let [absolute, relative] =
        ["/kubepods/burstable", "/../.."].map(|parent| format!("{parent}/{POD}/{}", "a".repeat(64)));
    for own in [&*absolute, &relative, "/system.slice/web.service", "/user.slice/user-1000.slice/user@1000.service"] {
        let [expected, found] = [String::new(), format!("/{below}")]
            .map(|rest| identify(&format!("0::{own}{rest}\n"), PidNamespace::Shared, "", inspection));
        let may_refuse = !matches!(expected, Workload::Pod { .. });
        assert!(found == expected || may_refuse && matches!(found, Workload::Unidentified(_)), "{own}: {found:?}");
    }
});
