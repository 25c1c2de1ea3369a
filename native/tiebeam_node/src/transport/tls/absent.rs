//! Replaces rustls in builds without the feature `tls`. Nothing here can be used.

use std::io;

use super::{TlsConfig, TlsError, TlsFailure};

/// The TLS settings, which do not exist in this build.
pub(crate) enum Tls {}

/// A stream inside TLS, which is never made.
pub(crate) type TlsStream<S> = S;

impl Tls {
    pub(crate) fn load(_config: &TlsConfig) -> Result<Self, TlsError> {
        Err(TlsError::NotBuilt)
    }

    pub(crate) fn accepts(&self) -> bool {
        match *self {}
    }

    pub(crate) async fn connect<S>(&self, _host: &str, _stream: S) -> io::Result<TlsStream<S>> {
        match *self {}
    }

    pub(crate) async fn accept<S>(&self, _stream: S) -> io::Result<TlsStream<S>> {
        match *self {}
    }

    pub(super) fn failure(_error: &io::Error) -> Option<TlsFailure> {
        None
    }
}
