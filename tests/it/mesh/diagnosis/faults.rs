//! Each test breaks a working pair in several ways. The first line must name the cause, and a repair must end the fault
//! without a further connection, unless the test opens one.

use std::{fs, io::Write, net::TcpStream};

use carrack_tests::{
    discovery::{Application, Caller, Datacenter},
    file_program::FileProgram,
    ports::free_address,
    proxy::Proxy,
    rotation::rotate,
    wait,
};

use super::{Diagnoser, HttpInstance, step_status, wait_for_status, wait_until_calls_fail};

#[test]
fn a_denial_names_its_intention_and_the_printed_command_repairs_it() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &["api", "web"]);
    let web = host.start_instance("web", "one");
    let caller = host.start_caller("api", "web");
    let diagnoser = Diagnoser::new(&datacenter, "api web");
    caller.wait_to_reach(&["one"]);
    diagnoser.wait_until_passed();

    let port = web.application.address.port();
    for (change, phrase) in [
        ("intention delete api web".into(), "the default policy denies".into()),
        ("intention create --deny api web".into(), "the intention api => web denies".into()),
        (format!("intention create --deny * web:{port}"), format!("the intention * => web:{port} denies")),
    ] as [(String, String); 3]
    {
        datacenter.run(&change);
        wait_until_calls_fail(&caller);

        diagnoser.repair(&diagnoser.wait_for_fault("denied", &["Authorization fails", &phrase]));
        diagnoser.wait_until_passed();
        caller.wait_to_reach(&["one"]);
    }

    Diagnoser::new(&datacenter, "api web:1").wait_for_fault("port_not_served", &["on the host n1"]);
    Diagnoser::new(&datacenter, "api wbe").wait_for_fault("no_certificate", &["wbe has no current certificate"]);
}

#[test]
fn a_stopped_application_proxy_or_agent_is_named_with_its_host() {
    let datacenter = Datacenter::form();

    // A host that may act as a service does not count as running it.
    let front = datacenter.add_host("front", &["api", "web"]);
    let mut back = datacenter.add_host("back", &["api", "web"]);
    let mut web = back.start_instance("web", "one");
    let caller = front.start_caller("api", "web");
    let diagnoser = Diagnoser::new(&datacenter, "api web");
    caller.wait_to_reach(&["one"]);

    web.application.stop();
    wait_until_calls_fail(&caller);
    let diagnosis = diagnoser.wait_for_fault("instance_critical", &["Discovery fails", "on back", "refused"]);
    assert_eq!(step_status(&diagnosis, "authorization"), "passed");
    web.application.listen();
    diagnoser.wait_until_passed();

    drop(web);
    wait_until_calls_fail(&caller);
    diagnoser.wait_for_fault("no_instance", &["its proxy on the host back has exited"]);
    let _web = back.start_instance("web", "two");
    diagnoser.wait_until_passed();

    caller.wait_to_reach(&["two"]);
    back.agent.kill();
    wait::until("a failure without the agent", || {
        wait::holds(caller.call().is_err(), || "the connection succeeded".into())?;
        let result = diagnoser.run(&[]);
        wait::holds(result.code == Some(3), || result.output)
    });
    diagnoser.wait_for_fault("agent_disconnected", &["every agent of web is disconnected"]);
    back.agent.start(None);
    caller.wait_to_reach(&["two"]);
    diagnoser.wait_until_passed();

    drop(caller);
    diagnoser.wait_for_fault("proxy_exited", &["the proxy of api on the host front has exited"]);
    let _caller = front.start_caller("api", "db");
    diagnoser.wait_for_fault("no_upstream", &["on the host front has no upstream for web"]);
}

#[test]
fn a_listed_address_that_is_wrong_is_found_from_the_reports() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &["api", "web", "db"]);
    let mut web = host.start_instance("web", "one");
    let db = host.start_instance("db", "other");
    let diagnoser = Diagnoser::new(&datacenter, "api web");

    let start_caller = |remote| {
        let address = free_address();
        Caller { proxy: host.start_proxy("api", &format!("--upstream web={address}@{remote}")), address }
    };
    for (remote, code, phrase) in [
        (free_address(), "unreachable", "refused"),
        (db.address, "certificate_rejected", "svc/db"),
        (web.application.address, "handshake", "failed a TLS handshake"),
    ] {
        let caller = start_caller(remote);
        wait::until("the failure to be reported", || {
            wait::holds(caller.call().is_err(), || "the connection succeeded".into())?;
            let output = diagnoser.run(&["--format", "json"]).output;
            wait::holds(output.contains(&format!("\"{code}\"")), || output)
        });
        diagnoser.wait_for_fault(code, &["Observation fails", phrase, &remote.to_string()]);
    }

    let caller = start_caller(web.address);
    assert_eq!(step_status(&diagnoser.wait_until_passed(), "discovery"), "skipped");

    web.application.stop();
    wait_until_calls_fail(&caller);
    diagnoser.wait_for_fault("application_down", &["on the host n1", &web.application.address.to_string()]);
    web.application.listen();
    diagnoser.wait_until_passed();
}

