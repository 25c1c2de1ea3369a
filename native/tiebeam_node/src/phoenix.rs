//! Phoenix integration: `Phoenix.PubSub` topics, and events for channels and LiveViews.
//!
//! ```no_run
//! # async fn part(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! node.connect("web@127.0.0.1").await?;
//! // In Elixir: {Phoenix.PubSub, name: MyApp.PubSub}
//! let pubsub = node.phoenix_pubsub("MyApp.PubSub")?;
//! pubsub.wait_for_node(Duration::from_secs(5)).await?;
//!
//! // Like Phoenix.PubSub.broadcast(MyApp.PubSub, "prices", {:price, "tea", 320})
//! pubsub.broadcast("prices", &(tiebeam_node::Atom::of("price"), "tea", 320))?;
//!
//! // Like Phoenix.PubSub.subscribe(MyApp.PubSub, "orders")
//! let mut orders = pubsub.subscribe("orders");
//! while let Some(order) = orders.recv().await {
//!     println!("{order}");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Start with [`Node::phoenix_pubsub`](crate::Node::phoenix_pubsub). The
//! [guide](crate::guide::phoenix_pubsub) shows both languages side by side. BEAM nodes only need
//! `Phoenix.PubSub` 2.0 or later with its default adapter.

mod dispatchers;
mod groups;
mod message;
mod payload;
mod pubsub;
mod server;
mod topics;

pub use message::Broadcast;
pub use pubsub::{PubSub, PubSubError};
pub use topics::Subscription;
