//! Tests the cgroup layouts of the kubelet and systemd, and the paths that a workload can forge.

use super::*;

const UID: &str = "2c48913c-b29f-11e7-9350-020968147796";
const OTHER_UID: &str = "9f1c0d52-7b0e-4c8a-8d0e-5a4f6b1c2d3e";
const ALL: &Inspection = &Inspection { pods: true, units: true, allowed_cgroups: Vec::new() };
const UNITS: &Inspection = &Inspection { pods: false, units: true, allowed_cgroups: Vec::new() };

fn container() -> String {
    "0123456789abcdef".repeat(4)
}

fn pod(uid: &str) -> Workload {
    Workload::Pod { uid: uid.into(), container: container() }
}

/// Returns the cgroup of a container for each QoS class, with the cgroupfs driver and with the systemd driver.
fn layouts(uid: &str) -> [[String; 3]; 2] {
    let id = container();
    let escaped = uid.replace('-', "_");
    let classes = ["", "burstable", "besteffort"];

    let cgroupfs = classes.map(|class| format!("/kubepods/{class}/pod{uid}/{id}").replace("//", "/"));
    let systemd = classes.map(|class| match class {
        "" => format!("/kubepods.slice/kubepods-pod{escaped}.slice/cri-containerd-{id}.scope"),
        _ => format!("/kubepods.slice/kubepods-{class}.slice/kubepods-{class}-pod{escaped}.slice/crio-{id}.scope"),
    });
    [cgroupfs, systemd]
}

/// Returns `path` as the kernel shows it in a cgroup namespace whose root is `root`.
fn relative(path: &str, root: &str) -> String {
    let shared = path.split('/').zip(root.split('/')).take_while(|(one, other)| one == other).count();
    let names = root.split('/').skip(shared).map(|_| "..").chain(path.split('/').skip(shared));
    format!("/{}", Vec::from_iter(names).join("/"))
}

/// Identifies a process in the agent's PID namespace.
fn identify(listing: &str, own: &str, inspection: &Inspection) -> Workload {
    super::identify(listing, PidNamespace::Shared, own, inspection)
}

/// Identifies a process in its own PID namespace.
fn isolated_at(path: &str, inspection: &Inspection) -> Workload {
    super::identify(&format!("0::{path}\n"), PidNamespace::Foreign, "", inspection)
}

fn allowing(paths: &[&str]) -> Inspection {
    let allowed_cgroups = paths.iter().map(|path| path.parse().expect("the path is invalid")).collect();
    Inspection { allowed_cgroups, ..Inspection::default() }
}

/// Identifies a process with cgroup v2, and checks that cgroup v1 gives the same result.
fn at(path: &str, inspection: &Inspection) -> Workload {
    let unified = identify(&format!("0::{path}\n"), "0::/\n", inspection);
    let legacy = identify(&format!("12:rdma:/\n4:cpu,cpuacct:{path}\n1:name=systemd:{path}\n0::/\n"), "", inspection);
    assert!(unified == legacy || is_refused(&unified) && is_refused(&legacy), "{path}: {unified:?}, {legacy:?}");
    unified
}

fn is_refused(workload: &Workload) -> bool {
    matches!(workload, Workload::Unidentified(_))
}

#[test]
fn identifies_pods_of_every_qos_class_from_the_host_and_from_pods_of_every_class() {
    for (callers, agents) in layouts(UID).iter().zip(layouts(OTHER_UID)) {
        for caller in callers {
            assert_eq!(at(caller, ALL), pod(UID), "{caller}");
            for agent in &agents {
                assert_eq!(at(&relative(caller, agent), ALL), pod(UID), "{caller} from {agent}");
                assert_eq!(at(&relative("/system.slice/web.service", agent), ALL), Workload::Process);
            }
        }
    }
}

#[test]
fn ignores_cgroups_that_a_container_creates_below_its_own() {
    for (own, victim) in layouts(UID).concat().iter().zip(layouts(OTHER_UID).concat()) {
        assert_eq!(at(&format!("{own}{victim}"), ALL), pod(UID));
        assert_eq!(at(&format!("{own}/system.slice/web.service"), ALL), pod(UID));
    }
}

#[test]
fn refuses_a_pod_cgroup_outside_of_the_kubelets_tree() {
    let parents = ["/user.slice/user-1000.slice/user@1000.service", "/system.slice/web.service", "/../../../docker/a"];
    for victim in layouts(UID).concat() {
        for parent in parents {
            assert!(is_refused(&at(&format!("{parent}{victim}"), ALL)), "{parent}{victim}");
        }
    }

    for parent in ["", "/..", "/burstable"] {
        assert!(is_refused(&at(&format!("{parent}/pod{UID}/{}", container()), ALL)), "{parent}");
    }
}

#[test]
fn refuses_containers_that_cannot_be_identified() {
    let id = container();
    let escaped = UID.replace('-', "_");
    for path in [
        format!("/kubepods/burstable/pod{}/{id}", UID.replace('-', "")),
        format!("/kubepods/pod{UID}"),
        format!("/../../../pod{UID}/other"),
        format!("/kubepods.slice/kubepods-pod{escaped}.slice/crio-conmon-{id}.scope"),
        format!("/system.slice/containerd.service/kubepods-pod{escaped}.slice:cri-containerd:{id}"),
        format!("/system.slice/docker-{id}.scope"),
        "/../sibling".into(),
        "/".into(),
    ] {
        assert!(is_refused(&at(&path, ALL)), "{path}");
    }

    for listing in ["", "0::relative\n", "invalid\n"] {
        assert!(is_refused(&identify(listing, "", ALL)), "{listing}");
    }
}

