//! Runs a node in production: settings from the environment, signals, and graceful shutdown.
//!
//! ```no_run
//! use tiebeam_node::prelude::*;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let app = Application::from_env().await?; // TIEBEAM_NAME, TIEBEAM_JOIN, ...
//!     shutdown_signal()?.await; // SIGTERM or Ctrl-C
//!     app.shutdown().await; // drain, leave and stop
//!     Ok(())
//! }
//! ```
//!
//! The [guide](crate::guide::rust_application) builds an axum application on this.

mod environment;
mod error;
mod running;
mod settings;
pub(crate) mod shutdown;
mod signal;
pub(crate) mod variables;

pub use error::{ApplicationError, SettingsError};
pub use running::Application;
pub use settings::Settings;
pub use signal::{ShutdownSignal, shutdown_signal};
