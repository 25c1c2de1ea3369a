//! Child OS processes that exit with the harness, and their output.

use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use crate::COOKIE;

/// Timeout for the next output line.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A child process that is killed on drop.
pub struct ChildProcess {
    child: Child,
    name: String,
    lines: Receiver<String>,
}

impl ChildProcess {
    /// Spawns the process. Its stdin stays open until it is stopped.
    pub fn start(name: &str, command: &mut Command) -> Result<Self, Box<dyn Error>> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("failed to start {name}: {error}"))?;
        let (sender, lines) = channel();
        if let Some(output) = child.stdout.take() {
            std::thread::spawn(move || {
                for line in BufReader::new(output).lines().map_while(Result::ok) {
                    let _ = sender.send(line);
                }
            });
        }
        Ok(Self {
            child,
            name: name.to_owned(),
            lines,
        })
    }

    /// Returns the next line from stdout.
    pub fn line(&self) -> Result<String, Box<dyn Error>> {
        let line = self.lines.recv_timeout(TIMEOUT);
        line.map_err(|error| format!("failed to read from {}: {error}", self.name).into())
    }

    /// Waits for a line that starts with `ready`.
    pub fn ready(self) -> Result<Self, Box<dyn Error>> {
        while !self.line()?.starts_with("ready") {}
        Ok(self)
    }

    /// Returns the OS pid.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Kills all processes without waiting. If they were killed one at a time, the survivors would
    /// spend CPU time handling each loss.
    pub fn kill_all(all: &mut [Self]) {
        for running in all {
            let _ = running.child.kill();
        }
    }

    /// Closes stdin, which stops a server, and waits for the process to exit.
    pub fn stop(mut self) -> Result<(), Box<dyn Error>> {
        drop(self.child.stdin.take());
        // The channel closes when the process closes its stdout.
        while self.lines.recv_timeout(TIMEOUT).is_ok() {}
        Ok(())
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Checks that epmd is listening by requesting its node names.
fn probe_epmd(port: u16) -> std::io::Result<()> {
    let mut epmd = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    epmd.write_all(&[0, 1, b'n'])?;
    epmd.read_to_end(&mut Vec::new()).map(drop)
}

/// A private epmd, which isolates a run from other nodes on the host.
pub struct Epmd {
    port: u16,
    /// `None` if a node in the harness serves epmd.
    _running: Option<ChildProcess>,
}

impl Epmd {
    /// Picks a port on which a node in the harness will serve epmd.
    pub fn to_serve() -> Result<Self, Box<dyn Error>> {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?
            .local_addr()?
            .port();
        let _running = None;
        Ok(Self { port, _running })
    }

    /// Starts OTP's epmd.
    pub fn start() -> Result<Self, Box<dyn Error>> {
        let port = Self::to_serve()?.port;
        let running = ChildProcess::start(
            "epmd",
            Command::new("epmd").args(["-port", &port.to_string(), "-address", "127.0.0.1"]),
        )?;
        let deadline = Instant::now() + Duration::from_secs(10);
        while let Err(error) = probe_epmd(port) {
            if Instant::now() > deadline {
                return Err(format!("epmd is not listening on port {port}: {error}").into());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(Self {
            port,
            _running: Some(running),
        })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Builds a command that uses this epmd.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.env("ERL_EPMD_PORT", self.port.to_string());
        command
    }

    /// Builds a command for a BEAM node that evaluates `expression`.
    pub fn erl(&self, name: &str, ebin: &Path, expression: &str) -> Command {
        let mut command = self.command("erl");
        command
            .args(["-noshell", "-name", name, "-setcookie", COOKIE])
            .args(["-kernel", "inet_dist_use_interface", "{127,0,0,1}"])
            .arg("-pa")
            .arg(ebin)
            .args(["-eval", expression]);
        command
    }

    /// Builds a command that runs the current executable.
    pub fn rust(&self, arguments: &[&str]) -> Result<Command, Box<dyn Error>> {
        let mut command = self.command(std::env::current_exe()?);
        command.args(arguments);
        Ok(command)
    }
}
