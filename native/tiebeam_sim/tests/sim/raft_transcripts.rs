//! Data-driven Raft tests. Each file in `transcripts/` has blocks of commands, a line of dashes,
//! and the engine's expected output. Files are named after etcd's interaction tests where an
//! equivalent exists.
//!
//! `REWRITE=1 cargo test -p tiebeam_sim raft_transcripts` updates the expected output. Review
//! the diff afterwards.
//!
//! ```text
//! group 1 2 3 [learners 4]     start the members, with a shared manual clock
//! pass 500 [1 2]               advance the clock by 500 ms and wake these members (or all)
//! settle [1 2]                 process writes and messages at these members (or all) until idle
//! arrive 1 / write 1 / lose 1  deliver its messages / complete its writes / drop its messages
//! propose 1 x / read 1         send a request to a member
//! change 1 to 2 3 [learners 1] propose a membership change
//! transfer 1 2 / forget 2 1    transfer leadership from 1 to 2 / hint to 2 that 1 failed
//! compact 1                    compact its log into a snapshot
//! crash 1 / start 1            crash, losing pending writes / restart
//! status                       print each member's status
//! quietly ...                  run a command without output
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::path::Path;

use tiebeam_core::raft::transcript::{describe, describe_entry, describe_members};
use tiebeam_core::raft::{
    Configuration, Consensus, Effect, MemberId, Replica, RequestId, Restored, Settings, Write,
};
use tiebeam_core::{Duration, Instant};

struct Member {
    engine: Option<Replica>,
    disk: Restored,
    writes: VecDeque<Write>,
    inbox: VecDeque<Vec<u8>>,
}

/// A Raft group and the output of the current command.
struct Fixture {
    now: Instant,
    bootstrap: Configuration,
    members: BTreeMap<u64, Member>,
    requests: u64,
    out: String,
}

/// Parses `1 2 learners 3` into voters and learners.
fn members(words: &[&str]) -> (Vec<MemberId>, Vec<MemberId>) {
    let ids = |words: &[&str]| words.iter().map(|word| MemberId(number(word))).collect();
    let mut halves = words.split(|&word| word == "learners");
    let voters = halves.next().map(ids).unwrap_or_default();
    (voters, halves.next().map(ids).unwrap_or_default())
}

fn number(word: &str) -> u64 {
    word.parse()
        .unwrap_or_else(|_| panic!("{word:?} is not a number"))
}

impl Fixture {
    fn new() -> Self {
        Self {
            now: Instant::from_millis(10_000),
            bootstrap: Configuration::default(),
            members: BTreeMap::new(),
            requests: 0,
            out: String::new(),
        }
    }

    fn log(&mut self, line: impl AsRef<str>) {
        self.out.push_str(line.as_ref());
        self.out.push('\n');
    }

    fn start(&mut self, id: u64) {
        let settings = Settings {
            tail: 0,
            ..Settings::lan(MemberId(id), 7, id)
        };
        let (now, bootstrap) = (self.now, self.bootstrap.clone());
        let member = self.members.entry(id).or_insert_with(|| Member {
            engine: None,
            disk: Restored::default(),
            writes: VecDeque::new(),
            inbox: VecDeque::new(),
        });
        let engine = Replica::new(now, settings, bootstrap, member.disk.clone());
        member.engine = Some(engine.expect("its own disk"));
        self.dispatch(id, |_, _| {});
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members
            .get_mut(&id)
            .unwrap_or_else(|| panic!("there is no member {id}"))
    }

    fn dispatch(&mut self, id: u64, action: impl FnOnce(&mut Replica, Instant)) {
        let now = self.now;
        let Some(engine) = &mut self.member(id).engine else {
            return;
        };
        action(engine, now);
        while let Some(effect) = self.member(id).engine.as_mut().and_then(Consensus::poll) {
            self.execute(id, effect);
        }
    }

