//! Demo nodes that run as child processes, which are killed on drop.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::failure::Failure;

/// Startup timeout. A BEAM starts in a second on an idle machine, but takes much longer during a
/// build.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Grace period for a node to exit after its stdin is closed.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The script of the Elixir node.
const SCRIPT: &str = include_str!("elixir.exs");

/// A node that is ready.
pub(super) struct Started {
    child: Child,
    /// The node's `ready` line, without the prefix.
    pub(super) ready: String,
    /// Startup time.
    pub(super) after: Duration,
}

/// Settings shared by all demo nodes.
#[derive(Clone, Copy)]
pub(super) struct Common<'a> {
    pub(super) cookie: &'a str,
    pub(super) epmd: u16,
    pub(super) voters: &'a [&'a str],
}

/// Starts a Rust node that joins another one.
pub(super) async fn rust(common: Common<'_>, name: &str, join: &str) -> Result<Started, Failure> {
    let mut command = Command::new(std::env::current_exe()?);
    // The user's variables are meant for another node.
    let variables = std::env::vars_os().map(|(name, _)| name);
    for name in variables.filter(|name| name.to_string_lossy().starts_with("TIEBEAM_")) {
        command.env_remove(name);
    }
    command.env_remove("NOTIFY_SOCKET");
    // It would warn about the node that the demo kills.
    command.env("RUST_LOG", "error");
    command.args(["node", "--name", name]);
    command.args(["--join", join, "--profile", "fast"]);
    if !common.voters.is_empty() {
        command.args(["--voters", &common.voters.join(",")]);
        command.args(["--data-dir", ":memory:"]);
    }
    match start(common, command, name).await? {
        Some(started) => Ok(started),
        None => Err(Failure::new(
            "failed to start a node: the tiebeam executable was moved or deleted",
        )),
    }
}

/// Starts an Elixir node, which joins a Rust node if it has the package `tiebeam`. Returns `None`
/// if Elixir is not installed.
pub(super) async fn elixir(
    common: Common<'_>,
    name: &str,
    join: &str,
    package: Option<&Path>,
) -> Result<Option<Started>, Failure> {
    let mut command = Command::new("elixir");
    command.args(["--name", name]);
    // The demo serves epmd, so the node must not start one. It listens on loopback and logs only
    // critical errors. Busy waiting would double its startup time under load.
    command.args([
        "--erl",
        "-nocookie -start_epmd false -kernel inet_dist_use_interface {127,0,0,1} -kernel \
         logger_level critical +sbwt none +sbwtdcpu none +sbwtdio none",
    ]);
    if let Some(package) = package {
        command.arg("-pa").arg(package.join("ebin"));
    }
    command
        .args(["-e", SCRIPT, join])
        .args(common.voters)
        .env("LC_ALL", "C.UTF-8");
    start(common, command, name).await
}

/// Spawns a command and waits for its `ready ...` line. Returns `None` if the executable is not
/// found.
async fn start(
    common: Common<'_>,
    mut command: Command,
    name: &str,
) -> Result<Option<Started>, Failure> {
    let begin = Instant::now();
    let spawned = command
        .env("ERL_EPMD_PORT", common.epmd.to_string())
        // Pass the cookie in the environment, because arguments are visible to all users.
        .env("TIEBEAM_COOKIE", common.cookie)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = match spawned {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        spawned => spawned?,
    };
    let failure = |reason| Failure::new(format!("failed to start {name}: {reason}"));
    let Some(stdout) = child.stdout.take() else {
        return Err(failure("its stdout is unavailable"));
    };
    let mut stdout = BufReader::new(stdout).lines();
    let ready = async {
        // Log lines can come first: the other voters may dial a node before it has set its cookie.
        while let Some(line) = stdout.next_line().await? {
            if let Some(ready) = line.strip_prefix("ready ") {
                return Ok(ready.to_owned());
            }
        }
        Err(failure("see above"))
    };
    let ready = timeout(START_TIMEOUT, ready).await;
    let ready = ready.map_err(|_| failure("timed out"))??;
    // Discard the remaining output, so that the node never blocks on a full pipe.
    tokio::spawn(async move { while let Ok(Some(_)) = stdout.next_line().await {} });
    Ok(Some(Started {
        child,
        ready,
        after: begin.elapsed(),
    }))
}

impl Started {
    /// The node's OS process ID.
    pub(super) fn os_pid(&self) -> u32 {
        // The ID is only missing after the child has been reaped.
        self.child.id().unwrap_or(0)
    }

    /// Kills the node, like `kill -9`.
    pub(super) fn kill(&mut self) -> Result<(), Failure> {
        Ok(self.child.start_kill()?)
    }

    /// Gives the node a grace period to exit, then kills it.
    pub(super) async fn stop(mut self) {
        drop(self.child.stdin.take());
        if timeout(STOP_TIMEOUT, self.child.wait()).await.is_err() {
            // An error means that the node has just exited.
            let _ = self.child.kill().await;
        }
    }
}