#[test]
fn accepts_a_custom_cgroup_root_only_if_the_agent_runs_below_it() {
    let [caller, agent] = [UID, OTHER_UID].map(|uid| format!("4:cpu:/custom/root{}\n", layouts(uid)[0][1]));
    assert_eq!(identify(&caller, &agent, ALL), pod(UID));
    assert!(is_refused(&identify(&caller, "4:cpu:/\n", ALL)));
}

#[test]
fn refuses_conflicting_lines() {
    let [one, other] = [UID, OTHER_UID].map(|uid| layouts(uid)[0][0].clone());
    let web = "/system.slice/web.service";
    let api = "/system.slice/api.service";

    for (cpu, systemd) in [(&*one, &*other), (&one, web), ("/user.slice", &one), (web, api), (web, "/user.slice")] {
        assert!(is_refused(&identify(&format!("4:cpu:{cpu}\n1:name=systemd:{systemd}\n"), "", ALL)), "{cpu} {systemd}");
    }

    let without_cpu_accounting = format!("4:cpu:/system.slice\n1:name=systemd:{web}\n0::{web}\n");
    assert_eq!(identify(&without_cpu_accounting, "", ALL), Workload::Unit("web.service".into()));
}

#[test]
fn identifies_only_services_of_the_system_instance() {
    for (path, unit) in [
        ("/system.slice/web.service", "web.service"),
        ("/system.slice/system-web.slice/web@1.service", "web@1.service"),
        ("/system.slice/_memory.service", "memory.service"),
        ("/system.slice/api.service/system.slice/web.service", "api.service"),
        (&format!("/system.slice/web.service/libpod-payload-{}", container()), "web.service"),
    ] {
        assert_eq!(at(path, UNITS), Workload::Unit(unit.into()));
    }

    for path in [
        "/user.slice/user-1000.slice/user@1000.service/app.slice/web.service",
        "/machine.slice/machine-a.scope/system.slice/web.service",
        "/lxc.payload.a/system.slice/web.service",
        "/../system.slice/web.service",
        "/",
    ] {
        assert_eq!(at(path, UNITS), Workload::Process, "{path}");
    }

    assert_eq!(at("/system.slice/web.service", &Inspection { pods: true, ..Inspection::default() }), Workload::Process);
}

#[test]
fn identifies_a_pod_that_stays_in_the_runtimes_unified_cgroup() {
    let [own, other] = [UID, OTHER_UID].map(|uid| layouts(uid)[0][1].clone());
    let hybrid = |unified: &str| identify(&format!("4:cpu:{own}\n1:name=systemd:{own}\n0::{unified}\n"), "", ALL);

    assert_eq!(hybrid("/system.slice/containerd.service"), pod(UID));
    assert_eq!(hybrid("/../../../../system.slice/k3s.service"), pod(UID));
    assert!(is_refused(&hybrid(&other)));
}

#[test]
fn refuses_a_foreign_pid_namespace_only_if_pods_are_identified() {
    for path in [
        "/lxc.payload.guest/system.slice/web.service",
        "/lxc.payload.guest.slice/web.service",
        "/lxc.payload.guest.service",
        "/machine.slice/systemd-nspawn@guest.service",
        "/machine.slice/machine-guest.scope/payload",
        "/nomad.slice/share.slice/task.scope",
        "/system.slice/runtime.service/web.service",
        "/user.slice/user-1000.slice/user@1000.service",
        "/../../../../lxc.payload.guest/system.slice/web.service",
    ] {
        assert!(is_refused(&isolated_at(path, ALL)), "{path}");
        assert!(!is_refused(&isolated_at(path, UNITS)), "{path}");
        assert!(!is_refused(&at(path, ALL)), "{path}");
    }
}

#[test]
fn a_system_service_may_have_its_own_pid_namespace() {
    assert_eq!(isolated_at("/system.slice/web.service", ALL), Workload::Unit("web.service".into()));
    assert_eq!(isolated_at("/../../../../shop.slice/shop-web.slice/web@1.service", ALL), Workload::Process);

    let with_cpu_cgroup = |path: &str| {
        let listing = format!("4:cpu:{path}\n1:name=systemd:/system.slice/nomad.service\n");
        super::identify(&listing, PidNamespace::Foreign, "", ALL)
    };
    assert_eq!(with_cpu_cgroup("/system.slice"), Workload::Unit("nomad.service".into()));
    assert!(is_refused(&with_cpu_cgroup("/nomad/task")));
}

#[test]
fn the_allowed_cgroups_restrict_every_caller_except_pods() {
    for pods in [false, true] {
        let inspection = &Inspection { pods, ..allowing(&["/system.slice/", "/lxc.payload.web"]) };
        assert_eq!(at("/system.slice/web.service", inspection), Workload::Process);
        assert_eq!(isolated_at("/lxc.payload.web/init.scope", inspection), Workload::Process);

        for path in ["/", "/user.slice/system.slice", "/lxc.payload.web2", "/../system.slice/web.service"] {
            assert!(is_refused(&at(path, inspection)), "{path}");
        }

        let workload = isolated_at(&layouts(UID)[0][0], inspection);
        assert!(if pods { workload == pod(UID) } else { is_refused(&workload) });
    }
}

#[test]
fn allowing_the_hosts_own_cgroups_admits_no_container() {
    for entry in ["/", "/system.slice"] {
        let inspection = &allowing(&[entry]);

        assert_eq!(isolated_at("/system.slice/web.service", inspection), Workload::Process);
        assert!(is_refused(&isolated_at("/system.slice/guest.service/payload", inspection)));
        assert!(is_refused(&at(&format!("/system.slice/docker-{}.scope", container()), inspection)));
    }
}