    fn execute(&mut self, id: u64, effect: Effect) {
        match effect {
            Effect::Send { to, bytes } => {
                self.log(format!("  {}", describe(&bytes)));
                if let Some(member) = self.members.get_mut(&to.0) {
                    member.inbox.push_back(bytes);
                }
            }
            Effect::Persist(write) => {
                let mut line = format!("  {id} writes");
                if let Some(hard_state) = write.hard {
                    let vote = hard_state
                        .vote
                        .map_or("nobody".to_owned(), |vote| vote.to_string());
                    let _ = write!(line, " term {} vote {vote}", hard_state.term);
                }
                if let Some(snapshot) = &write.snapshot {
                    let _ = write!(line, " snapshot {}/{}", snapshot.index, snapshot.term);
                }
                for entry in &write.entries {
                    let _ = write!(line, " [{}]", describe_entry(entry));
                }
                let _ = write!(line, " committed {}", write.committed);
                self.log(line);
                self.member(id).writes.push_back(write);
            }
            Effect::Restore(snapshot) => {
                let members = describe_members(&snapshot.configuration);
                self.log(format!(
                    "  {id} takes snapshot {} {members}",
                    snapshot.index
                ));
            }
            Effect::Apply { entry, .. } => {
                self.log(format!("  {id} applies {}", describe_entry(&entry)));
            }
            Effect::Read { .. } => self.log(format!("  {id} may answer the read")),
            Effect::Unread { .. } => self.log(format!("  {id} cannot answer the read")),
            Effect::Unknown { .. } => self.log(format!("  {id} does not know what became of it")),
            Effect::Leader { term, leader } => {
                let leader = leader.map_or("nobody".to_owned(), |leader| leader.to_string());
                self.log(format!("  {id} sees {leader} lead in term {term}"));
            }
            Effect::Configured(configuration) => {
                let members = describe_members(&configuration);
                self.log(format!("  {id} is in {members}"));
            }
            Effect::OldCopy {
                member,
                confirmed,
                found,
            } => self.log(format!(
                "  {id} finds that {member} has {found} of {confirmed} entries that it confirmed"
            )),
            Effect::Stopped(fault) => self.log(format!("  {id} stops: {fault}")),
        }
    }

    fn write(&mut self, id: u64) -> bool {
        let member = self.member(id);
        let Some(write) = member.writes.pop_front() else {
            return false;
        };
        let (token, disk) = (write.token, &mut member.disk);
        disk.hard = write.hard.unwrap_or(disk.hard);
        disk.committed = write.committed;
        disk.snapshot = write.snapshot.or(disk.snapshot.take());
        disk.entries.retain(|entry| entry.index > write.purge);
        let replaced = write.entries.first().map(|first| first.index);
        for from in write.truncate.into_iter().chain(replaced) {
            disk.entries.retain(|entry| entry.index < from);
        }
        disk.entries.extend(write.entries);
        self.log(format!("{id}: written"));
        self.dispatch(id, |engine, now| engine.persisted(now, token));
        true
    }

    fn arrive(&mut self, id: u64) -> bool {
        let Some(bytes) = self.member(id).inbox.pop_front() else {
            return false;
        };
        if self.member(id).engine.is_some() {
            self.log(format!("{id}: {}", describe(&bytes)));
        }
        self.dispatch(id, |engine, now| {
            engine.receive(now, &bytes).expect("an engine encoded it");
        });
        true
    }

    /// Returns the named members, or all.
    fn select_members(&self, words: &[&str]) -> Vec<u64> {
        if words.is_empty() {
            return self.members.keys().copied().collect();
        }
        words.iter().map(|word| number(word)).collect()
    }

    fn request(
        &mut self,
        id: u64,
        action: impl FnOnce(&mut Replica, Instant, RequestId) -> Result<(), tiebeam_core::raft::Refusal>,
    ) {
        self.requests += 1;
        let request = RequestId(self.requests);
        let mut refused = None;
        self.dispatch(id, |engine, now| {
            refused = action(engine, now, request).err();
        });
        if let Some(refusal) = refused {
            self.log(format!("  refused: {refusal}"));
        }
    }

