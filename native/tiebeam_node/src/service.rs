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

mod channel;
#[allow(missing_docs, reason = "public only for generated code")]
mod contract;
mod dispatcher;
mod handle;
#[allow(missing_docs, reason = "public only for generated code")]
mod invocation;
mod lifecycle;
mod log;
mod remote;
mod responder;

pub use dispatcher::request::Request;
#[doc(no_inline)]
pub use futures_core::Stream;
pub use handle::Handle;
pub use lifecycle::context::{Context, NoCluster, NoNode};
pub use lifecycle::init_arg::InitArgError;
pub use lifecycle::{InitError, run};
pub use log::logger_layer;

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
    pub use crate::service::contract::specialization::{Fallible, Of, traits};
    pub use crate::service::contract::{Definition, Method, Type};
    pub use crate::service::invocation::{Failure, Invocation, blocking, encoded, unit};
    pub use crate::term::Binary;
}
