//! A program stops trusting a revoked root even if its certificate cannot be renewed.

use std::fs;

use carrack_tests::{agent::Agent, cluster::Cluster, openssl::expect_openssl, renewal::Renewal, roots, tokens, wait};

use super::rotate;

#[test]
fn roots_are_updated_and_reloaded_after_the_token_is_deleted() {
    let cluster = Cluster::form(1);
    let scratch = tempfile::tempdir().unwrap();
    let path = |name: &str| scratch.path().join(name).display().to_string();
    let read = |name: &str| fs::read_to_string(path(name)).map_err(|error| format!("{name}: {error}"));
    // The copy appears by a rename, so that the test never reads a part of it.
    let hook = |writer: &str| format!("sh -c 'cp {0}/roots.pem {0}.$$ && mv {0}.$$ {0}.loaded'", path(writer));

    let token = tokens::create_with_cli(&cluster, &["--service-identity", "web"]);
    let secret = tokens::secret(&token);
    let password_file = path("password");
    fs::write(path("token"), secret).unwrap();
    fs::write(&password_file, "secret").unwrap();

    let start_renewal = |writer: &str| {
        let flags = ["--token", secret, "--exec", &hook(writer), "--pkcs12-password-file", &password_file];
        Renewal::start(&cluster, "web", path(writer).as_ref(), &flags)
    };
    let _running = start_renewal("running");
    let restarted = start_renewal("restarted");

    let table = format!(
        "[[files]]\nservice = 'web'\ndirectory = {:?}\ntoken_file = {:?}\nexec = {:?}\npkcs12_password_file = {password_file:?}",
        path("files"),
        path("token"),
        hook("files")
    );
    fs::write(path("agent.toml"), table).unwrap();
    let mut agent = Agent::new("agent", scratch.path());
    agent.flags = vec!["--config".into(), path("agent.toml")];
    agent.start(Some(&cluster.agent_token("web-1")));

    let writers = ["running", "restarted", "files"];
    let [old_roots, ..] = writers.map(|writer| wait::until("the first reload", || read(&format!("{writer}.loaded"))));
    restarted.stop();

    // A wrong server address must not replace the roots.
    let arguments = ["leaf", "get", "web", "--renew", "--out", &path("restarted")];
    let other = Cluster::builder(1).flags(&["--trust-domain", "other.test"]).form();
    assert_eq!(other.any().carrack(secret, &arguments).code, Some(1));
    assert_eq!(read("restarted/roots.pem").unwrap(), old_roots);

    let old_root = roots::active_id(&cluster);
    cluster.carrack(&["acl", "token", "delete", token["AccessorID"].as_str().unwrap()]).expect_output();
    rotate(&cluster);
    cluster.carrack(&["ca", "revoke", "--root", &old_root, "--force"]).expect_output();
    let new_roots = roots::bundle_pem(&cluster);
    let _restarted = start_renewal("restarted");

    for writer in writers {
        wait::until(&format!("the reload of `{writer}` without the revoked root"), || {
            let loaded = read(&format!("{writer}.loaded"))?;
            wait::holds(loaded.trim() == new_roots.trim(), || loaded)
        });

        let store = path(&format!("{writer}/web.p12"));
        let store = expect_openssl(&["pkcs12", "-in", &store, "-passin", "pass:secret", "-nodes"]);
        assert!(store.contains(new_roots.trim()) && !store.contains(old_roots.trim()), "{writer}");
        assert!(store.contains("PRIVATE KEY") && read(&format!("{writer}/web.combined.pem")).is_ok(), "{writer}");
    }
}
