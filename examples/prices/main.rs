//! Publishes live prices to a Phoenix page. Each order from the page raises a price.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::Node;
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::setup::{Config, Cookie};
use tiebeam_node::term::{Term, from_term};

#[derive(Serialize)]
struct Price {
    item: &'static str,
    pence: i64,
    sold: u32,
}

/// Broadcast by the page: `{:buy, "tea"}`.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Order {
    Buy(String),
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let mut stop = shutdown_signal()?;
    let config = Config::new("prices@127.0.0.1", Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    node.keep_connected(["app@127.0.0.1"]);

    let pubsub = node.phoenix_pubsub("Prices.PubSub")?;
    let mut orders = pubsub.subscribe("orders");
    println!("{} is up; press Ctrl-C to stop", node.name());

    let mut prices = [("cocoa", 410), ("coffee", 450), ("tea", 320)].map(|(item, pence)| Price {
        item,
        pence,
        sold: 0,
    });
    let mut indices = (0..prices.len()).cycle();
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    loop {
        let changed = tokio::select! {
            _ = ticks.tick() => indices.next().map(|index| &mut prices[index]),
            Some(order) = orders.recv() => sell(&mut prices, &order),
            _ = &mut stop => break,
        };
        if let Some(price) = changed {
            price.pence = (price.pence + rand::random_range(-4..=4)).max(100);
            pubsub.broadcast_event("prices", "price", price)?;
        }
    }
    node.stop().await;
    Ok(())
}

/// Sells the ordered item, if it exists, and raises its price.
fn sell<'a>(prices: &'a mut [Price], order: &Term) -> Option<&'a mut Price> {
    let order = from_term(order).inspect_err(|error| eprintln!("invalid order {order}: {error}"));
    let Order::Buy(item) = order.ok()?;
    let price = prices.iter_mut().find(|price| price.item == item)?;
    price.sold += 1;
    price.pence += 10;
    Some(price)
}
