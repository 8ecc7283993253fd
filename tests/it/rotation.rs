//! The rotation of the mesh's root and of the server CA, and the waits that protect their clients.

mod partner_rotation;
mod roots;
mod server_ca;
mod waits;
