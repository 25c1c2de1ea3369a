//! Stubs for builds without the `tls` feature.

use std::io;

use super::{TlsConfig, TlsError, TlsFailure};

/// An uninhabited placeholder for the TLS configuration.
pub(crate) enum Tls {}

/// A placeholder for the TLS stream, never constructed.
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
