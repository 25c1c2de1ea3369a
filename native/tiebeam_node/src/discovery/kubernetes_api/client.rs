//! A minimal HTTPS client for the API server, using a service account's CA certificate and token.

use std::future::pending;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, HOST, HeaderValue, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::super::DiscoveryError;
use crate::transport::tls::{Tls, TlsConfig};

/// Timeout for a whole request, including the connection setup.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum response size in bytes, enough for about 2,000 pods. An endpoint list is a hundred times
/// smaller.
const MAX_BYTES: usize = 16 * 1024 * 1024;

/// Maximum number of characters quoted from a server error message.
const MAX_MESSAGE: usize = 512;

/// A response with a status other than 200.
#[derive(Debug, thiserror::Error)]
#[error("{server}: {status}: {message}")]
struct Refused {
    server: Uri,
    status: StatusCode,
    message: String,
}

/// Whether the resource is forbidden (403) or not found (404).
pub(super) fn is_refused(error: &DiscoveryError) -> bool {
    let refused = error.downcast_ref::<Refused>();
    refused.is_some_and(|refused| {
        matches!(
            refused.status,
            StatusCode::FORBIDDEN | StatusCode::NOT_FOUND
        )
    })
}

/// Sends a `GET` for `path`, relative to the server URL's own path, and returns the body. A
/// redirect is an error, because following it would leak the token.
pub(super) async fn get(
    server: &Uri,
    path: &str,
    token: &str,
    authorities: &Path,
) -> Result<Bytes, DiscoveryError> {
    match timeout(
        TOTAL_TIMEOUT,
        send_request(server, path, token, authorities),
    )
    .await
    {
        Ok(Err(error)) if !error.is::<Refused>() => Err(format!("{server}: {error}").into()),
        Ok(reply) => reply,
        Err(_) => Err(format!(
            "{server}: request timed out after {} s",
            TOTAL_TIMEOUT.as_secs()
        )
        .into()),
    }
}

async fn send_request(
    server: &Uri,
    path: &str,
    token: &str,
    authorities: &Path,
) -> Result<Bytes, DiscoveryError> {
    let (Some(authority), Some(host)) = (server.authority(), server.host()) else {
        return Err("the address has no host".into());
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let mut bearer = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| "invalid characters in the service account token")?;
    bearer.set_sensitive(true);
    let request = Request::get(format!("{}{path}", server.path().trim_end_matches('/')))
        .header(HOST, authority.as_str())
        .header(AUTHORIZATION, bearer)
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "tiebeam")
        .body(Empty::<Bytes>::new())?;

    let tls = Tls::load(&TlsConfig::new(authorities))?;
    let stream = TcpStream::connect((host, server.port_u16().unwrap_or(443))).await?;
    let stream = tls.connect(host, stream).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_BYTES)
            .collect()
            .await;
        let body = body.map_err(|error| match error.is::<LengthLimitError>() {
            true => {
                format!("response is longer than {MAX_BYTES} bytes; narrow the selector").into()
            }
            false => error,
        })?;
        let body = body.to_bytes();
        match status {
            StatusCode::OK => Ok(body),
            _ => {
                let refused = Refused {
                    server: server.clone(),
                    status,
                    message: message(&body),
                };
                Err(refused.into())
            }
        }
    };
    tokio::select! {
        biased;
        reply = exchange => reply,
        // A connection that closes cleanly has already delivered everything that it received.
        error = async { match connection.await {
            Ok(()) => pending().await,
            Err(error) => error,
        } } => Err(error.into()),
    }
}

/// An error response: an object of kind `Status`.
#[derive(Deserialize)]
struct Status {
    message: String,
}

fn message(body: &[u8]) -> String {
    let text = match serde_json::from_slice(body) {
        Ok(Status { message }) => message,
        Err(_) => String::from_utf8_lossy(&body[..body.len().min(MAX_MESSAGE)]).into_owned(),
    };
    text.chars().take(MAX_MESSAGE).collect()
}