#[test]
fn http_faults_name_the_port_the_request_or_the_status() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &["api", "web"]);
    let undeclared = HttpInstance::start(&host, false);
    let caller = host.start_caller("api", "web");
    let diagnoser = Diagnoser::new(&datacenter, "api web");
    wait_for_status(&caller, "/200", Some(200));

    let rules = host.directory.path().join("rules.json");
    fs::write(&rules, r#"[{"Action": "allow", "HTTP": {"PathRegex": "/(200|500|cut|hang)"}}]"#).unwrap();
    datacenter.run(&format!("intention create api web --permissions {}", rules.display()));
    wait_for_status(&caller, "/200", None);
    diagnoser.wait_for_fault("undeclared_http_port", &["on the host n1", &undeclared.port.to_string()]);

    drop(undeclared);
    let _declared = HttpInstance::start(&host, true);
    wait_for_status(&caller, "/200", Some(200));
    diagnoser.wait_until_passed();

    wait_for_status(&caller, "/204?secret=hunter2", Some(403));
    let diagnosis = diagnoser.wait_for_fault("denied_request", &["GET /204"]);
    assert!(!diagnosis.to_string().contains("hunter2"), "{diagnosis}");
    Diagnoser::new(&datacenter, "api web --path /204").wait_for_fault("request_denied", &["Authorization fails"]);
    Diagnoser::new(&datacenter, "api web --path /200").wait_until_passed();

    wait_for_status(&caller, "/500", Some(500));
    diagnoser.wait_for_fault("server_error", &["web on the host n1", "status 500"]);

    // A client that left first would end the response itself.
    let mut patient = TcpStream::connect(caller.address).unwrap();
    patient.write_all(b"GET /cut HTTP/1.1\r\nhost: web\r\n\r\n").unwrap();
    diagnoser.wait_for_fault("server_error", &["before its body was complete"]);

    let mut impatient = TcpStream::connect(caller.address).unwrap();
    impatient.write_all(b"GET /hang HTTP/1.1\r\nhost: web\r\n\r\n").unwrap();
    drop(impatient);
    diagnoser.wait_for_fault("server_error", &["the client gave up"]);

    wait_for_status(&caller, "/200", Some(200));
    diagnoser.wait_until_passed();
}

#[test]
fn a_revoked_certificate_and_a_refused_login_fail_the_identity() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &["api", "web"]);
    let _web = host.start_instance("web", "one");
    let caller = host.start_caller("api", "web");
    let diagnoser = Diagnoser::new(&datacenter, "api web");
    caller.wait_to_reach(&["one"]);

    // Otherwise, the agent would replace the certificate immediately.
    datacenter.run("ca halt");
    let trust_domain = datacenter.run("ca roots --field TrustDomain");
    datacenter.run(&format!("leaf revoke --spiffe-id spiffe://{}/ns/default/dc/dc1/svc/api", trust_domain.trim()));
    wait_until_calls_fail(&caller);

    diagnoser.repair(&diagnoser.wait_for_fault("certificate_revoked", &["Identity fails", "api on the host n1"]));
    diagnoser.wait_until_passed();
    caller.wait_to_reach(&["one"]);

    let unbound = datacenter.add_host("n2", &[]);
    let application = Application::start("db");
    let flags = ["--listen", &free_address().to_string(), "--to", &application.address.to_string()];
    let _db = Proxy::start("db", &unbound.socket, &flags);
    Diagnoser::new(&datacenter, "api db").wait_for_fault("login_refused", &["db on the host n2", "binding rule"]);
}

#[test]
fn a_program_that_has_not_loaded_the_new_root_fails_the_trust() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &["api"]);
    let _caller = host.start_caller("api", "web");
    let web = FileProgram::new("web");
    let _agent = web.start_agent(&datacenter.cluster, "files");
    let diagnoser = Diagnoser::new(&datacenter, "api web");

    let wait_until_trusted = || {
        wait::until("the trust to pass", || {
            let output = diagnoser.run(&["--format", "json"]).output;
            let diagnosis = serde_json::from_str(&output).map_err(|error| error.to_string())?;
            wait::holds(web.loaded().is_ok() && step_status(&diagnosis, "trust") == "passed", || output)
        });
    };
    wait_until_trusted();

    web.block_on_new_roots();
    rotate(&datacenter.cluster, &["--without-cross-signing", "--pause-before", "activate"]);
    web.wait_until_blocked();
    datacenter.run("ca resume");
    wait::until("the forced activation", || {
        datacenter.cluster.carrack(&["ca", "rotate", "--force-activate"]).output_or_reason()
    });

    diagnoser.wait_for_fault("root_not_loaded", &["Trust fails", "web on the host files"]);
    web.unblock();
    wait_until_trusted();
}
