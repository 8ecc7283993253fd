//! The sessions and permission checks of the web UI, without a browser. `tests/foreign/web_ui.rs` drives its pages.

mod credentials;
mod diagnosis;
mod hidden_data;
mod nested_json;
mod oidc;
mod revocations;
mod search;
mod services;
mod sessions;

use std::process::Command;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::{Http, HttpResponse, get, put},
    server::Server,
    tokens::{self, team_administrator},
    wait,
};
use serde_json::{Value, json};

const VIEWS: [&str; 9] = ["", "trust", "rotation", "certificates", "agents", "intentions", "mtls", "access", "audit"];

fn from_own_page(server: &Server) -> Http {
    server.client().with_header("origin", &format!("http://{}", server.http))
}

#[track_caller]
fn cookie(response: &HttpResponse) -> String {
    let header = response.header("set-cookie").unwrap_or_else(|| panic!("{}", response.body));
    assert!(header.contains("; HttpOnly; SameSite=Lax"), "{header}");
    header.split(';').next().expect("the cookie has no value").into()
}

#[track_caller]
fn sign_in(server: &Server, token: &str) -> String {
    cookie(
        &from_own_page(server).post_form("/ui/sign-in", &format!("token={token}")).expect("the server did not respond"),
    )
}

fn csrf_token(client: &Http) -> String {
    let page = get(client, "/ui/intentions").body;
    page.split("name=\"csrf\" value=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("the page has no CSRF token")
        .into()
}

fn create_token(cluster: &Cluster, flags: &[&str]) -> Value {
    let token = tokens::create_with_cli(cluster, flags);
    cluster.wait_until_known(tokens::secret(&token));
    token
}

#[test]
fn a_link_works_once_and_its_session_works_on_every_server_until_the_token_is_deleted() {
    let mut cluster = Cluster::form(3);
    let token = create_token(&cluster, &["--policy", "global-management"]);
    let [secret, accessor] = ["SecretID", "AccessorID"]
        .map(|field| token[field].as_str().expect("the token has no AccessorID or no SecretID"));

    let link = cluster.servers[0].carrack(secret, &["ui"]).expect_output();
    let path = &link.trim()[link.find("/ui/").expect("the output has no link to the web UI")..];
    let session = cookie(&get(&cluster.servers[1].client(), path));
    assert!(!link.contains(&secret[..8]) && !session.contains(&secret[..8]));

    for server in &cluster.servers {
        let repeated = get(&server.client(), path);
        assert!(repeated.status == 403 && repeated.header("set-cookie").is_none(), "{}", repeated.body);

        for view in VIEWS.map(|view| format!("/ui/{view}")) {
            assert_eq!(get(&server.client(), &view).status, 303);
            let page = get(&server.client().with_header("cookie", &session), &view);
            assert!(page.status == 200 && !page.body.contains(secret), "{view}: {}", page.body);
            assert!(page.header("content-security-policy").is_some_and(|policy| policy.contains("script-src 'self';")));
        }
        assert_eq!(get(&server.client().with_header("cookie", &session), "/v1/carrack/status").status, 403);
    }

    let logins = cluster.carrack(&["audit", "list", "--action", "ui.login", "--log", "logins", "--actor", accessor]);
    assert_eq!(logins.expect_output().matches("ui.login").count(), 1);

    let wait_until_signed_out = |cluster: &Cluster, session: &str| {
        wait::until("the session to end", || {
            let pages = cluster
                .servers
                .iter()
                .map(|server| get(&server.client().with_header("cookie", session), "/ui/").status);
            wait::holds(Vec::from_iter(pages) == [303; 3], String::new)
        });
    };
    cluster.carrack(&["acl", "token", "delete", accessor]).expect_output();
    wait_until_signed_out(&cluster, &session);

    let session = sign_in(cluster.any(), &cluster.token);
    cluster.carrack(&["ca", "rotate", "--server-ca"]).expect_output();
    wait_until_signed_out(&cluster, &session);

    // The UI must keep working during an outage, when operators need it most.
    cluster.wait_until_caught_up();
    cluster.servers[1..].iter_mut().for_each(Server::kill);
    let client = cluster.servers[0].client().with_header("cookie", &sign_in(&cluster.servers[0], &cluster.token));
    wait::until("the outage on the overview", || {
        let page = get(&client, "/ui/").body;
        wait::holds(page.contains("Issuing has stopped in dc1") && page.contains("no_leader"), || page.clone())
    });
}

#[test]
fn a_write_needs_the_origin_the_csrf_token_and_the_permission_and_is_audited() {
    let cluster = Cluster::form(1);
    let server = cluster.any();
    let halt = "/ui/actions/halt";
    let post =
        |client: &Http, path: &str, form: &str| client.post_form(path, form).expect("the server did not respond");
    let session = sign_in(server, &cluster.token);
    let client = from_own_page(server).with_header("cookie", &session);
    let other = sign_in(server, &cluster.token);
    let form = format!("csrf={}", csrf_token(&client));

    let without_origin = server.client().with_header("cookie", &session);
    for origin in ["http://other.example", "null", "http://127.0.0.1:1"] {
        assert_eq!(post(&without_origin.with_header("origin", origin), halt, &form).status, 403);
    }
    assert_eq!([post(&without_origin, halt, &form).status, post(&client, halt, "").status], [403; 2]);
    assert_eq!(post(&from_own_page(server).with_header("cookie", &other), halt, &form).status, 403);
    assert_eq!(post(&server.client(), "/ui/sign-in", &format!("token={}", cluster.token)).status, 403);
    assert!(get(&client, &format!("{halt}?{form}")).body.contains("carrack ca halt"));

    let api = from_own_page(server).with_token(&cluster.token);
    assert_eq!(
        api.send("PUT", "/v1/carrack/halt", Some(&json!({ "Halted": true })))
            .expect("the server did not respond")
            .status,
        403
    );

    let service = create_token(&cluster, &["--service-identity", "web"]);
    let limited = from_own_page(server).with_header("cookie", &sign_in(server, tokens::secret(&service)));
    assert_eq!(post(&limited, halt, &format!("csrf={}", csrf_token(&limited))).status, 403);
    assert_eq!(
        VIEWS.map(|view| get(&limited, &format!("/ui/{view}")).status),
        [303, 403, 403, 403, 403, 200, 403, 403, 403]
    );
    assert_eq!(server.status(&cluster.token).expect("failed to read the server's status")["Halted"], false);

    let save = |fields: &str| post(&client, "/ui/actions/save-intention", &format!("{form}&effect=allow&{fields}"));
    assert!(save("source=-a&destination=b&review=1").body.contains("carrack intention create --allow -- -a b"));
    let invalid = save("source=a+b&destination=db&description=kept");
    assert!(invalid.status == 400 && invalid.body.contains("value=\"kept\""), "{}", invalid.body);

    assert_eq!(save("source=*/*&destination=*").status, 303);
    let matrix = get(&client, "/ui/intentions").body;
    assert!(
        matrix.contains("other namespaces") && matrix.contains("1 intention<") && !matrix.contains("Unknown"),
        "{matrix}"
    );

    let halted = post(&client, halt, &form);
    assert_eq!(
        (halted.status, &server.status(&cluster.token).expect("failed to read the server's status")["Halted"]),
        (303, &Value::Bool(true))
    );

    let request = halted.header("x-carrack-request-id").expect("the response has no request ID");
    let record = cluster.carrack(&["audit", "list", "--request-id", request, "--format", "json"]).expect_json();
    assert_eq!(
        [&record["Action"], &record["Actor"]["Type"], &record["Address"]],
        ["issuance.halt", "token", "127.0.0.1"]
    );

    for next in ["//other.example/ui/", "https://other.example/ui/", "/ui/%0d%0aSet-Cookie:x"] {
        let signed_in = post(&from_own_page(server), "/ui/sign-in", &format!("token={}&next={next}", cluster.token));
        assert_eq!(signed_in.header("location"), Some("/ui/"));
    }
}

#[test]
fn a_namespace_administrator_gets_only_usable_links_and_names_in_its_namespace() {
    let cluster = Cluster::form(1);
    let team = team_administrator(&cluster.client());
    let client = from_own_page(cluster.any()).with_header("cookie", &sign_in(cluster.any(), team.token().unwrap()));

    let form = format!("csrf={}&effect=allow&source=web&destination=db", csrf_token(&client));
    assert_eq!(client.post_form("/ui/actions/save-intention", &form).unwrap().status, 303);
    let stored = team.read("/v1/connect/intentions").unwrap();
    assert_eq!([&stored[0]["SourceNS"], &stored[0]["DestinationNS"]], ["team"; 2]);

    let mut links = vec!["/ui/intentions".to_owned()];
    let mut visited = 0;
    while let Some(link) = links.get(visited).cloned() {
        let page = get(&client, &link);
        assert!(page.status < 400, "{link}: {}", page.body);

        for rest in page.body.split("href=\"").skip(1) {
            let link = rest.replace("&amp;", "&").replace("&#x2f;", "/").split(['"', '#']).next().unwrap().to_owned();
            if link.starts_with("/ui/") && !links.contains(&link) && links.len() < 200 {
                links.push(link);
            }
        }
        visited += 1;
    }

    assert!(
        ["/ui/access", "/ui/intentions/edit?"].iter().all(|prefix| links.iter().any(|link| link.starts_with(prefix))),
        "{links:?}"
    );
}

#[test]
fn pages_report_omitted_rows_and_keep_untrusted_text_out_of_copyable_commands() {
    let cluster = Cluster::form(1);
    let server = cluster.any();
    let directory = tempfile::tempdir().unwrap();
    let operator = server.client().with_token(&cluster.token);
    let session = sign_in(server, &cluster.token);
    let client = from_own_page(server).with_header("cookie", &session);

    for number in 0..20 {
        let body = json!({ "Action": if number == 19 { "allow" } else { "deny" } });
        put(&operator, &format!("/v1/connect/intentions/exact?source=s{number:02}&destination=db"), &body);
    }

    let matrix = get(&client, "/ui/intentions?view=matrix").body;
    assert!(matrix.contains("sources not shown") && matrix.contains(">1 with an allow"), "{matrix}");

    let form = format!("csrf={}&effect=allow&source=a&destination=b&review=1", csrf_token(&client));
    let review = client.post_form("/ui/actions/save-intention", &format!("{form}&description=x%03%15id%1b")).unwrap();
    assert!(review.body.contains("carrack intention create"), "{}", review.body);
    let copied = |page: &str| {
        Vec::from_iter(page.split("data-copy=\"").skip(1).map(|rest| rest.split('"').next().unwrap().to_owned()))
    };
    assert!(!copied(&review.body).concat().contains(char::is_control), "{}", review.body);

    let rules = r#"effect=permissions&permissions=[{"Action":"deny","HTTP":{"PathPrefix":"/admin/*"}}]"#;
    let pattern_review = client.post_form("/ui/actions/save-intention", &form.replace("effect=allow", rules)).unwrap();
    for page in
        [pattern_review, get(&client, "/ui/certificates?service=web-*"), get(&client, "/ui/audit?action=token.*")]
    {
        assert!(page.body.contains("is compared literally"), "{}", page.body);
    }

    let crafted = get(&client, "/ui/certificates?dc=%60carrack+injected%60").body;
    assert!(!copied(&crafted).concat().contains("injected"), "{crafted}");

    let _agent = Agent::join(&cluster, "host-1", directory.path());
    assert!(get(&client, "/ui/agents").body.contains("id=\"agent-host-1\""));

    let mut curl = Command::new("curl");
    let cookies = format!("Cookie: other=café; {session}");
    curl.args(["--silent", "--noproxy", "*", "--header", &cookies, &format!("http://{}/ui/agents", server.http)]);
    assert!(String::from_utf8_lossy(&curl.output().unwrap().stdout).contains("host-1"));
}

#[test]
fn the_cookie_is_secure_over_tls_and_a_setting_turns_the_ui_off() {
    let cluster = Cluster::form(1);
    let origin = format!("https://{}", cluster.any().https);
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--include", "--noproxy", "*", "--header", &format!("Origin: {origin}")]);
    curl.args(["--data", &format!("token={}", cluster.token), &format!("{origin}/ui/sign-in"), "--cacert"]);

    let output = curl
        .arg(cluster.any().data_directory().join("server-ca.pem"))
        .output()
        .expect("failed to run curl; check that it is installed");
    assert!(String::from_utf8_lossy(&output.stdout).contains("; SameSite=Lax; Secure"), "{output:?}");

    let disabled = Cluster::builder(1).flags(&["--ui-disabled"]).form();
    assert_eq!(["/ui", "/ui/sign-in"].map(|path| get(&disabled.any().client(), path).status), [501; 2]);
    assert!(disabled.carrack(&["ui"]).errors.contains("ui.disabled"));
}

#[test]
fn editing_an_intention_keeps_its_id_and_meta() {
    let cluster = Cluster::form(1);
    let server = cluster.any();
    let api = server.client().with_token(&cluster.token);
    let browser = from_own_page(server).with_header("cookie", &sign_in(server, &cluster.token));

    let intention =
        json!({ "SourceName": "web", "DestinationName": "db", "Action": "allow", "Meta": { "owner": "a" } });
    let created = api.send("POST", "/v1/connect/intentions", Some(&intention)).expect("the server did not respond");
    let path = format!("/v1/connect/intentions/{}", created.json()["ID"].as_str().expect("the intention has no ID"));

    let form = format!("csrf={}&source=web&destination=db&effect=deny&description=one%0D%0Atwo", csrf_token(&browser));
    browser.post_form("/ui/actions/save-intention", &form).expect("the server did not respond");
    let edited = get(&api, &path).json();
    assert_eq!((&edited["Action"], &edited["Meta"]), (&json!("deny"), &intention["Meta"]));

    let page = get(&browser, "/ui/intentions/edit?source=web&destination=db").body;
    assert!(page.contains(">one\ntwo</textarea>"), "{page}");

    cluster.carrack(&["intention", "create", "web", "db", "--allow"]).expect_output();
    let edited = get(&api, &path).json();
    assert_eq!((&edited["Action"], &edited["Meta"]), (&json!("allow"), &intention["Meta"]));
}
