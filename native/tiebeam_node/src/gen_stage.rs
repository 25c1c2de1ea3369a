//! GenStage producers and consumers with back-pressure, which interoperate with Elixir's `GenStage`
//! on other nodes.
//!
//! A Rust [`Producer`] feeds Elixir consumers, and waits while there is no demand:
//!
//! ```no_run
//! # async fn part(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
//! // In Elixir: subscribe_to: [{{:orders, :"rust@127.0.0.1"}, max_demand: 100}]
//! let orders = node.gen_stage_producer("orders", 100)?;
//! for id in 0..1_000_000 {
//!     orders.send(&id).await?;
//! }
//! orders.finish().await;
//! # Ok(())
//! # }
//! ```
//!
//! A Rust [`Consumer`] receives events from an Elixir producer, and sends more demand only as it
//! reads them:
//!
//! ```no_run
//! # async fn part(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
//! use tiebeam_node::gen_stage::{Consumer, StageError, SubscribeOptions};
//!
//! let options = SubscribeOptions::new().max_demand(100);
//! let mut counter: Consumer<i64> =
//!     node.gen_stage_consumer(("counter", "app@127.0.0.1"), options)?;
//! loop {
//!     match counter.recv().await {
//!         Ok(Some(number)) => println!("{number}"),
//!         Ok(None) => return Ok(()),
//!         Err(StageError::Misfit { event, .. }) => eprintln!("{event} is not a number"),
//!         Err(error) => return Err(error.into()),
//!     }
//! }
//! # }
//! ```
//!
//! The [guide](crate::guide::gen_stage) shows both languages side by side, and Broadway.
//!
//! Source: *GenStage*, "Message protocol overview".

mod consumer;
mod demand;
mod dispatcher;
mod error;
mod message;
mod producer;

pub use consumer::{Cancel, Consumer, SubscribeOptions};
pub use dispatcher::MAX_SUBSCRIPTIONS;
pub use error::StageError;
pub use producer::Producer;
