//! `tiebeam demo`: runs a short demo cluster on this machine. Every value shown is computed live
//! and checked.

mod child;
mod cluster;
mod page;
mod services;

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::Serialize;
use tiebeam_node::{
    ClusterConfig, ClusterEvent, ClusterEvents, ClusterHandle, Config, Cookie, EpmdMode, Kind,
    Member, Node, RpcError, Status, Term,
};
use tokio::time::timeout;

use self::child::{Common, Started};
use self::page::Page;
use crate::arguments::DemoArguments;
use crate::client;
use crate::failure::Failure;

/// The in-process node, which hosts the services.
const RUST1: &str = "rust1@127.0.0.1";
const RUST2: &str = "rust2@127.0.0.1";
const ELIXIR: &str = "elixir@127.0.0.1";
const VOTERS: [&str; 3] = [ELIXIR, RUST1, RUST2];

const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for the whole demo.
const DEADLINE: Duration = Duration::from_secs(120);

pub(crate) async fn run(arguments: DemoArguments) -> Result<(), Failure> {
    let shutdown = tiebeam_node::shutdown_signal()?;
    // The future owns the nodes, so dropping it always stops them.
    tokio::select! {
        result = timeout(DEADLINE, run_steps(arguments.package)) => match result {
            Ok(result) => result,
            Err(_) => Err(Failure::new(format!("the demo timed out after {DEADLINE:?}"))),
        },
        () = client::reader_gone() => Ok(()),
        signal = shutdown => Err(Failure::new(format!("the demo was interrupted by {signal}"))),
    }
}

async fn run_steps(package: Option<PathBuf>) -> Result<(), Failure> {
    let mut page = Page::new();
    page.title("Tiebeam: BEAM nodes and Rust nodes in one cluster")?;
    let mut demo = Demo::start(&mut page, package.as_deref()).await?;
    match &demo.elixir {
        Some(_) => {
            demo.connect(&mut page).await?;
            demo.elixir_calls_rust(&mut page).await?;
            demo.rust_calls_elixir(&mut page).await?;
            demo.link(&mut page).await?;
        }
        None => demo.connect_without_elixir(&mut page).await?,
    }
    demo.members(&mut page).await?;
    if demo.elixir_is_member {
        demo.lookup(&mut page).await?;
        demo.failover(&mut page).await?;
        demo.leave(&mut page).await?;
    } else {
        demo.kill(&mut page).await?;
    }
    demo.stop().await;
    page.title(&format!("\nAll checks passed in {}.", time(page.elapsed())))?;
    Ok(())
}

/// The nodes of the demo.
struct Demo {
    node: Node,
    cluster: ClusterHandle,
    events: ClusterEvents,
    rust2: Started,
    elixir: Option<Started>,
    /// Whether the Elixir node has the package, and so is a member.
    elixir_is_member: bool,
}

impl Demo {
    async fn start(page: &mut Page, package: Option<&Path>) -> Result<Self, Failure> {
        page.heading("Nodes start")?;
        let begin = Instant::now();
        let cookie = format!("{:016x}", rand::random::<u64>());
        // Use a private epmd to stay isolated from other nodes on this machine.
        let epmd = free_port()?;
        let config = Config::new(RUST1, Cookie::new(cookie.as_str()))
            .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
            .epmd(EpmdMode::Serve, epmd);
        let node = Node::start(config).await?;
        services::start(&node).await?;
        // Without the package, the Elixir node cannot vote.
        let voters: &[&str] = if package.is_some() { &VOTERS } else { &[] };
        let settings = match voters {
            [] => ClusterConfig::fast(),
            _ => ClusterConfig::fast().voters(VOTERS).in_memory(),
        };
        let cluster = node.cluster(settings).await?;
        let events = cluster.subscribe();
        let ready = |name: &str, description: &str, after: Duration| {
            let line = format!("{name:17} {description}, ready after {}", time(after));
            page.check(&line, true, "")
        };
        ready(RUST1, "Rust, in this process", begin.elapsed())?;

        let common = Common {
            cookie: &cookie,
            epmd,
            voters,
        };
        let rust2 = child::rust(common, RUST2, RUST1).await?;
        let description = format!("Rust, process {}", rust2.os_pid());
        ready(RUST2, &description, rust2.after)?;

        let elixir = child::elixir(common, ELIXIR, RUST1, package).await?;
        match &elixir {
            Some(elixir) => {
                let description = format!("{}, process {}", elixir.ready, elixir.os_pid());
                ready(ELIXIR, &description, elixir.after)?;
            }
            None => page.note(
                "Elixir is not installed here, so only Rust nodes run. Install Elixir 1.14 or \
                 later for the full demo.",
            )?,
        }
        Ok(Self {
            node,
            cluster,
            events,
            rust2,
            elixir_is_member: elixir.is_some() && package.is_some(),
            elixir,
        })
    }

