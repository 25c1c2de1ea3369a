//! The live terminal view: members, the watched member's state, and recent events.

use std::collections::VecDeque;
use std::fmt::Write;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;

use super::stamp;
use crate::member::{Member, table};

/// Number of recent events shown.
const MAX_EVENTS: usize = 10;

/// Number of samples in the rate window: about five seconds, in which a member sends ten messages.
const MAX_SAMPLES: usize = 11;

/// Maximum number of members shown, to fit a terminal of about 40 lines. Beyond it, members that
/// are not alive are listed first.
const MAX_ROWS: usize = 24;

/// Health of the watched member.
#[derive(Debug, Deserialize)]
pub(super) struct Health {
    multiplier: u32,
    stalls: u64,
    minority: bool,
}

/// The subset of the member's counters shown in this view.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Metrics {
    sent: u64,
    sent_bytes: u64,
    received: u64,
    received_bytes: u64,
    probes: u64,
    probes_failed: u64,
    suspicions: u64,
    deaths: u64,
    evictions: u64,
    contested: u64,
}

pub(super) struct Page {
    node: String,
    members: Vec<Member>,
    leader: Option<(String, u64)>,
    health: Option<Health>,
    /// Counter samples, with the time each was requested.
    metrics: VecDeque<(Instant, Metrics)>,
    events: VecDeque<String>,
    timed_out: bool,
}

impl Page {
    pub(super) fn new(node: &str, members: Vec<Member>) -> Self {
        Self {
            node: node.to_owned(),
            members,
            leader: None,
            health: None,
            metrics: VecDeque::new(),
            events: VecDeque::new(),
            timed_out: false,
        }
    }

    pub(super) fn event(&mut self, at: Duration, event: String) {
        if self.events.len() == MAX_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(format!("{} {event}", stamp(at)));
    }

    pub(super) fn update(
        &mut self,
        requested_at: Instant,
        members: Vec<Member>,
        leader: Option<(String, u64)>,
        health: Health,
        metrics: Metrics,
    ) {
        self.timed_out = false;
        self.members = members;
        self.leader = leader;
        self.health = Some(health);
        if self.metrics.len() == MAX_SAMPLES {
            self.metrics.pop_front();
        }
        self.metrics.push_back((requested_at, metrics));
    }

    pub(super) fn unanswered(&mut self) {
        self.timed_out = true;
    }

    /// Redraws the view in place, clearing the rest of each line and everything below. Rows are
    /// positioned absolutely with wrapping disabled, so an oversized view does not scroll.
    pub(super) fn draw(&self, elapsed: Duration) -> String {
        let (text, mut page) = (self.text(elapsed), "\x1b[?7l".to_owned());
        for (row, line) in (1..).zip(text.lines()) {
            // Writing to a string cannot fail.
            let _ = write!(page, "\x1b[{row};1H{line}\x1b[K");
        }
        // Leave the cursor below the view for the shell prompt.
        let _ = write!(page, "\x1b[J\x1b[{};1H\x1b[?7h", text.lines().count() + 1);
        page
    }

    fn text(&self, elapsed: Duration) -> String {
        let alive = self.members.iter().filter(|member| is_alive(member));
        let mut text = format!(
            "{}: {} of {} members alive; watched for {} s\n",
            self.node,
            alive.count(),
            self.members.len(),
            elapsed.as_secs()
        );
        // Writing to a string cannot fail, so the results are dropped.
        if let Some((leader, term)) = &self.leader {
            let _ = writeln!(text, "leader {leader}, term {term}");
        }
        if self.timed_out {
            let _ = writeln!(
                text,
                "The member is not responding; showing its last known state."
            );
        } else if let Some(health) = &self.health {
            let minority = match health.minority {
                true => ", in the minority",
                false => "",
            };
            let _ = writeln!(
                text,
                "health {}, stalls {}{minority}",
                health.multiplier, health.stalls
            );
        }
        if let (Some((start, before)), Some((now, metrics))) =
            (self.metrics.front(), self.metrics.back())
            && self.metrics.len() > 1
        {
            let seconds = (*now - *start).as_secs_f64().max(0.001);
            let rate = |counter: fn(&Metrics) -> u64| {
                counter(metrics).saturating_sub(counter(before)) as f64 / seconds
            };
            let _ = writeln!(
                text,
                "out {:.1}/s {:.0} B/s, in {:.1}/s {:.0} B/s, probes {:.1}/s",
                rate(|metrics| metrics.sent),
                rate(|metrics| metrics.sent_bytes),
                rate(|metrics| metrics.received),
                rate(|metrics| metrics.received_bytes),
                rate(|metrics| metrics.probes),
            );
        }
        if let Some((_, metrics)) = self.metrics.back() {
            let _ = writeln!(
                text,
                "probes failed {}, suspicions {}, deaths {}, evictions {}, contested {}",
                metrics.probes_failed,
                metrics.suspicions,
                metrics.deaths,
                metrics.evictions,
                metrics.contested
            );
        }
        let mut visible: Vec<&Member> = self.members.iter().collect();
        if visible.len() > MAX_ROWS {
            visible.sort_by_key(|member| is_alive(member));
            visible.truncate(MAX_ROWS);
        }
        let _ = writeln!(text, "\n{}", table(visible.iter().copied()));
        if visible.len() < self.members.len() {
            let _ = writeln!(text, "and {} more", self.members.len() - visible.len());
        }
        text.push('\n');
        for event in &self.events {
            let _ = writeln!(text, "{event}");
        }
        text
    }
}

