//! The steps that need the Elixir node to be a member.

use std::time::{Duration, Instant};

use tiebeam_node::membership::ClusterEvent;
use tokio::process::Command;

use super::page::Page;
use super::services::Counter;
use super::{Demo, ELIXIR, RUST1, RUST2, STEP_TIMEOUT, event_name, time};
use crate::failure::Failure;

impl Demo {
    pub(super) async fn lookup(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("Elixir finds a Rust process in the registry")?;
        page.rust(r#"node.start_registered_server(&registry, "visits", Counter(0)).await?"#)?;
        let registry = self.cluster.registry();
        let started = self
            .node
            .start_registered_server(&registry, "visits", Counter(0));
        started
            .await
            .map_err(|error| Failure::new(error.to_string()))?;

        let code = "pid = Tiebeam.Registry.whereis(Demo.Cluster, \"visits\")\n\
                    {node(pid), GenServer.call(pid, {:add, 1})}";
        let registered = r#"is_pid(Tiebeam.Registry.whereis(Demo.Cluster, "visits"))"#;
        self.until(registered, "true").await?;
        self.show(page, code, &format!("{{:\"{RUST1}\", 1}}")).await
    }

    pub(super) async fn failover(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("The Elixir leader is killed, and a Rust node takes over")?;
        // Any voter can win the first election.
        let transfer = "Tiebeam.Leader.step_down(Demo.Cluster, node())\n\
                        {:ok, leader, _term} = Tiebeam.Leader.await(Demo.Cluster, 5_000)\n\
                        leader == node()";
        self.until(transfer, "true").await?;
        let code = "{:ok, _revision} = Tiebeam.KV.put(Demo.Cluster, \"orders\", 42)\n\
                    {:ok, leader, _term} = Tiebeam.Leader.await(Demo.Cluster, 5_000)\n\
                    leader";
        self.show(page, code, &format!(":\"{ELIXIR}\"")).await?;

        let leader = self.cluster.leader();
        let old_term = leader.term();
        let start = Instant::now();
        if let Some(elixir) = &mut self.elixir {
            page.note(&format!("kill -9 {}", elixir.os_pid()))?;
            elixir.kill()?;
        }
        page.rust("cluster.leader().current()")?;
        let successor = loop {
            match leader.current() {
                Some((node, term)) if term > old_term && node.as_str() != ELIXIR => break node,
                _ if start.elapsed() > STEP_TIMEOUT => {
                    return page.check("no new leader", false, "a Rust node");
                }
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        };
        page.check(
            &format!("{successor}, within {}", time(start.elapsed())),
            true,
            "",
        )?;

        page.rust(r#"cluster.kv().get::<i64>("orders").await?"#)?;
        let entry = self.cluster.kv().get::<i64>("orders").await;
        let entry = entry.map_err(|error| Failure::new(error.to_string()))?;
        let value = entry.map_or("None".to_owned(), |entry| entry.value.to_string());
        page.check(&value, value == "42", "42")?;

        page.rust("events.recv().await")?;
        let event = self.event().await?;
        let passed = matches!(&event, ClusterEvent::Down(member) if member.node.as_str() == ELIXIR);
        page.check(&event_name(&event), passed, &format!("Down({ELIXIR})"))
    }

    pub(super) async fn leave(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("A node leaves gracefully")?;
        let command = format!("kill -TERM {}", self.rust2.os_pid());
        page.note(&command)?;
        Command::new("sh").args(["-c", &command]).status().await?;
        page.rust("events.recv().await")?;
        let event = self.event().await?;
        let passed = matches!(&event, ClusterEvent::Left(member) if member.node.as_str() == RUST2);
        page.check(&event_name(&event), passed, &format!("Left({RUST2})"))
    }
}
