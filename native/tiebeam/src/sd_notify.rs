//! Notifies the service manager, if any, using systemd's `sd_notify` protocol.
//!
//! A notification is one datagram to `NOTIFY_SOCKET`. The existing crates do not support abstract
//! sockets, whose names start with `@`.

use tracing::warn;

/// The node is up. With `Type=notify`, systemd waits for this before starting dependent services.
pub(crate) const READY: &str = "READY=1";

/// The node is shutting down.
pub(crate) const STOPPING: &str = "STOPPING=1";

/// Sends a notification. A failure is only logged.
pub(crate) fn notify(state: &str) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty())
        && let Err(error) = send(&socket, state)
    {
        let socket = socket.to_string_lossy();
        warn!("failed to send {state} to the service manager at {socket}: {error}");
    }
}

#[cfg(unix)]
fn send(socket: &std::ffi::OsStr, state: &str) -> std::io::Result<()> {
    let sender = std::os::unix::net::UnixDatagram::unbound()?;
    sender.send_to_addr(state.as_bytes(), &address(socket)?)?;
    Ok(())
}

#[cfg(unix)]
fn address(socket: &std::ffi::OsStr) -> std::io::Result<std::os::unix::net::SocketAddr> {
    #[cfg(target_os = "linux")]
    {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::ffi::OsStrExt;
        if let Some(name) = socket.as_bytes().strip_prefix(b"@") {
            return std::os::unix::net::SocketAddr::from_abstract_name(name);
        }
    }
    std::os::unix::net::SocketAddr::from_pathname(socket)
}

#[cfg(not(unix))]
fn send(_socket: &std::ffi::OsStr, _state: &str) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