    async fn connect(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("The BEAM sees the Rust nodes as ordinary nodes")?;
        if self.elixir_is_member {
            page.note("All three nodes are members of one cluster, and vote in its Raft group.")?;
        } else {
            page.note("This Elixir node uses plain distribution, without Tiebeam.")?;
            let connect = format!("Enum.map([:\"{RUST1}\", :\"{RUST2}\"], &Node.connect/1)");
            self.show(page, &connect, "[true, true]").await?;
        }
        let nodes = format!("[:\"{RUST1}\", :\"{RUST2}\"]");
        let code = "Enum.sort(Node.list())";
        self.until(code, &nodes).await?;
        self.show(page, code, &nodes).await?;
        page.rust("node.nodes()")?;
        let nodes = self.node.nodes();
        let nodes: Vec<&str> = nodes.iter().map(|node| node.as_str()).collect();
        let passed = nodes == [ELIXIR, RUST2];
        page.check(&nodes.join(", "), passed, "both other nodes")
    }

    async fn connect_without_elixir(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("Nodes connect")?;
        page.rust(&format!("node.ping(\"{RUST2}\", timeout).await?"))?;
        let elapsed = self.node.ping(RUST2, STEP_TIMEOUT).await?;
        page.check(&time(elapsed), true, "")?;
        page.rust(&format!(
            "node.rpc(\"{RUST2}\", \"erlang\", \"nodes\", vec![], timeout).await?"
        ))?;
        let nodes = self
            .node
            .rpc(RUST2, "erlang", "nodes", vec![], STEP_TIMEOUT)
            .await?;
        let nodes = nodes.to_string();
        let expected = format!("['{RUST1}']");
        page.check(&nodes, nodes == expected, &expected)
    }

    async fn elixir_calls_rust(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("Elixir calls Rust")?;
        page.note("A GenServer in Rust, with typed requests decoded by serde:")?;
        for (number, sum) in [("40", "40"), ("2", "42")] {
            let code = format!("GenServer.call({{:counter, :\"{RUST1}\"}}, {{:add, {number}}})");
            self.show(page, &code, sum).await?;
        }
        page.note("A Rust function:")?;
        let code = format!(":rpc.call(:\"{RUST1}\", :prices, :total, [[19, 5, 18]])");
        self.show(page, &code, "42").await
    }

    async fn rust_calls_elixir(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("Rust calls Elixir")?;
        page.note("A GenServer in Elixir:")?;
        page.rust(&format!(
            "node.call((\"greeter\", \"{ELIXIR}\"), &Request::Greet(\"Rust\"), timeout).await?"
        ))?;
        let greeting: String = self
            .node
            .call(
                ("greeter", ELIXIR),
                &GreeterRequest::Greet("Rust"),
                STEP_TIMEOUT,
            )
            .await?;
        let expected = format!("Hello Rust at {RUST1}!");
        page.check(&format!("{greeting:?}"), greeting == expected, &expected)?;
        page.note("An Elixir function:")?;
        page.rust(&format!(
            "node.rpc(\"{ELIXIR}\", \"Elixir.String\", \"upcase\", vec![Term::from(\"beam\")], \
             timeout).await?"
        ))?;
        let args = vec![Term::from("beam")];
        let upcase = self
            .node
            .rpc(ELIXIR, "Elixir.String", "upcase", args, STEP_TIMEOUT);
        let upcase = upcase.await?.to_string();
        page.check(&upcase, upcase == "<<\"BEAM\">>", "BEAM")
    }

