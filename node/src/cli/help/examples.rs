//! The examples in the help and man pages of the most used commands.

use clap::Command;

/// Each command, with the arguments of its examples.
pub(crate) const EXAMPLES: &[(&str, &[&str])] = &[
    ("dev", &["--data-dir ./try"]),
    ("status", &["--quiet", "--dc dc2 --field Leader.NodeName"]),
    ("server", &["--config /etc/carrack/server.toml", "--join @b.token --advertise-address 10.0.0.2"]),
    ("agent", &["--join @web-1.token --data-dir ./agent"]),
    ("agent list", &["--dc dc2"]),
    ("config validate", &["--config /etc/carrack/server.toml --strict"]),
    ("token join", &["--node b --out b.token"]),
    ("token agent", &["--node web-1 --ttl 30m --out web-1.token"]),
    ("members list", &["--field NodeName"]),
    ("members remove", &["c"]),
    ("leaf get", &["web --out ./web", "web --out ./web --renew --signal HUP:/run/nginx.pid"]),
    ("leaf list", &["--service web"]),
    ("leaf revoke", &["3f:a2:91:0c --reason 'key compromise' --watch"]),
    ("sign", &["--csr web.csr --ttl 24h"]),
    ("service list", &["--dc dc2", "web --field MeshAddress"]),
    ("service names", &["web --dns web.internal --ip 10.0.0.7"]),
    ("acme credential create", &["web --out acme.env"]),
    ("jwt get", &["web --audience sts.amazonaws.com --out web.jwt"]),
    ("ca roots", &["--pem", "--field TrustDomain"]),
    ("ca config", &["LeafCertTTL=24h"]),
    ("ca rotate", &["--plan", "--watch"]),
    ("ca status", &["--watch"]),
    ("bundle show", &["--pem"]),
    ("federation token", &["--datacenter dc2 --out dc2.token"]),
    ("acl bootstrap", &["--out management.token"]),
    ("acl token create", &["--service-identity web --out web.token", "--policy payments --ttl 8h --field SecretID"]),
    ("acl token read", &["self"]),
    ("acl token update", &["5c1e7a90 --add-policy billing --remove-role intern"]),
    ("acl policy create", &["--name payments --rules @payments.hcl"]),
    ("acl role create", &["--name developer --policy payments"]),
    ("acl role update", &["developer --add-service-identity web"]),
    ("namespace create", &["team-a --description 'Team A'"]),
    (
        "login",
        &["--oidc", "--oidc --device --namespace team-a", "--method ci --bearer-token-file job.jwt --out ci.token"],
    ),
    ("intention create", &["--allow api web", "--deny '*' db"]),
    ("intention check", &["api web --field Allowed"]),
    ("intention explain", &["api web --method GET --path /admin"]),
    ("inject", &["--image registry.example.com/carrack:TAG web.yaml"]),
    (
        "proxy",
        &[
            "--service web --listen 0.0.0.0:8443 --to 127.0.0.1:8080 --register",
            "--service api --upstream web=127.0.0.1:9000",
        ],
    ),
    ("envoy bootstrap", &["web --listen 0.0.0.0:8443 --to 127.0.0.1:8080"]),
    ("snapshot save", &["dc1.backup"]),
    ("snapshot restore", &["dc1.backup --plan"]),
    ("audit list", &["--since 24h --action token.create"]),
];

pub(crate) fn with_examples(root: Command) -> Command {
    root.mut_subcommands(|command| add_examples(command, ""))
}

fn add_examples(command: Command, prefix: &str) -> Command {
    let path = format!("{prefix}{}", command.get_name());
    let command = command.mut_subcommands(|subcommand| add_examples(subcommand, &format!("{path} ")));

    let Some((_, examples)) = EXAMPLES.iter().find(|(name, _)| *name == path) else { return command };
    let lines: Vec<_> = examples.iter().map(|arguments| format!("  carrack {path} {arguments}")).collect();
    command.after_help(format!("Examples:\n{}", lines.join("\n")))
}
