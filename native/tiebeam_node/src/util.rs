//! Utilities with no dependency on the node.

pub(crate) mod causes;
pub(crate) mod deferred_log;
pub(crate) mod excerpt;
pub(crate) mod host;
pub(crate) mod keyed_notify;
pub(crate) mod list;
pub(crate) mod log;
pub(crate) mod log_filter;
pub(crate) mod log_throttle;
pub(crate) mod loopback;
pub(crate) mod panic;
pub(crate) mod paused_clock;
pub(crate) mod pending_sockets;
pub(crate) mod private_file;
pub(crate) mod publisher;
pub(crate) mod resolver;
pub(crate) mod stream;
pub(crate) mod sync;
pub(crate) mod time;
