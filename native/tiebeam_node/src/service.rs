//! Rust services: executables that an Elixir application builds, supervises and calls like a
//! module. Requires the feature `service`.
//!
//! ```no_run
//! use std::process::ExitCode;
//!
//! struct Billing;
//!
//! #[tiebeam_node::service]
//! impl Billing {
//!     /// Adds two integers.
//!     fn add(&self, a: i64, b: i64) -> i64 {
//!         a + b
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> ExitCode {
//!     tiebeam_node::service::run(async |_context| Ok(Billing)).await
//! }
//! ```
//!
//! `mix tiebeam.gen.service billing` generates such a crate and its Elixir module. The
//! [guide](crate::guide::services) covers both sides.

mod arguments;
mod backlog;
mod barrier;
mod batch;
mod blocking;
mod channel;
mod context;
#[allow(missing_docs, reason = "public only for generated code")]
mod contract;
mod dispatcher;
mod environment;
mod frame;
mod handle;
mod health;
mod init_arg;
mod input;
#[allow(missing_docs, reason = "public only for generated code")]
mod invocation;
mod lazy_node;
mod lifecycle;
mod local;
mod log;
mod memory;
mod parent;
mod parts;
mod probe;
mod readers;
mod remote;
#[allow(missing_docs, reason = "public only for generated code")]
mod reply;
mod request;
mod responder;
mod rpc;
mod secrets;
#[cfg(unix)]
mod signals;
#[allow(missing_docs, reason = "public only for generated code")]
mod specialization;
mod streaming;
mod timing;

pub use context::{Context, NoCluster, NoNode};
#[doc(no_inline)]
pub use futures_core::Stream;
pub use handle::Handle;
pub use init_arg::InitArgError;
pub use lifecycle::{InitError, run};
pub use log::logger_layer;
pub use request::Request;

/// A type whose methods Elixir can call. Implemented by [`#[service]`](macro@crate::service).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a service",
    note = "add `#[tiebeam_node::service]` to the `impl` block with the methods to export"
)]
pub trait Interface: Send + Sync + Sized + 'static {
    #[doc(hidden)]
    fn definition() -> __private::Definition<Self>;
}

/// Used by generated code. Not a public API.
#[doc(hidden)]
pub mod __private {
    pub use crate::service::contract::{Definition, Method, Type};
    pub use crate::service::invocation::{Failure, Invocation, blocking, encoded, unit};
    pub use crate::service::specialization::{Fallible, Of, traits};
    pub use crate::term::Binary;
}
