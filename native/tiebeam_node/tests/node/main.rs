//! Integration tests on real nodes. They share one binary, because each binary is linked and run
//! separately.

mod actors;
mod addressing;
mod application;
#[cfg(feature = "tls")]
mod certificates;
mod cluster;
#[cfg(feature = "discovery")]
mod discovery;
#[cfg(feature = "discovery")]
mod dns_server;
mod elixir;
mod global;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "kubernetes")]
mod kubernetes_api;
mod large_messages;
mod leadership;
mod logs;
mod nodes;
mod outbox;
mod patterns;
mod paused_clock;
mod pg;
#[path = "../ports/mod.rs"]
mod ports;
mod registry;
mod registry_load;
mod results;
mod service_rows;
#[path = "../skip/mod.rs"]
mod skip;
mod stored_values;
mod streams;
mod system_messages;
mod testing;
mod threads;
#[cfg(feature = "tls")]
mod tls;
mod witness;
