//! Node configuration (name, cookie, limits and TLS), and startup and connection errors.

mod config;

#[doc(no_inline)]
pub use crate::epmd::EpmdMode;
pub use crate::transport::tls::{TlsConfig, TlsError, TlsFailure};
pub use crate::transport::{ConnectError, HandshakeFailure, StartError};
pub use config::{Config, Cookie, CookieError, Limits, default_epmd_port};
