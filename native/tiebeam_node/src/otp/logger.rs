//! `logger`: logs the reports from remote processes whose group leader is on this node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tiebeam_wire::{Atom, Term};

use crate::node::Node;
use crate::node::process::Signal;
use crate::otp::io::queues::Queues;
use crate::otp::io::text;
use crate::otp::notsup;
use crate::util::log::{debug, error, info, warn};
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

/// The names that OTP sends reports to. `auth` receives those about rejected cookies.
const NAMES: [&str; 4] = ["logger_proxy", "logger", "error_logger", "auth"];

/// How long after a report its echo is expected, allowing for a queue in the log forwarder.
const ECHO_WINDOW: Duration = Duration::from_secs(5);

/// Maximum number of times that one report is logged within the window.
const REPEATS_MAX: usize = 10;

/// Maximum number of recent reports to remember.
const RECENT_MAX: usize = 256;

/// Maximum number of bytes compared in each report.
const COMPARED_MAX: usize = 1024;

/// Minimum length of a report that is also recognized inside a longer one.
const EMBEDDED_MIN: usize = 8;

pub(super) fn start(node: &Node) {
    let Ok(process) = node.spawn_anonymous() else {
        return;
    };
    for name in NAMES {
        if let Err(error) = process.register(name) {
            warn!("failed to register {name}: {error}");
        }
    }
    node.serve(process, |mut process| async move {
        let recent = Arc::new(Mutex::new(Recent::default()));
        let mut queues = Queues::default();
        while let Some(signal) = process.recv().await {
            match signal {
                Signal::Call(call) => drop(call.reply_term(notsup())),
                Signal::Message(Term::Tuple(message)) | Signal::Cast(Term::Tuple(message)) => {
                    let (node, recent) = (process.node().clone(), Arc::clone(&recent));
                    let origin = process.origin().clone();
                    let log = async move { report(&node, &origin, &message, &recent).await };
                    queues.push(process.origin().clone(), log).await;
                }
                _ => {}
            }
        }
        Ok(())
    });
}

async fn report(node: &Node, origin: &Atom, message: &[Term], recent: &Mutex<Recent>) {
    match message {
        // {log, Level, Format, Args, Meta} or {log, Level, StringOrReport, Meta}
        [Term::Atom(log), Term::Atom(level), rest @ ..] if *log == "log" && rest.len() >= 2 => {
            let text = match rest {
                [format, Term::List(args), _meta] => formatted(node, origin, format, args).await,
                [Term::Tuple(string), ..] if string.len() == 2 && string[0].is_atom("string") => {
                    text::characters(&string[1]).unwrap_or_else(|| string[1].to_string())
                }
                [report, ..] => report.to_string(),
                [] => String::new(),
            };
            if recent.lock().admit(text.trim_end(), Instant::now()) {
                write(level.as_str(), &text);
            }
        }
        // {print, Format, Args}
        [Term::Atom(print), format, Term::List(args)] if *print == "print" => {
            write("info", &formatted(node, origin, format, args).await);
        }
        _ => debug!("unknown log report format: {}", Term::tuple(message)),
    }
}

/// Formats locally if possible, because no process waits for a report and its node may be exiting.
async fn formatted(node: &Node, origin: &Atom, format: &Term, args: &[Term]) -> String {
    if let Some(text) = text::format_plain(format, args) {
        return text;
    }
    let text = text::format(node, origin, format, args).await;
    text.unwrap_or_else(|| text::unformatted(format, args))
}

fn write(level: &str, text: &str) {
    let text = text.trim_end();
    match level {
        "emergency" | "alert" | "critical" | "error" => error!(target: "beam", "{text}"),
        "warning" => warn!(target: "beam", "{text}"),
        "notice" | "info" => info!(target: "beam", "{text}"),
        _ => debug!(target: "beam", "{text}"),
    }
}

/// Breaks feedback loops. An application that forwards its log through `Node::rpc` to a function
/// that logs gets each event back as a report, and would forward that too.
#[derive(Default)]
struct Recent {
    reports: VecDeque<(Instant, String)>,
    throttle: LogThrottle,
}

impl Recent {
    /// Whether to log a report: not if it repeats or wraps too many recent ones.
    fn admit(&mut self, report: &str, now: Instant) -> bool {
        let report = &report[..report.floor_char_boundary(COMPARED_MAX)];
        self.reports.retain(|(at, _)| now - *at < ECHO_WINDOW);
        let previous = self.reports.iter().filter(|(_, previous)| {
            let start = &previous[..previous.floor_char_boundary(COMPARED_MAX / 2)];
            report == previous || (start.len() >= EMBEDDED_MIN && report.contains(start))
        });
        if previous.count() >= REPEATS_MAX {
            if self.throttle.is_due("echo") {
                warn!(
                    target: "beam",
                    "dropping repeated reports from remote calls; to forward logs without a \
                     loop, use Node::apply"
                );
            }
            return false;
        }
        if self.reports.len() == RECENT_MAX {
            self.reports.pop_front();
        }
        self.reports.push_back((now, report.to_owned()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_echoed_reports_are_suppressed() {
        let (mut recent, now) = (Recent::default(), Instant::now());
        let echoes = (0..1000).map(|round| "[rust] ".repeat(round) + "the disk is full");
        assert_eq!(
            echoes.take_while(|echo| recent.admit(echo, now)).count(),
            REPEATS_MAX
        );
        assert!((0..1000).all(|id| recent.admit(&format!("processing order {id}"), now)));
        assert!(recent.admit("the disk is full", now + ECHO_WINDOW));
    }
}
