//! The CLI signs in with real OpenID providers, through a round-robin proxy in front of three servers. Each test has
//! its own network namespace, so the CLI can listen on its default port.

mod openbao;

use std::fs::{self, File};

use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    foreign::Node,
    oidc::{self, CLI_REDIRECT_URI, NpmProvider},
    round_robin::RoundRobinProxy,
    wait,
};
use serde_json::{Value, json};

use self::openbao::OpenBaoProvider;
use crate::{isolation, providers};

const BROWSER: &str = include_str!("sign_in/browser.js");

/// Three servers behind a proxy. The auth method `sso` gives the group `operators` every permission.
struct Deployment {
    cluster: Cluster,
    proxy: RoundRobinProxy,
}

impl Deployment {
    fn start(method: &Value) -> Self {
        let cluster = Cluster::form(3);
        let config = isolation::directory().join("sso.json").display().to_string();
        fs::write(&config, method["Config"].to_string()).expect("failed to write the settings");

        let create_method = ["acl", "auth-method", "create", "--name", "sso", "--type", "oidc", "--config", &config];
        cluster.carrack(&create_method).expect_output();

        let rule = ["acl", "binding-rule", "create", "--method", "sso", "--selector", "operators in list.groups"];
        let grant = ["--bind-type", "policy", "--bind-name", "global-management"];
        cluster.carrack(&[&rule[..], &grant].concat()).expect_output();
        cluster.wait_until_caught_up();

        Self { proxy: RoundRobinProxy::start(&cluster.servers), cluster }
    }

    /// Returns a command whose only credential is the saved login.
    fn command(&self, arguments: &[&str]) -> Carrack {
        Carrack::new(arguments)
            .env("CARRACK_HTTP_ADDR", format!("http://{}", self.proxy.address))
            .env("XDG_STATE_HOME", isolation::directory())
    }

    /// Runs `carrack login --oidc`, and passes its instruction to `person`. The error is the command's standard error.
    fn sign_in(&self, flag: &str, person: impl FnOnce(&str)) -> Result<(), String> {
        let log = isolation::directory().join("login.log");
        let read_log = || fs::read_to_string(&log).expect("failed to read the log");

        let mut command = self.command(&["login", "--oidc", flag]).into_command();
        command.stderr(File::create(&log).expect("failed to create the log"));
        let mut login = command.spawn().expect("failed to start carrack");

        wait::until("the sign-in URL", || {
            let has_exited = login.try_wait().expect("failed to poll carrack").is_some();
            wait::holds(has_exited || instruction(&read_log()).is_some(), read_log)
        });
        if let Some(instruction) = instruction(&read_log()) {
            person(instruction);
        }

        let status = login.wait().expect("failed to wait for carrack");
        wait::holds(status.success(), read_log)
    }

    /// Changes an intention with the saved login, finds `name` in the audit log, and signs out.
    fn expect_session_of(&self, name: &str, service: &str) {
        self.command(&["intention", "create", "--allow", service, "db"]).run().expect_output();

        wait::until("the person's change in the audit log", || {
            let records = self.command(&["audit", "list", "--format", "json"]).run().output_or_reason()?;
            let line = records.lines().find(|line| line.contains(service)).ok_or_else(|| records.clone())?;
            let record: Value = serde_json::from_str(line).expect("an audit record is not JSON");
            assert_eq!(record["Actor"]["Identity"], name, "{record}");
            Ok(())
        });

        self.command(&["logout"]).run().expect_output();
        self.command(&["acl", "token", "list"]).run().output_or_reason().expect_err("the login outlived the logout");

        let tokens = self.cluster.carrack(&["acl", "token", "list", "--format", "json"]).expect_output();
        assert!(!tokens.contains(name), "{tokens}");
    }
}

/// Returns the rest of the line with the sign-in URL, once the CLI has printed all of it.
fn instruction(log: &str) -> Option<&str> {
    let (_, rest) = log.split_once("to sign in, open ")?;
    Some(rest.split_once('\n')?.0)
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_cli_signs_in_with_oidc_provider_by_redirect_and_by_device_code() {
    let node = Node::with_clients().expect("failed to install the third-party clients");
    let browse = |arguments: &[&str]| {
        node.run(BROWSER, arguments).expect("the browser failed");
    };
    let approve_device = |instruction: &str, account: &str| {
        let (url, code) = instruction.split_once(" and enter the code ").expect("the CLI printed no user code");
        browse(&[url, account, code]);
    };

    isolation::on_loopback(|| {
        let groups = json!({ "alice": ["operators"], "bob": ["sales", "operators"], "carol": ["sales"] });
        let provider = NpmProvider::start(&node, CLI_REDIRECT_URI, &groups).expect("failed to start oidc-provider");
        let deployment = Deployment::start(&provider.method("sso"));

        deployment.sign_in("--no-browser", |url| browse(&[url, "alice"])).unwrap();
        deployment.expect_session_of("alice@example.com", "checkout");

        deployment.sign_in("--device", |instruction| approve_device(instruction, "bob")).unwrap();
        deployment.expect_session_of("bob@example.com", "billing");

        let refusal = deployment.sign_in("--device", |instruction| approve_device(instruction, "carol")).unwrap_err();
        assert!(refusal.contains("binding rule"), "{refusal}");
    });
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_cli_signs_in_with_openbao() {
    let program = providers::openbao();

    isolation::on_loopback(|| {
        let provider = OpenBaoProvider::start(&program);
        let deployment = Deployment::start(&provider.method("sso"));

        let browse = |url: &str| assert_eq!(oidc::visit(&provider.authorize(url)).status, 200);
        deployment.sign_in("--no-browser", browse).unwrap();
        deployment.expect_session_of("alice@example.com", "checkout");

        let refusal = deployment.sign_in("--device", |_| panic!("OpenBao has no device flow")).unwrap_err();
        assert!(refusal.contains("device"), "{refusal}");
    });
}