    async fn link(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("A linked Rust process crashes, and Elixir traps the exit")?;
        let code = format!(
            "Process.flag(:trap_exit, true)\n\
             sensor = :rpc.call(:\"{RUST1}\", :sensor, :start, [])\n\
             Process.link(sensor)\n\
             send(sensor, 104)\n\
             receive do\n  \
               exit -> exit\n\
             after 5_000 -> :nothing end"
        );
        page.elixir(&code)?;
        let exit = self.eval(&code).await?;
        let passed = exit.starts_with("{:EXIT, #PID<") && exit.ends_with(">, {:too_hot, 104}}");
        page.check(&exit, passed, "an exit signal with the reason")
    }

    async fn members(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("All members see the same cluster")?;
        let mut expected = vec![(RUST1, Kind::Rust), (RUST2, Kind::Rust)];
        match (&self.elixir, self.elixir_is_member) {
            (Some(_), true) => expected.insert(0, (ELIXIR, Kind::Beam)),
            // An Elixir node without the package is a plain node, which the members observe.
            (Some(_), false) => expected.insert(0, (ELIXIR, Kind::Plain)),
            (None, _) => {}
        }
        let complete = self.cluster.wait_for(|members| {
            members.len() == expected.len()
                && members.iter().zip(&expected).all(|(member, (node, kind))| {
                    member.node.as_str() == *node
                        && member.kind == *kind
                        && member.status == Status::Alive
                })
        });
        // After a timeout the table shows what is missing.
        let complete = matches!(timeout(STEP_TIMEOUT, complete).await, Ok(Some(_)));
        page.rust("cluster.members()")?;
        self.table(page, complete)?;
        if self.elixir.is_none() {
            return Ok(());
        }
        let elixir = expected
            .iter()
            .map(|(node, kind)| format!("{{:\"{node}\", :{}, :alive}}", kind_name(*kind)))
            .collect::<Vec<_>>();
        let elixir = format!("[{}]", elixir.join(", "));
        let code = match self.elixir_is_member {
            true => {
                "for m <- Tiebeam.members(Demo.Cluster), do: {m.node, m.kind, m.status}".to_owned()
            }
            false => format!(
                "for m <- GenServer.call({{:tiebeam, :\"{RUST1}\"}}, :members), do: \
                 {{m.node, m.kind, m.status}}"
            ),
        };
        self.until(&code, &elixir).await?;
        self.show(page, &code, &elixir).await
    }

    async fn kill(&mut self, page: &mut Page) -> Result<(), Failure> {
        page.heading("A node is killed, and the others detect it")?;
        let pid = self.rust2.os_pid();
        let begin = Instant::now();
        page.note(&format!("kill -9 {pid}"))?;
        self.rust2.kill()?;
        page.rust("events.recv().await")?;
        let event = self.event().await?;
        let passed = matches!(&event, ClusterEvent::Down(member) if member.node.as_str() == RUST2);
        let after = format!("{}, within {}", event_name(&event), time(begin.elapsed()));
        page.check(&after, passed, &format!("Down({RUST2})"))?;
        page.rust("cluster.members()")?;
        let dead = self
            .cluster
            .member(RUST2)
            .is_some_and(|member| member.status == Status::Dead);
        self.table(page, dead)?;
        match self.elixir {
            Some(_) => {
                let nodes = format!("[:\"{RUST1}\"]");
                self.until("Node.list()", &nodes).await?;
                self.show(page, "Node.list()", &nodes).await
            }
            None => Ok(()),
        }
    }

    /// Stops the nodes.
    async fn stop(self) {
        if let Some(elixir) = self.elixir {
            elixir.stop().await;
        }
        self.rust2.stop().await;
        self.node.stop().await;
    }

