//! The CLI, the commands in the manual, and the compatibility of the HTTP API with existing clients.

mod client_example;
mod closed_output;
mod command_line;
mod consul_api;
mod dev;
mod manual;
mod misplaced_secrets;
mod released_api;
mod saved_logins;
mod scripts;
mod tables;
mod user_text;