    fn run(&mut self, command: &str) -> String {
        let words: Vec<&str> = command.split_whitespace().collect();
        match words[..] {
            ["quietly", ..] => {
                let output = std::mem::take(&mut self.out);
                self.run(&words[1..].join(" "));
                self.out = output;
            }
            ["group", ref rest @ ..] => {
                let (voters, learners) = members(rest);
                let all: Vec<u64> = voters.iter().chain(&learners).map(|id| id.0).collect();
                self.bootstrap = Configuration::new(voters, learners).expect("members");
                all.into_iter().for_each(|id| self.start(id));
            }
            ["start", id] => self.start(number(id)),
            ["crash", id] => {
                let member = self.member(number(id));
                member.engine = None;
                member.writes.clear();
                member.inbox.clear();
            }
            ["pass", time, ref rest @ ..] => {
                self.now = self.now + Duration::from_millis(number(time));
                for id in self.select_members(rest) {
                    self.dispatch(id, |engine, now| engine.wake(now));
                }
            }
            ["settle", ref rest @ ..] => {
                let ids = self.select_members(rest);
                loop {
                    let mut busy = false;
                    for &id in &ids {
                        while self.write(id) || self.arrive(id) {
                            busy = true;
                        }
                    }
                    if !busy {
                        break;
                    }
                }
            }
            ["arrive", id] => while self.arrive(number(id)) {},
            ["write", id] => while self.write(number(id)) {},
            ["lose", id] => self.member(number(id)).inbox.clear(),
            ["propose", id, text] => {
                let text = text.as_bytes().to_vec();
                self.request(number(id), |engine, now, request| {
                    engine.propose(now, request, text)
                });
            }
            ["read", id] => {
                self.request(number(id), |engine, now, request| engine.read(now, request))
            }
            ["change", id, "to", ref rest @ ..] => {
                let (voters, learners) = members(rest);
                let to = Configuration::new(voters, learners).expect("members");
                self.request(number(id), |engine, now, request| {
                    engine.change(now, request, to)
                });
            }
            ["transfer", id, to] => {
                let to = Some(MemberId(number(to)));
                self.request(number(id), |engine, now, _| engine.transfer(now, to));
            }
            ["forget", id, failed] => {
                let failed = MemberId(number(failed));
                self.dispatch(number(id), |engine, now| engine.forget_leader(now, failed));
            }
            ["compact", id] => {
                let state = std::sync::Arc::from(*b"state");
                self.dispatch(number(id), |engine, now| engine.compact(now, state));
            }
            ["status"] => {
                for id in self.select_members(&[]) {
                    let now = self.now;
                    let line = match &self.member(id).engine {
                        None => format!("{id} is down"),
                        Some(engine) => {
                            let status = engine.status();
                            let token = engine.token(now).map_or("", |_| ", with a lease");
                            format!(
                                "{id} {:?}{token}, term {}, commit {}, last {}, {}",
                                status.role,
                                status.term,
                                status.commit,
                                status.last,
                                describe_members(engine.configuration())
                            )
                        }
                    };
                    self.log(line);
                }
            }
            _ => panic!("no such command: {command}"),
        }
        std::mem::take(&mut self.out)
    }
}

/// Runs a transcript, and returns it with the actual output.
fn replay(text: &str) -> String {
    let (mut fixture, mut out) = (Fixture::new(), String::new());
    for block in text
        .split("\n\n")
        .map(str::trim)
        .filter(|block| !block.is_empty())
    {
        let lines = block.lines().take_while(|line| *line != "----");
        let lines: Vec<&str> = lines.collect();
        if !out.is_empty() {
            out.push('\n');
        }
        for line in &lines {
            let _ = writeln!(out, "{line}");
        }
        let commands: Vec<_> = lines.iter().filter(|line| !line.starts_with('#')).collect();
        if !commands.is_empty() {
            let actual = commands.iter().map(|command| fixture.run(command));
            let actual: String = actual.collect();
            let _ = write!(out, "----\n{actual}");
        }
    }
    out
}

#[test]
fn transcripts_match_expected_output() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts");
    let mut count = 0;
    let mut files: Vec<_> = std::fs::read_dir(&directory)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.sort();
    for file in files {
        let expected = std::fs::read_to_string(&file).unwrap();
        let actual = replay(&expected);
        if std::env::var_os("REWRITE").is_some() {
            std::fs::write(&file, actual).unwrap();
        } else {
            assert_eq!(actual, expected, "{}", file.display());
        }
        count += 1;
    }
    assert!(count >= 12, "{count} scenes");
}
