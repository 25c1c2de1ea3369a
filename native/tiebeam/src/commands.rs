//! CLI subcommands, one per file.

mod backup;
pub(crate) mod completions;
pub(crate) mod demo;
pub(crate) mod discard;
pub(crate) mod groups;
pub(crate) mod kv;
pub(crate) mod leader;
pub(crate) mod locks;
pub(crate) mod members;
pub(crate) mod names;
pub(crate) mod node;
pub(crate) mod ping;
pub(crate) mod placement;
pub(crate) mod rpc;
mod singletons;
pub(crate) mod status;
pub(crate) mod stepdown;
pub(crate) mod voters;
pub(crate) mod watch;
pub(crate) mod withdraw;
pub(crate) mod work;
