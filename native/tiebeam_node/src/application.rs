//! Runs a node in production: settings from the environment, signals, and graceful shutdown.
//!
//! ```no_run
//! use tiebeam_node::prelude::*;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     tracing_subscriber::fmt().init();
//!     let stop = shutdown_signal()?; // SIGTERM or Ctrl-C
//!     let app = Application::from_env().await?; // TIEBEAM_NAME, TIEBEAM_JOIN, ...
//!     stop.await;
//!     app.shutdown().await; // drain, leave and stop
//!     Ok(())
//! }
//! ```
//!
//! The [guide](crate::guide::rust_application) builds an axum application on this.
//!
//! # Logging
//!
//! `tracing_subscriber::fmt().init()` prints the level `info` and above. The similar `fmt::init()`
//! reads `RUST_LOG`, but hides warnings by default if any crate enables the feature `env-filter`.
//!
//! Connections and the cluster log through a queue of 4 MiB, so a stalled subscriber does not delay
//! them. When the queue is full, further entries are dropped and counted.
//! [`Node::stop`](crate::Node::stop) waits up to 500 ms for that queue.
//!
//! A variable that is probably a mistake gets a warning: an unknown `TIEBEAM_*` name, a duration
//! that looks like milliseconds, a variable that was not expanded, a trailing comment, and quotes or
//! whitespace around the cookie. Variables that the build or Kubernetes sets get none.
//!
//! Your own log calls and Rust's panic hook write on the calling thread, so a stalled pipe blocks
//! that process, while the checks pass. Give your subscriber a `tracing_appender::non_blocking`
//! writer, and log panics through the subscriber:
//!
//! ```no_run
//! std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
//! ```
//!
//! # Runtimes
//!
//! A `current_thread` runtime only runs inside `block_on`. If nothing drives the runtime, the node
//! joins, but its rings own no partitions. A synchronous program should keep a multi-threaded
//! runtime.

mod environment;
mod error;
mod names;
mod running;
mod settings;
pub(crate) mod shutdown;
mod signal;
pub(crate) mod variables;
mod warnings;

pub use error::{ApplicationError, SettingsError};
pub use running::Application;
pub use settings::Settings;
pub use signal::{ShutdownSignal, shutdown_signal};

/// What the CLI shares with this crate. Not part of the API.
#[doc(hidden)]
pub mod cli {
    pub use crate::application::variables::{flag, is_empty, trim, trim_path};
    pub use crate::application::warnings::warn_of_unknown_variables;
    pub use crate::util::private_file::write_private;
}
