//! A BEAM node that runs Elixir.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tiebeam_node::{Node, Term};

use super::{DEADLINE, free_port, start, term, with_deadline};

pub(crate) const NAME: &str = "beam@127.0.0.1";

/// The BEAM node `beam@127.0.0.1`, and a Rust node that is connected to it.
pub(crate) struct Beam {
    pub(crate) node: Node,
    beam: Child,
    epmd: u16,
}

impl Drop for Beam {
    fn drop(&mut self) {
        let _ = self.beam.kill();
        let _ = self.beam.wait();
    }
}

impl Beam {
    /// Starts both nodes, and the package's application on the BEAM.
    pub(crate) async fn with(package: &str) -> Self {
        let packages = std::env::var("ELIXIR_PACKAGES").unwrap_or_default();
        assert!(
            Path::new(&packages).join(package).exists(),
            "{package} not found; set ELIXIR_PACKAGES to a directory that contains it"
        );
        let beam = Self::with_libraries(&packages).await;
        let start = format!("{{:ok, _}} = Application.ensure_all_started(:{package})");
        beam.eval(&start).await;
        beam
    }

    /// Starts both nodes, without packages.
    pub(crate) async fn start() -> Self {
        Self::with_libraries("").await
    }

    /// Starts another Rust node that the BEAM can find.
    pub(crate) async fn rust_node(&self, name: &str) -> Node {
        start(name, self.epmd).await
    }

    async fn with_libraries(packages: &str) -> Self {
        let epmd = free_port();
        let node = start("rust", epmd).await;
        let mut beam = Command::new("elixir")
            .args(["--name", "beam@127.0.0.1", "--cookie", "secret"])
            .args(["--erl", "-start_epmd false", "--no-halt"])
            .env("ERL_LIBS", packages)
            .env("ERL_EPMD_PORT", epmd.to_string())
            .env("LC_ALL", "C.UTF-8")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("elixir is installed");
        // The harness captures what a test's threads print, and shows it only on failure.
        let log = BufReader::new(beam.stdout.take().unwrap());
        std::thread::spawn(move || {
            for line in log.lines().map_while(Result::ok) {
                println!("{line}");
            }
        });
        let beam = Self { node, beam, epmd };
        // The BEAM accepts connections before its applications have started.
        let status = || {
            beam.node
                .rpc("beam@127.0.0.1", "init", "get_status", vec![], DEADLINE)
        };
        let started = async {
            while !matches!(status().await, Ok(status) if status == term("{started, started}")) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        with_deadline(started).await;
        beam
    }

    /// Runs Elixir code on the BEAM node and returns its value. `rust` is bound to the name of the
    /// Rust node.
    pub(crate) async fn eval(&self, code: &str) -> Term {
        let code = format!("rust = :\"{}\"\n{code}", self.node.name());
        let args = vec![Term::from(code.as_str())];
        let node = &self.node;
        let evaluated = node
            .rpc(
                "beam@127.0.0.1",
                "Elixir.Code",
                "eval_string",
                args,
                DEADLINE,
            )
            .await;
        match evaluated {
            Ok(Term::Tuple(mut pair)) => pair.swap_remove(0),
            Ok(other) => panic!("{code}\n{other}"),
            Err(error) => panic!("{code}\n{error}"),
        }
    }
}
