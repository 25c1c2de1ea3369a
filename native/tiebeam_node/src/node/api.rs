//! The methods of [`Node`](crate::Node), one file per topic.

// The documentation of `Node` lists the methods in this order; the blank lines keep rustfmt from
// sorting the modules.
mod connections;

mod reconnect;

mod processes;

mod messages;

mod calls;

mod functions;

mod rpc;

mod apply;

pub use apply::Arguments;