fn is_alive(member: &Member) -> bool {
    member.status == "alive"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::Metadata;

    fn member(node: &str, status: &str) -> Member {
        Member {
            node: node.to_owned(),
            kind: "rust".to_owned(),
            status: status.to_owned(),
            creation: 7,
            incarnation: 2,
            metadata: Metadata::default(),
            round_trip: None,
        }
    }

    fn metrics(sent: u64) -> Metrics {
        Metrics {
            sent,
            sent_bytes: 50 * sent,
            received: sent,
            received_bytes: 50 * sent,
            probes: sent / 2,
            probes_failed: 1,
            suspicions: 2,
            deaths: 3,
            evictions: 4,
            contested: 5,
        }
    }

    fn health() -> Health {
        Health {
            multiplier: 2,
            stalls: 1,
            minority: true,
        }
    }

    #[test]
    fn page_shows_members_rates_and_events() {
        let mut page = Page::new("a@h", vec![member("a@h", "alive")]);
        let begin = Instant::now();
        let members = vec![member("a@h", "alive"), member("b@h", "dead")];
        page.update(begin, members.clone(), None, health(), metrics(10));
        let later = begin + Duration::from_secs(2);
        let leader = Some(("a@h".to_owned(), 7));
        page.update(later, members, leader, health(), metrics(30));
        page.event(Duration::from_millis(1500), "down b@h (rust)".to_owned());
        assert_eq!(
            page.text(Duration::from_secs(2)),
            "a@h: 1 of 2 members alive; watched for 2 s\n\
             leader a@h, term 7\n\
             health 2, stalls 1, in the minority\n\
             out 10.0/s 500 B/s, in 10.0/s 500 B/s, probes 5.0/s\n\
             probes failed 1, suspicions 2, deaths 3, evictions 4, contested 5\n\
             \n\
             NODE  KIND  STATUS  ROUND TRIP  CREATION  INCARNATION  METADATA\n\
             a@h   rust  alive            -         7            2\n\
             b@h   rust  dead             -         7            2\n\
             \n   1.500 down b@h (rust)\n"
        );
        page.unanswered();
        assert!(page.text(Duration::ZERO).contains("is not responding"));
    }

    /// A newline or a wrapped line in the last row would scroll the terminal.
    #[test]
    fn page_fits_terminal() {
        let page = Page::new("a@h", vec![member("a@h", "alive")]).draw(Duration::ZERO);
        let top = "a@h: 1 of 1 members alive; watched for 0 s";
        assert!(page.starts_with(&format!("\x1b[?7l\x1b[1;1H{top}\x1b[K\x1b[2;1H")));
        assert!(
            page.ends_with("\x1b[?7h") && !page.contains('\n'),
            "{page:?}"
        );
    }

    #[test]
    fn large_cluster_lists_unhealthy_members_first() {
        let mut members: Vec<Member> = (0..100)
            .map(|n| member(&format!("n{n:03}@h"), "alive"))
            .collect();
        members[99].status = "suspect".to_owned();
        let page = Page::new("a@h", members);
        let text = page.text(Duration::ZERO);
        assert!(text.contains("n099@h  rust  suspect") && text.contains("and 76 more"));
        assert_eq!(text.lines().count(), 1 + 1 + 1 + MAX_ROWS + 1 + 1);
    }
}
