//! Prints the roots in the trust bundle, and the number of certificates in use under each.

use std::{env, error::Error, io::Write};

use carrack_client::{Client, endpoints};
use rustls::RootCertStore;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    print_roots(&env::var("CARRACK_HTTP_ADDR")?, &env::var("CARRACK_TOKEN")?, &mut std::io::stdout()).await
}

pub(crate) async fn print_roots(address: &str, token: &str, out: &mut dyn Write) -> Result<(), Box<dyn Error>> {
    // For an https:// address, add the certificates in server-ca.pem to the store.
    let client = Client::new(address, RootCertStore::empty())?.with_token(Some(token.into()));
    let status = client.send(endpoints::READ_CA_STATUS.request()).await?;

    for root in &status.roots {
        let in_use: u64 = root.leaves.iter().map(|count| count.current).sum();
        writeln!(out, "{} is {}, with {in_use} certificates in use", root.id, root.phase)?;
    }
    Ok(())
}