    // ---- helpers

    /// Evaluates Elixir on the Elixir node.
    async fn eval(&self, code: &str) -> Result<String, Failure> {
        let args = vec![Term::from(code)];
        let value = self
            .node
            .rpc(ELIXIR, "Elixir.Demo", "eval", args, STEP_TIMEOUT)
            .await;
        match value {
            Ok(Term::Binary(value)) => Ok(String::from_utf8_lossy(value.as_slice()).into_owned()),
            Ok(value) => Ok(value.to_string()),
            Err(error @ RpcError::Call(_)) => Err(error.into()),
            // Return the error as the value, so that the caller's check fails and prints it.
            Err(error) => Ok(error.to_string()),
        }
    }

    /// Prints Elixir code and its result, and checks the result against `expected`.
    async fn show(&self, page: &Page, code: &str, expected: &str) -> Result<(), Failure> {
        page.elixir(code)?;
        let value = self.eval(code).await?;
        page.check(&value, value == expected, expected)
    }

    /// Polls until Elixir code evaluates to `expected`. On timeout, the caller's next check fails.
    async fn until(&self, code: &str, expected: &str) -> Result<(), Failure> {
        let begin = Instant::now();
        while self.eval(code).await? != expected && begin.elapsed() < STEP_TIMEOUT {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Waits for the next `Down` or `Left` event.
    async fn event(&mut self) -> Result<ClusterEvent, Failure> {
        loop {
            match timeout(STEP_TIMEOUT, self.events.recv()).await {
                Ok(Some(event @ (ClusterEvent::Down(_) | ClusterEvent::Left(_)))) => {
                    return Ok(event);
                }
                // Skip other events: a member is listed just before its event is sent, and a failed
                // member is suspected first.
                Ok(Some(_)) => {}
                Ok(None) => return Err(Failure::new("the demo's own node has stopped")),
                Err(_) => {
                    return Err(Failure::new(format!(
                        "no cluster event within {STEP_TIMEOUT:?}"
                    )));
                }
            }
        }
    }

    fn table(&self, page: &Page, passed: bool) -> Result<(), Failure> {
        let members = self.cluster.members();
        let rows: Vec<String> = members.iter().map(row).collect();
        let expected = "every member with the right status";
        for row in &rows[..rows.len().saturating_sub(1)] {
            page.check(row, true, expected)?;
        }
        page.check(rows.last().map_or("", String::as_str), passed, expected)
    }
}

/// Request for the Elixir server: `{:greet, name}`.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum GreeterRequest<'a> {
    Greet(&'a str),
}

fn row(member: &Member) -> String {
    let status = match member.status {
        Status::Alive => "alive",
        Status::Suspect => "suspect",
        Status::Dead => "dead",
        Status::Left => "left",
    };
    format!(
        "{:17} {:5} {status}",
        member.node.as_str(),
        kind_name(member.kind)
    )
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Beam => "beam",
        Kind::Rust => "rust",
        Kind::Plain => "plain",
    }
}

fn event_name(event: &ClusterEvent) -> String {
    match event {
        ClusterEvent::Up(member) => format!("Up({})", member.node),
        ClusterEvent::Down(member) => format!("Down({})", member.node),
        ClusterEvent::Left(member) => format!("Left({})", member.node),
        other => format!("{other:?}"),
    }
}

fn time(duration: Duration) -> String {
    let milliseconds = duration.as_secs_f64() * 1000.0;
    match milliseconds {
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 1000.0 => format!("{ms:.0} ms"),
        ms => format!("{:.1} s", ms / 1000.0),
    }
}

/// Finds a free port below the ephemeral range, so that the OS does not assign it to another socket
/// before it is used.
fn free_port() -> Result<u16, Failure> {
    let mut ports = (0..100).map(|_| rand::random_range(10_000..30_000));
    let free = ports.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
    free.ok_or_else(|| Failure::new("failed to find a free port between 10000 and 30000"))
}
