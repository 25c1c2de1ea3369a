//! A Rust node that registers a service and lists the cluster's services:
//! `cargo run --example service_discovery api json http`.

use std::net::Ipv4Addr;

use serde::Deserialize;
use tiebeam_node::Node;
use tiebeam_node::actor::{Answer, ChildSpec, GenServer, Process, ReplyTo, Strategy, Supervisor};
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::registry::{ServiceFilter, ServiceOptions, Services};
use tiebeam_node::setup::{Config, Cookie};
use tiebeam_node::term::Term;

/// Replies to `{:services, tag}` with the names of the live services that have this tag.
struct Api(Services);

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Services(String),
}

impl GenServer for Api {
    type Call = Request;
    type Cast = Term;
    type Reply = Vec<String>;

    async fn handle_call(
        &mut self,
        Request::Services(tag): Request,
        _: &ReplyTo,
        _: &Process,
    ) -> Answer<Vec<String>> {
        let services = self.0.list(&ServiceFilter::alive().tag(tag));
        let names = services.iter().filter_map(|service| service.name.as_str());
        let mut names: Vec<_> = names.map(str::to_owned).collect();
        names.sort();
        Answer::Reply(names)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let mut arguments = std::env::args().skip(1);
    let name = arguments
        .next()
        .ok_or("usage: service_discovery NAME [TAG...]")?;
    let tags = ServiceOptions::new().tags(arguments);

    let stop = shutdown_signal()?;
    let config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let cluster = node.cluster(ClusterConfig::lan()).await?;
    let services = cluster.services();

    // The service is registered before the next child starts, and again after each restart.
    let directory = services.clone();
    let api = ChildSpec::server("api", move || Api(directory.clone()));
    let supervisor = Supervisor::new(Strategy::OneForOne).child(api.service(&services, name, tags));
    supervisor.start(&node).await?;

    // send({:crash, node}, :now) simulates a crash: the node exits without leaving.
    let mut crash = node.spawn("crash")?;

    println!("{} is up; press Ctrl-C to stop", node.name());
    tokio::select! {
        _ = crash.recv() => std::process::exit(1),
        _ = stop => cluster.shutdown().await,
    }
    Ok(())
}
