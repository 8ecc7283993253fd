//! The summary that `carrack dev` prints after startup: the addresses, the link to the web UI, and commands to try.

use std::io::Write;

use carrack_authority::text::error_text::counted;
use carrack_cli::output::shell_quote;

use super::{
    CALLER, DevError, DevOptions, SERVICE,
    layout::{Dev, ENVIRONMENT},
};
use crate::cli::access::ui::SignInLink;

impl Dev {
    pub(super) async fn print_summary(
        &self,
        is_first_start: bool,
        token: &str,
        output: &mut (dyn Write + Send),
    ) -> Result<(), DevError> {
        let DevOptions { datacenters, servers, .. } = self.options;
        let list_addresses = |address: &dyn Fn(u8) -> String| {
            Vec::from_iter((0..datacenters).map(|position| format!("{} (dc{})", address(position), position + 1)))
                .join("  ")
        };
        let api = list_addresses(&|position| self.address(position));
        let agents = list_addresses(&|position| self.agent_address(position));

        // The user may have deleted the token, or removed the server.
        let link = SignInLink::create(&self.client(0, Some(token))?).await;
        let link = link.map_or_else(|error| format!("no link: {error}"), |link| link.url);

        let demo = if is_first_start {
            format!(
                "The service {CALLER} in dc{datacenters} has connected to {SERVICE} in dc1 over mTLS. An intention \
                 allows that, and no other connection."
            )
        } else {
            "The datacenters have restarted with their data.".into()
        };
        let directory = self.absolute()?;
        let environment = shell_quote(&directory.join(ENVIRONMENT).display().to_string());
        let grant = format!(
            "carrack acl binding-rule create --method unix --selector 'unix.uid == {}' --bind-type service --bind-name",
            rustix::process::geteuid().as_raw()
        );

        let text = format!(
            "
Running {} with {} and an agent{}.
{demo}

  Web UI    {link}
            The link works once. `carrack ui` prints another.
  HTTP API  {api}
  Agents    {agents}
  Data      {}

In a second terminal:

  source {environment}
  carrack status                       # the servers and the CA
  carrack intention explain {CALLER} {SERVICE}    # why {CALLER} may connect
  carrack ca rotate --watch            # replace the root while they keep connecting

To register your program on port 8080 as {SERVICE}, and reach it by name on port 9000:

  {grant} {SERVICE}
  {grant} {CALLER}
  carrack proxy --service {SERVICE} --listen 127.0.0.1:8443 --to localhost:8080 --register &
  carrack proxy --service {CALLER} --upstream {SERVICE}=127.0.0.1:9000 &
  carrack service list {SERVICE}             # its instances and their health

Ctrl-C stops it.
",
            counted(datacenters.into(), "datacenter"),
            counted(servers.into(), "server"),
            if datacenters > 1 { " each" } else { "" },
            directory.display(),
        );

        let written = output.write_all(text.as_bytes()).and_then(|()| output.flush());
        written.map_err(|source| DevError::File { path: "standard output".into(), source })
    }
}
